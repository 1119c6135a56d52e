/** The life of a send: it is admitted, encrypted, saved, handed to the scheduler, and settled exactly once. */

import { invalid, parseContents, parsePositive } from "../arguments.js";
import { MAX_CHUNK_BYTES } from "../blob.js";
import { asError, notify, type Report, WaystationError } from "../errors.js";
import { messageId, Numbering, type Position } from "../numbering.js";
import type { Records } from "../stores/records.js";
import { DAY_MS, deferred, type Deferred, type Timer } from "../time.js";
import type { Contents, Options, PendingSend, SendOptions, Sent } from "../types.js";
import type { Scheduler } from "./scheduler.js";
import { checkSize, Transfer } from "./transfer.js";

const PREFIX = "outbox.";
/** Each message counts this much beyond its contents, which also bounds their number. */
const ENTRY_BYTES = 2048;

interface Header {
  to: string;
  position: Position;
  /** Milliseconds since 1970, so that a timeout outlives a restart. */
  deadline?: number;
}

interface Entry {
  id: string;
  bytes: number;
  transfer: Transfer;
  result: Deferred<Sent>;
  signal?: AbortSignal;
  abort: () => void;
  timer?: Timer;
}

export class Outbox {
  readonly #entries = new Map<string, Entry>();
  readonly #numbering = new Numbering();
  /** The last preparation for each recipient. The next one waits for it, because a cipher may have state. */
  readonly #preparing = new Map<string, Promise<void>>();
  #bytes = 0;
  #isClosed = false;

  constructor(
    private readonly options: Options & { maxOutboxBytes: number },
    private readonly scheduler: Scheduler,
    private readonly records: Records,
    private readonly report: Report,
  ) {}

  get pending(): PendingSend[] {
    return [...this.#entries.values()].map((entry) => this.#snapshot(entry));
  }

  /** Queues the sends of earlier clients ahead of this one's. It has to finish before the first connection. */
  async restore(): Promise<void> {
    const saved = await this.records.list<Header>(PREFIX);
    if (this.#isClosed) return;
    const newer = [...this.#entries.values()];
    saved.sort((a, b) => a.header.position.sequence - b.header.position.sequence);
    for (const { header, data } of saved) {
      if (this.#entries.has(messageId(header.position))) continue;
      const entry = this.#add(header, data, {});
      entry.transfer.ready(data);
      entry.transfer.isPartlySent = data.length > MAX_CHUNK_BYTES;
      notify(this.options.onRestored, this.#snapshot(entry), this.report);
      entry.result.promise.catch((error: WaystationError) => {
        if (!this.options.onRestored && !this.#isClosed) this.report(error);
      });
    }
    for (const { transfer } of newer) this.scheduler.append(transfer);
  }

  send(recipient: string, contents: Contents, options: SendOptions): Promise<Sent> {
    const to = this.options.identity.parseRecipient(recipient);
    const data = parseContents(contents);
    const timeoutMs = parsePositive(options.timeoutMs ?? Infinity, "timeoutMs");
    if (options.signal && !(options.signal instanceof AbortSignal)) throw invalid("signal must be an AbortSignal");
    if (options.signal?.aborted) throw new WaystationError("aborted", undefined, options.signal.reason);
    this.#checkRoom(data.length);

    const deadline = timeoutMs < Infinity ? Date.now() + timeoutMs : undefined;
    const header = { to, position: this.#numbering.next(to), deadline };
    const entry = this.#add(header, data, options);
    const prepared = Promise.resolve(this.#preparing.get(to))
      .then(() => this.#prepare(entry, header))
      .catch((cause: unknown) => this.#fail(entry, asError(cause, "cipher_failed")))
      .finally(() => {
        if (this.#preparing.get(to) === prepared) this.#preparing.delete(to);
      });
    this.#preparing.set(to, prepared);
    return entry.result.promise;
  }

  /** Resolves when all sends so far are in the store, or have failed. */
  async saved(): Promise<void> {
    await Promise.all(this.#preparing.values());
  }

  /** Rejects all sends, and leaves them in the store for the next client. */
  close(error: WaystationError): void {
    this.#isClosed = true;
    for (const entry of this.#entries.values()) {
      const isUnsaved = this.records.isPersistent && entry.transfer.phase === "preparing";
      if (isUnsaved) this.#fail(entry, new WaystationError("store_failed", "the client closed before it had saved"));
      if (this.#remove(entry)) entry.result.reject(error);
    }
  }

  #checkRoom(size: number): void {
    const tooLarge = checkSize(size, this.scheduler.limits);
    if (tooLarge) throw tooLarge;
    const room = this.options.maxOutboxBytes - ENTRY_BYTES;
    if (size > room) throw new WaystationError("too_large", `${size} bytes do not fit into maxOutboxBytes`);
    if (this.#bytes + size > room) throw new WaystationError("outbox_full");
  }

  #add({ to, position, deadline }: Header, data: Uint8Array, { signal, onProgress, onWaiting }: SendOptions): Entry {
    const id = messageId(position);
    const transfer = new Transfer(to, position, data, {
      progressed: () => {
        if (this.#entries.has(id)) notify(onProgress, { sent: transfer.sent, total: transfer.total }, this.report);
      },
      waits: ({ reason }) => {
        if (!this.#entries.has(id)) return;
        if (onWaiting) notify(onWaiting, reason, this.report);
        else if (reason !== "rate_limited") this.report(new WaystationError(reason, `a message to ${to} waits`));
      },
      stored: (url) => {
        if (this.#remove(entry)) void this.records.delete(PREFIX + id).then(() => entry.result.resolve({ id, url }));
      },
      failed: (error) => this.#fail(entry, error),
    });
    const abort = (): void => this.#fail(entry, new WaystationError("aborted", undefined, signal?.reason));
    const entry: Entry = { id, bytes: data.length + ENTRY_BYTES, transfer, result: deferred(), abort };
    this.#entries.set(id, entry);
    this.#bytes += entry.bytes;
    this.scheduler.append(transfer);
    // Node warns of more than ten listeners on one signal, so each send listens to a signal of its own.
    entry.signal = signal && (AbortSignal.any?.([signal]) ?? signal);
    entry.signal?.addEventListener("abort", abort);
    if (deadline !== undefined) this.#expireAt(deadline, entry);
    return entry;
  }

  async #prepare({ id, transfer }: Entry, header: Header): Promise<void> {
    // The send may be aborted during each wait.
    if (!this.#entries.has(id)) return;
    const { cipher } = this.options;
    const data = cipher ? parseContents(await cipher.encrypt(transfer.to, transfer.data)) : transfer.data;
    if (!this.#entries.has(id)) return;
    await this.records.put(PREFIX + id, header, data);
    transfer.ready(data);
    transfer.events.progressed();
    this.scheduler.run();
  }

  #expireAt(deadline: number, entry: Entry): void {
    const expire = (): void => {
      if (Date.now() < deadline) return this.#expireAt(deadline, entry);
      const reason = this.scheduler.waitingFor(entry.transfer.to);
      this.#fail(entry, new WaystationError("timeout", reason, reason && new WaystationError(reason)));
    };
    // Timers overflow at 25 days, so a long timeout is taken in steps.
    entry.timer = setTimeout(expire, Math.max(0, Math.min(DAY_MS, deadline - Date.now())));
  }

  #fail(entry: Entry, error: WaystationError): void {
    if (!this.#remove(entry)) return;
    this.scheduler.cancel(entry.transfer);
    void this.records.delete(PREFIX + entry.id);
    entry.result.reject(error);
  }

  /** Returns whether the send was still pending. */
  #remove(entry: Entry): boolean {
    if (!this.#entries.delete(entry.id)) return false;
    this.#bytes -= entry.bytes;
    clearTimeout(entry.timer);
    entry.signal?.removeEventListener("abort", entry.abort);
    return true;
  }

  #snapshot({ id, transfer: { to, sent, total }, result, abort }: Entry): PendingSend {
    return { id, to, sent, total, waitingFor: this.scheduler.waitingFor(to), result: result.promise, abort };
  }
}
