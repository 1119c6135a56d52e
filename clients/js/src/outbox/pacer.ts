/** Keeps one connection within the node's rate, and below the number of refusals at which the node closes it. */

const MINUTE_MS = 60_000;
/** The node allows twice as many, which leaves room for the requests in flight. */
const REFUSALS_PER_MINUTE = 300;

/** A token bucket that holds one minute's worth, as the node's does. */
class Bucket {
  readonly intervalMs: number;
  /** The time from which the next token is available. */
  readyAt = -Infinity;

  constructor(perMinute: number) {
    this.intervalMs = MINUTE_MS / perMinute;
  }

  take(now: number): void {
    this.readyAt = Math.max(this.readyAt, now - MINUTE_MS + this.intervalMs) + this.intervalMs;
  }
}

export class Pacer {
  readonly #messages: Bucket;
  readonly #refusals = new Bucket(REFUSALS_PER_MINUTE);

  constructor(messagesPerMinute: number) {
    this.#messages = new Bucket(messagesPerMinute);
  }

  /** The earliest time for the next blob. */
  get readyAt(): number {
    return Math.max(this.#messages.readyAt, this.#refusals.readyAt);
  }

  /** Retries at this interval use half of the rate, and leave the rest to other recipients. */
  get retryIntervalMs(): number {
    return 2 * Math.max(this.#messages.intervalMs, this.#refusals.intervalMs);
  }

  sent(now: number): void {
    this.#messages.take(now);
  }

  refused(now: number): void {
    this.#refusals.take(now);
  }

  /** The node's bucket is empty until `time`, because other connections have used it too. */
  emptyUntil(time: number): void {
    this.#messages.readyAt = Math.max(this.#messages.readyAt, time);
  }
}
