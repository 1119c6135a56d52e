/**
 * Keeps the mailbox's list of refused and muted senders at the relay.
 *
 * A sender whom `isBlocked` only blocks is muted, and not refused. That verdict may change with a message that still
 * waits for this device, such as the announcement of a new member, and a refusal would have dropped what followed it.
 */

import { invalid } from "./arguments.js";
import { relayError, type Report, WaystationError } from "./errors.js";
import { Lru } from "./lru.js";
import type { Connection } from "./relay/connection.js";
import { type Answer, retryTime } from "./relay/protocol.js";
import { Requester } from "./relay/requester.js";
import type { RefusedSender, Verdict } from "./types.js";

/** Verdicts cause so many requests a minute at most, or a flood of new keys would use up the rate for sending. */
const REQUESTS_PER_MINUTE = 10;
const MAX_REMEMBERED = 1000;

export class RefusedSenders {
  readonly #requester: Requester;
  /** What the relay has been told about each sender. */
  #told = new Lru<Verdict>(MAX_REMEMBERED);
  #connection?: Connection;
  #pausedUntil = 0;
  #minute = { since: -Infinity, requests: 0 };

  constructor(closed: AbortSignal, private readonly report: Report) {
    this.#requester = new Requester(closed);
  }

  resume(connection: Connection): void {
    this.#connection = connection;
    this.#told = new Lru(MAX_REMEMBERED);
    this.#requester.resume(connection);
  }

  pause(error: WaystationError): void {
    this.#connection = undefined;
    this.#requester.pause(error);
  }

  async list(): Promise<RefusedSender[]> {
    return (await this.#ask({ type: "ListRefusedSenders" }))?.senders ?? [];
  }

  /** Returns whether the list had such an entry. */
  async allow(input: string): Promise<boolean> {
    const id = typeof input === "string" ? input.trim().toLowerCase() : "";
    if (!/^([0-9a-f]{16}|[0-9a-f]{64})$/.test(id)) throw invalid("give the id of a sender, or of an entry in the list");
    this.#told = new Lru(MAX_REMEMBERED);
    return (await this.#ask({ type: "AllowSender", id })) !== undefined;
  }

  /**
   * Refuses the sender of a blob, unless the blob has gone, as it has if that sender is refused already. A blob without
   * a sender is only reported, because a handler that throws would be retried for ever.
   */
  async refuse(blobId: string, sender?: string): Promise<void> {
    await this.#ask({ type: "RefuseSender", blob_id: blobId, sender_id: sender }).catch((error: WaystationError) => {
      if (error.reason !== "anonymous") throw error;
      this.report(error);
    });
  }

  /**
   * Passes a verdict of `isBlocked` on, if it is news. It must be called before the blob is acknowledged. If the
   * request is left out or fails, the sender's next blob repeats it.
   */
  follow(sender: string, verdict: Verdict, blobId?: string): void {
    const [connection, told] = [this.#connection, this.#told.get(sender) ?? false];
    if (!connection || told === verdict || told === "refuse") return;
    if ((verdict === true && !connection.offer.hasPush) || (verdict === "refuse" && !blobId) || !this.#mayAsk()) return;
    this.#told.set(sender, verdict);
    const request = {
      refuse: { type: "RefuseSender", blob_id: blobId, sender_id: sender, whole_user: true },
      true: { type: "MuteSender", sender_id: sender },
      false: { type: "AllowSender", id: sender },
    }[`${verdict}` as const];
    void connection.ask(request).then((answer) => {
      if (answer?.type !== "refusal" || (answer.reason === "not_found" && !verdict)) return;
      this.#told.set(sender, told);
      this.#pausedUntil = Math.max(this.#pausedUntil, retryTime(answer));
      if (answer.reason === "too_many_refused" || answer.reason === "anonymous") this.report(relayError(answer.reason));
    });
  }

  /** Lets the muted senders wake the device again whom the application no longer blocks. */
  async review(verdictOn: (sender: string) => Promise<Verdict>): Promise<void> {
    if (!this.#connection?.offer.hasPush) return;
    // If the relay keeps refusing, the next review makes up for this one.
    const entries = await this.list().catch(() => []);
    for (const { sender, isMuted } of entries) {
      // Allowing a sender removes all its entries, so one that is refused too is left alone.
      if (!sender || !isMuted || entries.some((entry) => entry.sender === sender && !entry.isMuted)) continue;
      this.#told.set(sender, true);
      try {
        if (!(await verdictOn(sender))) this.follow(sender, false);
      } catch (cause) {
        this.report(new WaystationError("handler_failed", undefined, cause));
      }
    }
  }

  #mayAsk(): boolean {
    const now = performance.now();
    if (now - this.#minute.since >= 60_000) this.#minute = { since: now, requests: 0 };
    return now >= this.#pausedUntil && this.#minute.requests++ < REQUESTS_PER_MINUTE;
  }

  /** Resolves with `undefined` if the relay knows no such blob or entry. */
  async #ask(request: object): Promise<(Answer & { type: "success" }) | undefined> {
    let answer: Answer | undefined;
    await this.#requester.run(async (connection) => {
      answer = await connection.ask(request);
      return answer?.type === "refusal" && answer.reason === "not_found" ? { type: "success", id: answer.id } : answer;
    });
    return answer?.type === "success" ? answer : undefined;
  }
}
