/** One short visit to the mailbox, for a service worker that a push has woken. */

import { invalid, parsePositive } from "./arguments.js";
import { Client } from "./client.js";
import { asError } from "./errors.js";
import { DAY_MS, within } from "./time.js";
import type { CaughtUp, Fetched, FetchOptions, Message } from "./types.js";

/** Together with `close`, this stays below the 30 seconds after which a browser may end a worker. */
const TIMEOUT_MS = 20_000;
/** A node gets this share of the time for an answer, so that a frozen one leaves time for the next. */
const ANSWER_SHARE = 1 / 3;

/**
 * Connects, hands all waiting messages to `onMessage`, acknowledges them, and closes. It rejects only with
 * `invalid_argument`: any other failure is the result's `reason`, because a worker has to notify the user anyway.
 */
export async function fetchWaiting(options: FetchOptions): Promise<Fetched> {
  if (typeof options?.onMessage !== "function") throw invalid("onMessage must be a function");
  const timeoutMs = Math.min(DAY_MS, parsePositive(options.timeoutMs ?? TIMEOUT_MS, "timeoutMs"));
  const answerTimeoutMs = options.answerTimeoutMs ?? Math.ceil(timeoutMs * ANSWER_SHARE);
  let received = 0;
  const counted = <T extends Message>(handler: (message: T) => unknown) => async (message: T): Promise<void> => {
    await handler.call(options, message);
    received++;
  };
  const [onMessage, onAttachment] = [counted(options.onMessage), options.onAttachment && counted(options.onAttachment)];
  // Saved sends are left to the page, which would otherwise never learn what became of them.
  const client = new Client({ ...options, answerTimeoutMs, onMessage, onAttachment }, { restoresOutbox: false });
  const backlog = await catchUp(client, timeoutMs);
  await client.close();
  return { received, ...backlog };
}

async function catchUp(client: Client, timeoutMs: number): Promise<CaughtUp> {
  try {
    const backlog = await within(timeoutMs, client.caughtUp());
    return backlog === "timeout" ? { complete: false, reason: client.state.reason ?? "timeout" } : backlog;
  } catch (cause) {
    return { complete: false, reason: asError(cause, "closed").reason };
  }
}
