/** Repeats a request that is not a blob, across reconnects and temporary refusals, until its time is up. */

import { relayError, WaystationError } from "../errors.js";
import { backoff, pause, within } from "../time.js";
import type { Connection } from "./connection.js";
import type { Answer } from "./protocol.js";

const PATIENCE_MS = 45_000;
const LONGEST_BACKOFF_MS = 5000;

/** Resolves with `undefined` if the connection has ended, so that the next one is to be tried. */
export type Attempt = (connection: Connection) => Promise<Answer | undefined>;

export class Requester {
  #connection?: Connection;
  #connected = Promise.withResolvers<void>();
  #obstacle?: WaystationError;

  constructor(private readonly closed: AbortSignal) {}

  resume(connection: Connection): void {
    this.#connection = connection;
    this.#connected.resolve();
    this.#connected = Promise.withResolvers();
  }

  pause(error: WaystationError): void {
    this.#connection = undefined;
    this.#obstacle = error;
  }

  /** Rejects with a refusal that waiting would not help in time, or with `timeout` if there is no connection. */
  async run(attempt: Attempt): Promise<void> {
    const deadline = performance.now() + PATIENCE_MS;
    for (let failures = 0; ; failures++) {
      const answer = await attempt(await this.#connectionBy(deadline));
      if (answer?.type === "success") return;
      if (!answer) continue;
      const pauseMs = Math.max(answer.retryAfterMs ?? 0, backoff(failures, LONGEST_BACKOFF_MS));
      const isTemporary = answer.retryAfterMs !== undefined || answer.reason === "unavailable";
      if (!isTemporary || performance.now() + pauseMs >= deadline) throw relayError(answer.reason);
      await pause(pauseMs, this.closed);
    }
  }

  async #connectionBy(deadline: number): Promise<Connection> {
    while (performance.now() < deadline) {
      if (this.#connection) return this.#connection;
      await within(deadline - performance.now(), this.#connected.promise, this.closed);
    }
    throw new WaystationError("timeout", this.#obstacle?.reason, this.#obstacle);
  }
}
