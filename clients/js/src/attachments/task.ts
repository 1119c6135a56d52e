/** The lifetime of one transfer. Ending it interrupts all its waits, and leaves no timer or listener behind. */

import { WaystationError } from "../errors.js";
import { deferred, stepTowards, type Timer } from "../time.js";

/** A store that has been out of reach for this long is not just restarting. */
const STUCK_MS = 20_000;

export class Task {
  error?: WaystationError;
  /** Is called when the relay has answered nothing but `unavailable` for a long time. */
  onStuck?: (obstacle: WaystationError) => void;
  readonly #cleanups = new Set<(error: WaystationError) => void>();
  #obstacle?: WaystationError;
  #unavailableSince?: number;

  constructor(signal?: AbortSignal, private readonly onWaiting?: (obstacle: WaystationError) => void) {
    // Node warns of more than ten listeners on one signal, so each task listens to a signal of its own.
    const own = signal && (AbortSignal.any?.([signal]) ?? signal);
    const abort = (): void => this.end(new WaystationError("aborted", undefined, signal?.reason));
    own?.addEventListener("abort", abort);
    this.onEnd(() => own?.removeEventListener("abort", abort));
    if (own?.aborted) abort();
  }

  end(error = new WaystationError("aborted")): void {
    this.error ??= error;
    for (const cleanup of this.#cleanups) if (this.#cleanups.delete(cleanup)) cleanup(error);
  }

  /** `time` is in milliseconds since 1970. */
  endAt(time: number | undefined, reason: "timeout" | "expired"): void {
    if (time === undefined) return;
    if (Date.now() >= time) return this.end(new WaystationError(reason, this.#obstacle?.reason, this.#obstacle));
    this.pause(stepTowards(time)).then(() => this.endAt(time, reason), () => {});
  }

  onEnd(cleanup: (error: WaystationError) => void): void {
    if (this.error) cleanup(this.error);
    else this.#cleanups.add(cleanup);
  }

  /** Tells the application why the transfer waits, if that is news. Without an obstacle, it is moving again. */
  waitsFor(obstacle?: WaystationError): void {
    if (obstacle && obstacle.reason !== this.#obstacle?.reason) this.onWaiting?.(obstacle);
    this.#obstacle = obstacle;
    if (!obstacle) this.#unavailableSince = undefined;
    if (obstacle?.reason !== "unavailable") return;
    if (performance.now() - (this.#unavailableSince ??= performance.now()) >= STUCK_MS) this.onStuck?.(obstacle);
  }

  /** Settles like `work`, or rejects as soon as the task has ended. */
  race<T>(work: Promise<T> | T): Promise<T> {
    const { promise, resolve, reject } = deferred<T>();
    this.onEnd(reject);
    void Promise.resolve(work).then(resolve, reject).then(() => this.#cleanups.delete(reject));
    return promise;
  }

  /** The pause is cut short if `wake` resolves. */
  async pause(ms: number, wake?: Promise<void>): Promise<void> {
    let timer: Timer | undefined;
    const over = new Promise<void>((resolve) => {
      timer = setTimeout(resolve, ms);
      void wake?.then(resolve);
    });
    await this.race(over).finally(() => clearTimeout(timer));
  }
}
