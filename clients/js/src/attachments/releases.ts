/** Repeats releases and withdrawals until the relay confirms them, with a store also after a restart. */

import { relayError, type Report, WaystationError } from "../errors.js";
import { isTemporary } from "../relay/protocol.js";
import type { Records } from "../stores/records.js";
import { backoff, deferred } from "../time.js";
import type { Channel } from "./channel.js";
import { Task } from "./task.js";

const PREFIX = "release.";
const MAX_PENDING = 2000;
const LONGEST_BACKOFF_MS = 30_000;

type Payload = { type: string; attachment_id: string; owner_id?: string; recipient_id?: string };

interface Pending {
  payload: Payload;
  failures: number;
  confirmed: PromiseWithResolvers<void>;
}

export class Releases {
  readonly #pending = new Map<string, Pending>();
  readonly #task = new Task();
  #added = Promise.withResolvers<void>();
  #running?: Promise<void>;

  constructor(private readonly channel: Channel, private readonly records: Records, private readonly report: Report) {}

  async restore(): Promise<void> {
    const saved = await this.records.list<Payload>(PREFIX);
    for (const { key, header } of saved) this.#queue(key, header);
  }

  /** Resolves once the release is saved. Only the owner may give a recipient other than itself. */
  async release(owner: string, id: string, recipient?: string): Promise<void> {
    await this.#add({ type: "AttachmentRelease", owner_id: owner, attachment_id: id, recipient_id: recipient });
  }

  /** Resolves once the relay has deleted the file. */
  async withdraw(id: string): Promise<void> {
    const { confirmed } = await this.#add({ type: "AttachmentWithdraw", attachment_id: id });
    await this.#task.race(confirmed.promise);
  }

  async flushed(): Promise<void> {
    await this.#running;
  }

  stop(error: WaystationError): void {
    this.#task.end(error);
  }

  async #add(payload: Payload): Promise<Pending> {
    if (this.#task.error) throw this.#task.error;
    if (this.#pending.size >= MAX_PENDING) throw new WaystationError("outbox_full", `${MAX_PENDING} releases wait`);
    const key = `${PREFIX}${payload.attachment_id}.${payload.recipient_id ?? payload.owner_id ?? "all"}`;
    const pending = this.#queue(key, payload);
    await this.records.put(key, payload).catch(this.report);
    return pending;
  }

  #queue(key: string, payload: Payload): Pending {
    const pending = this.#pending.get(key) ?? { payload, failures: 0, confirmed: deferred() };
    this.#pending.set(key, pending);
    this.#added.resolve();
    // It rejects only when the client closes.
    this.#running ??= this.#run().catch(() => {});
    return pending;
  }

  /** The request with the fewest failures goes next, so one that keeps failing holds up no other. */
  async #run(): Promise<void> {
    while (this.#pending.size > 0) {
      const [key, pending] = [...this.#pending].reduce((a, b) => (b[1].failures < a[1].failures ? b : a));
      this.#added = Promise.withResolvers();
      // If no node will talk to this client now, one may after an upgrade.
      const { session, answer } = (await this.channel.attempt(pending, this.#task).catch(() => undefined)) ?? {};
      const refusal = answer?.type === "refusal" ? answer : undefined;
      if (!answer || (refusal && isTemporary(refusal))) {
        if (session && refusal) this.channel.avoid(session.connection, relayError(refusal.reason));
        const pauseMs = Math.max(refusal?.retryAfterMs ?? 0, backoff(pending.failures++, LONGEST_BACKOFF_MS));
        await this.#task.pause(pauseMs, this.#added.promise);
        continue;
      }
      this.#pending.delete(key);
      await this.records.delete(key);
      if (refusal) pending.confirmed.reject(relayError(refusal.reason));
      else pending.confirmed.resolve();
    }
    this.#running = undefined;
  }
}
