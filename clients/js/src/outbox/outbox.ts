/** Admits sends, keeps them within the limit of memory, and takes up those that other clients have left. */

import { invalid, parseContents, parsePositive, parseRecipient, parseSignal } from "../arguments.js";
import { attachmentIdOf } from "../attachments/format.js";
import { asError, notify, type Report, WaystationError } from "../errors.js";
import { Numbering } from "../numbering.js";
import type { Records } from "../stores/records.js";
import { deferred } from "../time.js";
import type { Contents, CopyOutcome, Options, PendingSend, SendOptions, Sent } from "../types.js";
import { Confirmations } from "./confirmations.js";
import { keyOf, load, type SavedSend } from "./saved.js";
import type { Scheduler } from "./scheduler.js";
import { ENTRY_BYTES, Send, type SendContext } from "./send.js";
import { checkSize, type Terms } from "./transfer.js";

const MAX_RECIPIENTS = 1000;
/** Beyond this share of the outbox, full mailboxes get no more copies or receipts, or they would crowd out the rest. */
const BLOCKED_SHARE = 0.5;

/** For each recipient its id, or the result if it gets no copy. */
export type Checked = (string | CopyOutcome)[];

export class Outbox {
  readonly #sends = new Map<string, Send>();
  /** Expired messages leave gaps, of which a recipient remembers only so many, so they have their own streams. */
  readonly #numberings: Record<"lasting" | "expiring" | "receipts", Numbering>;
  /** The last send to each recipient that the cipher has yet to encrypt, or the store to save. */
  readonly #encrypting = new Map<string, Promise<void>>();
  /** The work on records for which a closing client waits. */
  readonly #writing = new Set<Promise<void>>();
  readonly #context: SendContext;
  /** The sends that have ended while the store is being read, and that the result may still have. */
  #ended?: Set<string>;
  #lastOrder = 0;
  #bytes = 0;
  #isClosed = false;

  constructor(
    private readonly options: Options & { maxOutboxBytes: number },
    private readonly scheduler: Scheduler,
    private readonly records: Records,
    private readonly report: Report,
    pointerFailed: SendContext["pointerFailed"],
  ) {
    const lasting = new Numbering(Boolean(options.onReceipt));
    this.#numberings = { lasting, expiring: new Numbering(), receipts: new Numbering() };
    const writing = (work: Promise<void>): void => {
      this.#writing.add(work);
      void work.then(() => this.#writing.delete(work));
    };
    const [{ identity, onSettled }, released] = [options, this.#released.bind(this)];
    const parts = { identity, scheduler, records, confirmations: new Confirmations() };
    this.#context = { ...parts, report, onSettled, writing, pointerFailed, released };
  }

  get pending(): PendingSend[] {
    return [...this.#sends.values()].flatMap((send) => (send.terms.isReceipt ? [] : send.pending));
  }

  /** The keys of the records of all pending sends. */
  get keys(): string[] {
    return [...this.#sends.keys()];
  }

  /** Queues the sends of earlier clients ahead of this one's. It has to finish before the first connection. */
  async restore(): Promise<void> {
    const restored = await this.adopt(() => true);
    for (const send of this.#sends.values()) {
      if (!restored.has(send)) for (const transfer of send.transfers) this.scheduler.append(transfer);
    }
  }

  /** Queues the sends in the store whose keys are chosen. Calls must not overlap. */
  async adopt(isChosen: (key: string) => boolean): Promise<Set<Send>> {
    const ended = (this.#ended = new Set());
    const saved = await load(this.records);
    this.#ended = undefined;
    const chosen = saved.filter(({ key }) => isChosen(key) && !this.#sends.has(key) && !ended.has(key));
    return new Set(this.#isClosed ? [] : chosen.map((each) => this.#resume(each)));
  }

  send(recipient: string, contents: Contents, options: SendOptions): Promise<Sent> {
    const to = parseRecipient(recipient);
    return this.#admit([to], parseContents(contents), parseTerms(options), options).results[0]!;
  }

  async sendToMany(recipients: Iterable<string>, contents: Contents, options: SendOptions): Promise<CopyOutcome[]> {
    const [data, terms] = [parseContents(contents), parseTerms(options)];
    return this.sendCopies(this.checkRecipients(recipients), data, terms, options);
  }

  checkRecipients(recipients: Iterable<string>): Checked {
    return parseList(recipients).map((recipient) => this.#checkRecipient(recipient));
  }

  /** Finds the ids that are no keys, for a caller who cannot wait until their copies fail. */
  async checkKeys(checked: Checked): Promise<Checked> {
    const results = [...checked];
    for (const [index, to] of checked.entries()) {
      if (typeof to !== "string") continue;
      await this.options.identity.meet(to).catch((cause: unknown) => (results[index] = noCopy(to, cause)));
    }
    return results;
  }

  /** Throws at once if it queues nothing, and never rejects. */
  sendCopies(checked: Checked, data: Uint8Array, terms: Terms, options: SendOptions): Promise<CopyOutcome[]> {
    const ids = [...new Set(checked.filter((id) => typeof id === "string"))];
    // The application's cipher gives each recipient different contents.
    const isShared = ids.length > 1 && !this.options.cipher;
    if (!isShared) this.#checkRoom(ids.length * (data.length + ENTRY_BYTES));
    const sends = isShared
      ? [this.#admit(ids, data, { ...terms, isShared }, options)]
      : ids.map((id) => this.#admit([id], data.slice(), terms, options));
    return Promise.all(sends.flatMap((send) => send.outcomes)).then((results) => {
      const byId = new Map(results.map((result) => [result.to, result]));
      return checked.map((id) => (typeof id === "string" ? byId.get(id)! : id));
    });
  }

  abortPointers(attachmentId: string): void {
    for (const send of this.#sends.values()) {
      if (send.terms.isPointer && attachmentIdOf(send.data) === attachmentId) send.fail(new WaystationError("aborted"));
    }
  }

  /** Nobody waits for a receipt, so one for which there is no room is left out. */
  sendReceipt(to: string, data: Uint8Array): void {
    if (this.#isClosed || this.#crowdsOut(to)) return;
    try {
      this.#admit([to], data, { isReceipt: true, isQuiet: true }, { onWaiting() {} });
    } catch (cause) {
      this.report(asError(cause, "outbox_full"));
    }
  }

  /** Resolves when all sends so far are in the store or have failed, and those that have ended are out of it. */
  async saved(): Promise<void> {
    await Promise.all(this.#writing);
  }

  /** Rejects all sends, and leaves them in the store for the next client. */
  close(error: WaystationError): void {
    this.#isClosed = true;
    for (const send of this.#sends.values()) send.close(error);
  }

  #checkRecipient(recipient: string): string | CopyOutcome {
    try {
      const to = parseRecipient(recipient);
      if (!this.#crowdsOut(to)) return to;
      throw new WaystationError("outbox_full", "its second half is kept for mailboxes that have room");
    } catch (cause) {
      return noCopy(recipient, cause);
    }
  }

  #crowdsOut(to: string): boolean {
    return this.#bytes > BLOCKED_SHARE * this.options.maxOutboxBytes && this.scheduler.blockedBy(to) !== undefined;
  }

  #checkRoom(bytes: number): void {
    const room = this.options.maxOutboxBytes;
    if (bytes > room) throw new WaystationError("too_large", `${bytes} bytes do not fit into maxOutboxBytes`);
    if (this.#bytes + bytes > room) throw new WaystationError("outbox_full");
  }

  #admit(ids: string[], data: Uint8Array, terms: Terms, options: SendOptions): Send {
    const tooLarge = checkSize(data.length, terms, this.scheduler.limits);
    if (tooLarge) throw tooLarge;
    this.#checkRoom(data.length + ids.length * ENTRY_BYTES);
    const numbering = this.#numberings[terms.isReceipt ? "receipts" : terms.expiresAt ? "expiring" : "lasting"];
    const addresses = ids.map((to) => ({ to, position: numbering.next(to) }));
    const order = (this.#lastOrder = Math.max(this.#lastOrder + 1, Date.now() * 1000));
    const send = this.#add({ key: keyOf(addresses[0]!, terms), order, addresses, terms, data }, options);
    const cipher = terms.isReceipt ? undefined : this.options.cipher;
    this.#context.writing(cipher ? this.#inOrder(ids[0]!, () => send.prepare(cipher)) : send.prepare());
    return send;
  }

  /** A cipher may have state, which must not get ahead of the saved sends by more than one message. */
  #inOrder(to: string, prepare: () => Promise<void>): Promise<void> {
    const prepared = Promise.resolve(this.#encrypting.get(to)).then(prepare).then(() => {
      if (this.#encrypting.get(to) === prepared) this.#encrypting.delete(to);
    });
    this.#encrypting.set(to, prepared);
    return prepared;
  }

  #resume(saved: SavedSend): Send {
    const send = this.#add(saved, {});
    send.resume();
    for (const pending of saved.terms.isReceipt ? [] : send.pending) {
      notify(this.options.onRestored, pending, this.report);
      pending.result.catch((error: WaystationError) => {
        const isHeard = this.options.onRestored ?? this.options.onSettled;
        if (!isHeard && !this.#isClosed && error.reason !== "expired") this.report(error);
      });
    }
    return send;
  }

  #add(saved: SavedSend, options: SendOptions): Send {
    const send = new Send(saved, options, this.#context);
    this.#sends.set(send.key, send);
    this.#bytes += saved.data.length + saved.addresses.length * ENTRY_BYTES;
    return send;
  }

  #released(send: Send, bytes: number): void {
    this.#bytes -= bytes;
    if (send.transfers.size > 0) return;
    this.#sends.delete(send.key);
    this.#ended?.add(send.key);
  }
}

function noCopy(to: string, cause: unknown): CopyOutcome {
  const [error, result] = [asError(cause, "invalid_argument"), deferred<Sent>()];
  result.reject(error);
  return { to, status: "failed", error, result: result.promise };
}

function parseList(recipients: Iterable<string>): string[] {
  if (typeof recipients === "string" || !recipients?.[Symbol.iterator]) throw invalid("recipients must be a list");
  const list = [...recipients];
  if (list.length > MAX_RECIPIENTS) throw invalid(`a message can have at most ${MAX_RECIPIENTS} recipients`);
  return list;
}

export function parseTerms({ signal, timeoutMs, lifetimeMs, wake = true }: SendOptions): Terms {
  const after = (ms: unknown, name: string): number | undefined => {
    const time = Date.now() + parsePositive(ms ?? Infinity, name);
    return time < Infinity ? Math.min(time, Number.MAX_SAFE_INTEGER) : undefined;
  };
  const terms = { deadline: after(timeoutMs, "timeoutMs"), expiresAt: after(lifetimeMs, "lifetimeMs"), isQuiet: !wake };
  if (typeof wake !== "boolean") throw invalid("wake must be true or false");
  if (parseSignal(signal)?.aborted) throw new WaystationError("aborted", undefined, signal?.reason);
  return terms;
}
