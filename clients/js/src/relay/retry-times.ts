/** Remembers for how long each node has asked to be left alone, with the HTTP header `Retry-After`. */

import { LONGEST_RETRY_AFTER_MS } from "./protocol.js";

export class RetryTimes {
  readonly #times = new Map<string, number>();

  note(url: string, header?: string | null): void {
    const waitMs = Math.min(1000 * Number(header), LONGEST_RETRY_AFTER_MS);
    if (waitMs > 0) this.#times.set(url, performance.now() + waitMs);
  }

  waitMs(url: string): number {
    return Math.max(0, Math.ceil((this.#times.get(url) ?? 0) - performance.now()));
  }
}
