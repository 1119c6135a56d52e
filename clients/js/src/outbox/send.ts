/** The life of a message in the outbox: it is encrypted, saved, scheduled, and settled once for each recipient. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { parseContents } from "../arguments.js";
import { ID_BYTES } from "../attachments/format.js";
import { MAX_CHUNK_BYTES } from "../blob.js";
import { asError, notify, type Report, WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { messageId } from "../numbering.js";
import { timeSlice } from "../slices.js";
import type { Records } from "../stores/records.js";
import { deferred, stepTowards, type Timer } from "../time.js";
import type { Cipher, CopyOutcome, Options, PendingSend, SendOptions, Sent } from "../types.js";
import type { Confirmations } from "./confirmations.js";
import { type Address, save, type SavedSend } from "./saved.js";
import type { Scheduler } from "./scheduler.js";
import { type Outgoing, type Terms, Transfer } from "./transfer.js";

/** Each copy counts this much beyond the contents, which also bounds their number. */
export const ENTRY_BYTES = 2048;

export interface SendContext {
  identity: Identity;
  scheduler: Scheduler;
  records: Records;
  confirmations: Confirmations;
  report: Report;
  onSettled: Options["onSettled"];
  /** Is given the work on the record, for which a closing client waits. It must not reject. */
  writing(work: Promise<void>): void;
  /** Is called for each copy that leaves the outbox. */
  released(send: Send, bytes: number): void;
  /** Is called for each copy of a pointer that no client will send any more. */
  pointerFailed(pointer: Uint8Array, to: string): void;
}

interface Copy {
  id: string;
  transfer: Transfer;
  result: PromiseWithResolvers<Sent>;
  /** Resolves as soon as the copy is stored, has failed, or waits for room. */
  outcome: PromiseWithResolvers<CopyOutcome>;
}

export class Send implements Outgoing {
  readonly key: string;
  readonly terms: Terms;
  readonly transfers = new Set<Transfer>();
  data: Uint8Array;
  isReady = false;
  readonly #order: number;
  readonly #size: number;
  readonly #copies = new Set<Copy>();
  /** The copies that have left the outbox, and stay in the record until `onSettled` has taken their outcome. */
  readonly #unreported = new Set<Transfer>();
  readonly #signal?: AbortSignal;
  #timer?: Timer;
  #progress = -1;
  #savedCopies: number;
  #isSaved = false;
  #isResumed = false;
  #hasFailed = false;

  constructor(saved: SavedSend, private readonly options: SendOptions, private readonly context: SendContext) {
    ({ key: this.key, terms: this.terms, data: this.data, order: this.#order } = saved);
    this.#size = saved.data.length;
    this.#savedCopies = saved.addresses.length;
    for (const address of saved.addresses) this.#add(address);
    // Node warns of more than ten listeners on one signal, so each send listens to a signal of its own.
    this.#signal = options.signal && (AbortSignal.any?.([options.signal]) ?? options.signal);
    this.#signal?.addEventListener("abort", this.#abort);
    this.#watchClock();
  }

  get pending(): PendingSend[] {
    return [...this.#copies].map((copy) => {
      const { id, transfer: { to, sent, total }, result } = copy;
      const abort = (): void => this.#fail(copy, new WaystationError("aborted"));
      return { id, to, sent, total, waitingFor: this.context.scheduler.waitingFor(to), result: result.promise, abort };
    });
  }

  get results(): Promise<Sent>[] {
    return [...this.#copies].map(({ result }) => result.promise);
  }

  get outcomes(): Promise<CopyOutcome>[] {
    return [...this.#copies].map(({ outcome }) => outcome.promise);
  }

  /** Resolves when the send is scheduled or has failed. A send with a cipher has a single recipient. */
  async prepare(cipher?: Cipher): Promise<void> {
    try {
      await timeSlice();
      if (cipher) await this.#encrypt(cipher);
      // The send may be aborted during each wait.
      if (this.#copies.size > 0 && this.context.records.hasStore) await this.#save();
    } catch (cause) {
      return this.fail(asError(cause, "cipher_failed"));
    }
    if (this.#copies.size === 0) return;
    this.#isSaved = true;
    this.#progressed(0);
    await this.#start();
  }

  /** Takes the place of `prepare` for a send from the store. */
  resume(): void {
    this.#isSaved = true;
    this.#isResumed = true;
    for (const transfer of this.transfers) transfer.isPartlySent = transfer.total > MAX_CHUNK_BYTES;
    void this.#start();
  }

  fail(error: WaystationError): void {
    for (const copy of this.#copies) this.#fail(copy, error);
  }

  /** Rejects all copies, and leaves them in the store for the next client. */
  close(error: WaystationError): void {
    const isUnsaved = this.context.records.isPersistent && !this.#isSaved;
    if (isUnsaved) this.fail(new WaystationError("store_failed", "the client closed before it had saved"));
    for (const copy of this.#copies) if (this.#remove(copy)) reject(copy, error);
  }

  async #encrypt(cipher: Cipher): Promise<void> {
    // The cipher is not asked about an id that is no key.
    await this.#meetRecipients();
    const [first] = this.transfers;
    if (!first) return;
    const clear = this.data.slice(0, this.terms.isPointer ? ID_BYTES : 0);
    const encrypted = parseContents(await cipher.encrypt(first.to, this.data.subarray(clear.length)));
    this.data = clear.length > 0 ? concatBytes(clear, encrypted) : encrypted;
  }

  /** The keys of a large group take a while, so the record comes first, in case the program ends meanwhile. */
  async #start(): Promise<void> {
    await this.#meetRecipients();
    this.isReady = true;
    for (const copy of this.#copies) this.#blocked(copy, this.context.scheduler.holdsUp(copy.transfer));
    this.context.scheduler.runSoon();
  }

  async #meetRecipients(): Promise<void> {
    for (const copy of this.#copies) {
      try {
        await this.context.identity.meet(copy.transfer.to);
      } catch (cause) {
        copy.transfer.isPartlySent = false;
        const error = asError(cause, "platform");
        if (this.#isResumed && error.reason === "platform") this.#leave(copy, error);
        else this.#fail(copy, error);
      }
    }
  }

  /** Rejects a copy, and leaves it in the store for the next client, because the failure says nothing about it. */
  #leave(copy: Copy, error: WaystationError): void {
    if (!this.#remove(copy)) return;
    this.#unreported.add(copy.transfer);
    this.context.scheduler.cancel(copy.transfer);
    reject(copy, error);
    // The outbox reports only failures that no handler hears of, and this is no outcome for `onSettled`.
    if (this.context.onSettled) this.context.report(error);
  }

  #add({ to, position }: Address): void {
    const transfer: Transfer = new Transfer(to, position, this, {
      progressed: () => this.#copies.has(copy) && this.#progressed(transfer.sent),
      waits: (error) => this.#copies.has(copy) && this.#waits(to, error),
      blocked: (error) => this.#blocked(copy, error),
      stored: (url) => void this.#stored(copy, url),
      failed: (error) => this.#fail(copy, error),
    });
    const copy: Copy = { id: messageId(position), transfer, result: deferred(), outcome: Promise.withResolvers() };
    this.#copies.add(copy);
    this.transfers.add(transfer);
    this.context.scheduler.append(transfer);
  }

  /** A group's progress is that of the copy which is furthest ahead. */
  #progressed(sent: number): void {
    if (this.terms.isShared && sent <= this.#progress) return;
    this.#progress = sent;
    notify(this.options.onProgress, { sent, total: this.data.length }, this.context.report);
  }

  #waits(to: string, { reason }: WaystationError): void {
    if (this.options.onWaiting) notify(this.options.onWaiting, reason, this.context.report);
    else if (reason !== "rate_limited") this.context.report(new WaystationError(reason, `a message to ${to} waits`));
  }

  #blocked(copy: Copy, error?: WaystationError): void {
    if (error && this.isReady) decide(copy, { status: "waiting", error });
  }

  async #stored(copy: Copy, url: string): Promise<void> {
    if (!this.#remove(copy)) return;
    const finished = this.#finish(copy);
    this.context.writing(finished);
    // A script may exit once it has the result, and must not send again. But `onSettled` may be waiting for the result.
    if (!this.context.onSettled) await finished;
    copy.result.resolve({ id: copy.id, url });
    decide(copy, { status: "stored" });
  }

  #fail(copy: Copy, error: WaystationError): void {
    if (!this.#remove(copy)) return;
    this.context.scheduler.cancel(copy.transfer);
    if (this.terms.isPointer) this.context.pointerFailed(this.data, copy.transfer.to);
    this.#hasFailed = true;
    reject(copy, error);
    this.context.writing(this.#finish(copy, error));
  }

  /** If the program ends before the application has the outcome, the next client sends the copy again to learn it. */
  async #finish({ id, transfer }: Copy, error?: WaystationError): Promise<void> {
    const { onSettled, report } = this.context;
    if (onSettled && !this.terms.isReceipt) {
      if (this.#isSaved && error?.reason !== "aborted") this.#unreported.add(transfer);
      else await this.#updateRecord();
      try {
        // The handler must not run inside the scheduler, which it may call.
        await Promise.resolve({ id, to: transfer.to, error }).then(onSettled);
      } catch (cause) {
        return report(new WaystationError("handler_failed", undefined, cause));
      }
      if (!this.#unreported.delete(transfer) || this.#unreported.size > 0) return;
    }
    await this.#updateRecord();
  }

  readonly #abort = (): void => this.fail(new WaystationError("aborted", undefined, this.#signal?.reason));

  /** Returns whether the copy was still pending. */
  #remove(copy: Copy): boolean {
    if (!this.#copies.delete(copy)) return false;
    this.transfers.delete(copy.transfer);
    this.context.released(this, ENTRY_BYTES + (this.#copies.size === 0 ? this.#size : 0));
    if (this.#copies.size > 0) return true;
    clearTimeout(this.#timer);
    this.#signal?.removeEventListener("abort", this.#abort);
    return true;
  }

  #save(): Promise<void> {
    const { key, terms, data } = this;
    const addresses = [...this.#unreported, ...this.transfers];
    this.#savedCopies = addresses.length;
    this.#hasFailed = false;
    return save(this.context.records, { key, terms, data, order: this.#order, addresses });
  }

  /**
   * A stored copy that the record still lists only costs a duplicate after a restart. So the record, which has the
   * contents too, is rewritten only if a copy must not be resumed, or if the others may wait for long.
   */
  async #updateRecord(): Promise<void> {
    const { confirmations, records, scheduler, report } = this.context;
    const kept = (): number => this.#copies.size + this.#unreported.size;
    if (kept() === 0) {
      if (records.hasStore && !this.#hasFailed) await confirmations.add(scheduler.blobsInFlight);
      return records.delete(this.key);
    }
    // The other answers to the same frame are handled first.
    await Promise.resolve();
    if (kept() === 0 || kept() === this.#savedCopies) return;
    const mayWait = [...this.transfers].every(({ to }) => scheduler.blockedBy(to));
    if (this.#hasFailed || mayWait) await this.#save().catch(report);
  }

  #watchClock(): void {
    const { deadline = Infinity, expiresAt = Infinity } = this.terms;
    const end = Math.min(deadline, expiresAt);
    const expire = (): void => {
      if (Date.now() < end) return this.#watchClock();
      for (const copy of this.#copies) {
        const reason = this.context.scheduler.waitingFor(copy.transfer.to);
        const cause = reason && new WaystationError(reason);
        this.#fail(copy, new WaystationError(end === deadline ? "timeout" : "expired", reason, cause));
      }
    };
    if (end < Infinity) this.#timer = setTimeout(expire, stepTowards(end));
  }
}

type Decision = { status: "stored"; error?: undefined } | { status: "waiting" | "failed"; error: WaystationError };

function decide({ id, transfer, result, outcome }: Copy, decision: Decision): void {
  outcome.resolve({ to: transfer.to, id, error: undefined, ...decision, result: result.promise });
}

function reject(copy: Copy, error: WaystationError): void {
  copy.result.reject(error);
  decide(copy, { status: "failed", error });
}
