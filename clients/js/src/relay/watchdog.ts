/**
 * Decides when a node has taken too long to answer.
 *
 * A page cannot see part of a WebSocket message arrive, so a slow link that carries a chunk looks like a frozen node.
 * Where a chunk may be under way, the timeout therefore doubles whenever it expires, as TCP's does, and shrinks again
 * with the waits that are measured. Each node has its own, so that one frozen node gives the next no more time.
 */

const MAX_GROWTH = 32;
/** Answers queue behind deliveries, so a delivery excuses the time that it takes at this rate. */
const SLOWEST_BYTES_PER_MS = 2;

export class Watchdog {
  #timeoutMs: number;
  #waitedMs = 0;
  #longestWaitMs = 0;

  constructor(readonly baseMs: number) {
    this.#timeoutMs = baseMs;
  }

  /** Counts time in which an answer was due, and returns whether the node is to be given up. */
  expiresAfter(elapsedMs: number, mayCarryChunk: boolean): boolean {
    // After a suspended tab or a blocked event loop, the answer may be waiting to be read.
    this.#waitedMs += Math.min(elapsedMs, this.baseMs / 3);
    if (!mayCarryChunk) return this.#waitedMs >= this.baseMs;
    this.#longestWaitMs = Math.max(this.#longestWaitMs, this.#waitedMs);
    if (this.#waitedMs < this.#timeoutMs) return false;
    this.adapt();
    return true;
  }

  received(bytes: number): void {
    this.#waitedMs = Math.max(0, this.#waitedMs - bytes / SLOWEST_BYTES_PER_MS);
  }

  answered(): void {
    this.#waitedMs = 0;
  }

  /** Sets the timeout to twice the longest wait since the last call. */
  adapt(): void {
    this.#timeoutMs = Math.min(this.baseMs * MAX_GROWTH, Math.max(this.baseMs, 2 * this.#longestWaitMs));
    this.#longestWaitMs = 0;
  }
}
