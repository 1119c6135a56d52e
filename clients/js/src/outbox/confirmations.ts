/**
 * Collects the sends that the relay confirms one after the other, so that their records leave the store together. A
 * crash meanwhile only repeats these sends, and the relay or the recipient drops the duplicates.
 */

import { type Timer } from "../time.js";

const MAX_RUN_MS = 50;
/** With fewer answers to come, a run would save little, and hold up a caller who waits before it sends more. */
const MIN_BLOBS_IN_FLIGHT = 32;

export class Confirmations {
  #run?: { ended: PromiseWithResolvers<void>; timer: Timer };

  /** Adds a confirmed send to the run, and resolves when that ends. */
  add(blobsInFlight: number): Promise<void> | undefined {
    if (blobsInFlight < MIN_BLOBS_IN_FLIGHT) return void this.#end();
    this.#run ??= { ended: Promise.withResolvers(), timer: setTimeout(() => this.#end(), MAX_RUN_MS) };
    return this.#run.ended.promise;
  }

  #end(): void {
    clearTimeout(this.#run?.timer);
    this.#run?.ended.resolve();
    this.#run = undefined;
  }
}
