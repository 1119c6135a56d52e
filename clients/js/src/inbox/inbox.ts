/** Turns blobs into messages, hands each to the application once, and acknowledges its blobs afterwards. */

import type { Attachments } from "../attachments/attachments.js";
import { ID_BYTES } from "../attachments/format.js";
import { claimedSenderOf, LaterFormat, openChunk, type ReceivedChunk } from "../blob.js";
import { asError, InvalidData, type Reason, type Report, WaystationError } from "../errors.js";
import { countEarlier, messageId } from "../numbering.js";
import type { RefusedSenders } from "../refused-senders.js";
import { type Connection, NEGLIGIBLE_BYTES } from "../relay/connection.js";
import type { Delivery, Limits } from "../relay/protocol.js";
import { hasTime, timeSlice } from "../slices.js";
import type { Records } from "../stores/records.js";
import { backoff, DAY_MS, type Timer } from "../time.js";
import type { CaughtUp, Options } from "../types.js";
import { Acknowledgments, MAX_HELD } from "./acknowledgments.js";
import { Assembly, keyOf, type Piece } from "./assembly.js";
import { Dispatcher, OwnFailure } from "./dispatcher.js";
import { Handled } from "./handled.js";
import { FileLeft, Handlers, type Job, NotDecrypted, UNKNOWN_SENDER } from "./handlers.js";
import { Receipts } from "./receipts.js";
import { ReorderBuffer } from "./reorder.js";
import { Runs } from "./runs.js";
import { fillsShare, Spool } from "./spool.js";
import { Undecrypted } from "./undecrypted.js";
import { Verdicts } from "./verdicts.js";

/** Each blob counts this much beyond its contents, which also bounds their number. */
const ENTRY_BYTES = 1024;
/** Spooled chunks leave a quarter of the inbox to the blobs that are still in the mailbox. */
const SPOOL_SHARE = 0.75;
const PARTIAL_FILE_TTL_MS = 7 * DAY_MS;
const STALLED_MS = 2000;
const SWEEP_MS = 1000;
const LONGEST_BACKOFF_MS = 60_000;
/** This is more than the number of the smallest blobs that fill a mailbox of the default size. */
const MAX_UNDECIDED = 100_000;
/** The dispatcher's name for the blobs that the platform has failed on. */
const UNOPENED = "unopened";

interface Session {
  connection: Connection;
  limits: Limits;
  backlog?: CaughtUp;
  /** Whether the relay's last search has ended, and has reached all stores. */
  isComplete?: boolean;
  /** The size of the first blob that found no room. Later ones are ignored too, which keeps their order. */
  missedBytes?: number;
  /** Whether a message was left at the relay because it is larger than the whole inbox. */
  hasSkipped?: boolean;
  hasKept?: boolean;
}

type Opened = ReceivedChunk | InvalidData | LaterFormat;

/** The inbox's view of the outbox. */
export interface Replies {
  /** Whether a send waits for room in a mailbox. */
  areBlocked(): boolean;
  sendReceipt: (to: string, data: Uint8Array) => void;
}

export class Inbox {
  readonly #assemblies = new Map<string, Assembly>();
  readonly #unreadable = new Set<string>();
  /** Blobs on which the platform has thrown, so that nothing is known about them. */
  readonly #unopened = new Set<string>();
  /** Blobs of a later format. */
  readonly #kept = new Set<string>();
  /** Blobs that stay at the relay unless their sender is blocked, and whose turn has not come. */
  readonly #undecided = new Set<string>();
  /** Postponed senders whose blobs take no room, because the inbox was full. */
  readonly #evicted = new Set<string>();
  readonly #acks = new Acknowledgments();
  readonly #undecrypted = new Undecrypted();
  readonly #handlers: Handlers;
  readonly #receipts: Receipts;
  readonly #handled: Handled;
  readonly #runs: Runs;
  readonly #spool: Spool;
  readonly #reorder: ReorderBuffer;
  readonly #dispatcher: Dispatcher;
  readonly #verdicts: Verdicts;
  #session?: Session;
  #timer?: Timer;
  /** The relay's time at the first connection. */
  #firstConnectedAt?: number;
  #arrivals = 0;
  #bytes = 0;
  #isStopped = false;

  constructor(
    private readonly options: Options & { maxInboxBytes: number; stallTimeoutMs: number; answerTimeoutMs: number },
    private readonly records: Records,
    private readonly replies: Replies,
    private readonly refused: RefusedSenders,
    private readonly attachments: Attachments,
    private readonly report: Report,
  ) {
    this.#receipts = new Receipts(replies.sendReceipt);
    this.#dispatcher = new Dispatcher(options.stallTimeoutMs, report, () => {
      // While the backlog is arriving, the next message is about to come, and can join the run.
      if (this.#session?.backlog) void this.#runs.end();
    });
    this.#handlers = new Handlers(options, this.#dispatcher, records, this.#receipts, refused, attachments, report);
    this.#handled = new Handled(records, report);
    this.#runs = new Runs(this.#handled, records, () => this.#waiting());
    this.#spool = new Spool(records, options.maxInboxBytes * SPOOL_SHARE, this.#acks);
    const relay = { isConnected: () => this.#session !== undefined, search: () => this.#search() };
    this.#reorder = new ReorderBuffer(options, this.#handled, relay);
    const handled = async () => (await this.#unhandled()) ?? (this.#kept.size > 0 ? "later_format" : undefined);
    const backlog = { delivered: () => this.#catchUp(), handled };
    this.#verdicts = new Verdicts(options, this.#dispatcher, backlog, refused);
  }

  async restore(): Promise<void> {
    await this.#handled.restore();
    await this.#restoreSpool();
  }

  /** Reads what a worker or another tab has spooled, which comes before the messages that the relay still has. */
  async refresh(): Promise<void> {
    if (await this.#spool.hasNews()) await this.#restoreSpool();
  }

  /** Returns the blobs that the next connection need not deliver again. */
  listHeld(): string[] {
    const pieces = [...this.#assemblies.values()].flatMap((assembly) => [...assembly.pieces.values()]);
    const large = pieces.filter(({ isSpooled, chunk }) => !isSpooled && chunk.data.length > NEGLIGIBLE_BYTES);
    return [...large.map(({ blobId }) => blobId), ...this.#acks.unconfirmed, ...this.#kept].slice(0, MAX_HELD);
  }

  resume(connection: Connection, limits: Limits): void {
    this.#session = { connection, limits };
    this.#firstConnectedAt ??= connection.offer.serverTimeMs;
    this.#acks.resume(connection);
  }

  pause(): void {
    // Unless the connection has ended to fetch what found no room, the next one gives these messages another chance.
    if (this.#session && this.#session.missedBytes === undefined) this.#undecrypted.evicted.clear();
    this.#session = undefined;
    clearTimeout(this.#timer);
  }

  /** Waits for the handlers that run, and starts no others. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#reorder.stop();
    await Promise.all([this.#dispatcher.stop(), this.#spool.settled(), this.#runs.end()]);
    await this.#runs.end();
    this.#receipts.flush();
  }

  /** If it returns a promise, the next call has to wait for that. */
  receive(delivery: Delivery): Promise<void> | void {
    const [session, sender, { identity }] = [this.#session, claimedSenderOf(delivery.data), this.options];
    if (!this.#takesBlobs(session)) return;
    const isNew = sender !== undefined && !identity.knows(sender);
    if (!isNew && hasTime()) return this.#receive(session, delivery);
    // The key agreement is repeated when the blob is opened, where its failure is dealt with.
    return Promise.resolve(isNew && identity.meet(sender).catch(() => {})).then(timeSlice).then(() => {
      if (this.#takesBlobs(session)) this.#receive(session, delivery);
    });
  }

  #takesBlobs(session?: Session): session is Session {
    return session !== undefined && session === this.#session && session.missedBytes === undefined && !this.#isStopped;
  }

  #receive(session: Session, delivery: Delivery): void {
    if (!session.backlog) this.#dispatcher.extendTurn();
    if (this.#undecided.has(delivery.id)) return;
    let opened: Opened;
    try {
      opened = this.#open(delivery);
    } catch {
      return this.#openLater(session, delivery);
    }
    this.#take(session, delivery, opened);
  }

  #open({ data }: Delivery): Opened {
    try {
      return openChunk(this.options.identity, data);
    } catch (cause) {
      if (cause instanceof InvalidData || cause instanceof LaterFormat) return cause;
      throw new OwnFailure("platform", `a blob stays at the relay, and is tried again: ${String(cause)}`, cause);
    }
  }

  /** Repeats `#open` with the pauses of a handler that throws. Other blobs pass meanwhile. */
  #openLater(session: Session, delivery: Delivery): void {
    if (!this.#reserve(session, this.#unopened, delivery)) return;
    this.#dispatcher.add(UNOPENED, () => {
      const opened = this.#open(delivery);
      this.#free(this.#unopened, delivery.id, delivery.data.length);
      // Otherwise the next connection brings the blob again.
      if (this.#takesBlobs(this.#session)) this.#take(this.#session, delivery, opened);
      return Promise.resolve();
    });
  }

  #take(session: Session, delivery: Delivery, opened: Opened): void {
    if (opened instanceof InvalidData) return this.#receiveUnreadable(session, delivery, opened);
    if (this.#undecided.size >= MAX_UNDECIDED) return this.#miss(session, 0);
    if (!(opened instanceof LaterFormat)) return this.#receiveChunk(session, delivery, opened);
    this.#leave(opened.from, delivery, this.#keep.bind(this, session, delivery.id, `one is from ${opened.from}`));
  }

  #receiveChunk(session: Session, delivery: Delivery, chunk: ReceivedChunk): void {
    if (!session.backlog) this.#reorder.extend(chunk);
    const known = this.#assemblies.get(keyOf(chunk))?.pieces.get(delivery.id);
    if (known?.isSpooled || this.#runs.hasRecorded(chunk)) return this.#acks.send(delivery.id, chunk.data.length);
    if (known || this.#undecrypted.evicted.has(keyOf(chunk))) return;
    if (this.#isTooLarge(session, chunk.total)) {
      this.#leave(chunk.from, delivery, this.#skip.bind(this, session, chunk.total));
    } else if (this.#evicted.has(chunk.from)) {
      this.#forgo(delivery.id, chunk);
    } else if (this.#admits(session, chunk.data.length)) {
      const piece = { blobId: delivery.id, chunk, receivedAt: Date.now(), arrival: this.#arrivals++, isSpooled: false };
      const file = this.#add(piece);
      if (file.status === "partial") this.#receivePart(file, piece);
    }
  }

  /** Only after the backlog can the inbox tell that a file has stalled. */
  async backlogEnded(backlog: CaughtUp): Promise<void> {
    const session = this.#session;
    if (!session || session.backlog) return;
    session.backlog = backlog;
    session.isComplete = backlog.complete;
    this.#reorder.flush();
    this.#sweepLater(session, 0);
    await this.refresh();
    if (!this.options.isBlocked) return;
    for (const file of this.#partialFiles()) this.#judge(file);
    void this.#reviewMutes();
  }

  /** Waits for the messages that have arrived, and returns the reason if some of them remain. */
  async drained(): Promise<Reason | undefined> {
    return (await this.#unhandled()) ?? this.#verdicts.settle();
  }

  async #unhandled(): Promise<Reason | undefined> {
    const session = this.#session;
    // A blob that opens at its second attempt joins the queue only then.
    if (this.#unopened.size > 0) await this.#dispatcher.drained();
    if (this.#unopened.size > 0) return "platform";
    await this.#reorder.drained();
    const hasPassed = await this.#dispatcher.drained();
    await this.#runs.end();
    // A script may exit as soon as it has caught up.
    this.#session?.connection.flush();
    if (!hasPassed) return "handler_failed";
    if (session?.hasSkipped || session?.missedBytes !== undefined) return "inbox_full";
    if ([...this.#assemblies.values()].some(({ status }) => status === "left")) return "handler_failed";
    const { evicted, senders } = this.#undecrypted;
    return evicted.size > 0 || senders.some((from) => !this.#verdicts.isPostponed(from)) ? "cipher_failed" : undefined;
  }

  /** Resolves with whether the relay has answered. A full inbox counts too, since only the held messages make room. */
  async #search(): Promise<boolean> {
    const session = this.#session;
    if (!session?.backlog) return false;
    const reason = await this.#catchUp();
    return session === this.#session && reason !== "rate_limited";
  }

  async #catchUp(): Promise<Reason | undefined> {
    const session = this.#session;
    if (!session?.backlog) return "disconnected";
    // The sender of a message may have been blocked since its first chunks came.
    for (const file of this.#partialFiles()) if (this.#verdicts.isPostponed(file.first.from)) this.#judge(file);
    session.isComplete = false;
    const { complete, reason } = await session.connection.catchUp();
    session.isComplete = complete;
    await this.refresh();
    return reason ?? (session.missedBytes === undefined ? undefined : "inbox_full");
  }

  async #restoreSpool(of?: ReceivedChunk): Promise<void> {
    for (const piece of await this.#spool.restore(of)) {
      const known = this.#assemblies.get(keyOf(piece.chunk))?.pieces.get(piece.blobId);
      // The client that has spooled it may have lost its acknowledgment.
      if (!known?.isSpooled) this.#acks.send(piece.blobId, piece.chunk.data.length);
      if (this.#runs.hasRecorded(piece.chunk)) await this.#spool.delete(piece);
      else if (known) known.isSpooled = true;
      else this.#add(piece);
    }
  }

  async #reviewMutes(): Promise<void> {
    await this.#dispatcher.drained();
    await this.refused.review((sender) => this.#verdicts.ask(sender));
  }

  #isTooLarge(session: Session, total: number): boolean {
    const chunks = Math.max(1, Math.ceil(total / session.limits.chunkBytes));
    return total + chunks * ENTRY_BYTES > this.options.maxInboxBytes;
  }

  #skip(session: Session, total: number): void {
    if (!session.hasSkipped) this.report(new WaystationError("inbox_full", `a message has ${total} bytes`));
    session.hasSkipped = true;
  }

  #admits(session: Session, bytes: number): boolean {
    const hasRoom = this.#hasRoom(bytes);
    if (!hasRoom) this.#miss(session, bytes);
    return hasRoom;
  }

  #miss(session: Session, bytes: number): void {
    session.missedBytes = bytes;
    this.report(new WaystationError("inbox_full"));
  }

  /** Takes room for a blob that belongs to no message, and adds it to `ids`. Returns false if it is to be ignored. */
  #reserve(session: Session, ids: Set<string>, { id, data: { length } }: Delivery): boolean {
    if (this.#isTooLarge(session, length)) {
      this.#skip(session, length);
      return false;
    }
    if (ids.has(id) || !this.#admits(session, length)) return false;
    ids.add(id);
    this.#bytes += length + ENTRY_BYTES;
    return true;
  }

  #free(ids: Set<string>, id: string, bytes: number): void {
    ids.delete(id);
    this.#bytes -= bytes + ENTRY_BYTES;
  }

  #hasRoom(bytes: number): boolean {
    return this.#bytes + bytes + ENTRY_BYTES <= this.options.maxInboxBytes;
  }

  #add(piece: Piece): Assembly {
    const assembly = this.#assemblies.get(keyOf(piece.chunk)) ?? new Assembly(piece.chunk);
    this.#assemblies.set(keyOf(piece.chunk), assembly);
    this.#bytes += piece.chunk.data.length + ENTRY_BYTES;
    const before = assembly.status;
    assembly.add(piece);
    if (assembly.status !== before) this.#dispatch(assembly);
    return assembly;
  }

  #dispatch(assembly: Assembly): void {
    if (this.#isStopped) return;
    const session = this.#session;
    const job = assembly.status === "complete" ? this.#handlers.jobFor(assembly) : undefined;
    const { from, stream, sequence } = assembly.first;
    const work = async (isBlocked: boolean): Promise<void> => {
      // If the cipher has recovered, this message need not pass the earlier ones.
      await this.#retry(from, "leading", isBlocked);
      if (assembly.pieces.size === 0) return;
      if (isBlocked) {
        await this.#drop(assembly);
      } else if (session && assembly.first.isPointer && !this.options.onAttachment) {
        const detail = `an attachment from ${from} needs the option onAttachment`;
        for (const { blobId } of this.#remove(assembly)) this.#keep(session, blobId, detail);
      } else {
        await this.#handle(assembly, job);
      }
    };
    this.#reorder.add({ from, stream, sequence }, () => {
      assembly.mayHaveOvertaken = !this.#session?.isComplete || this.#session.missedBytes !== undefined;
      this.#verdicts.inTurn(from, () => assembly.waitingBlob, work);
    });
  }

  #retry(from: string, scope: "all" | "leading", isBlocked: boolean): Promise<void> {
    return this.#undecrypted.retry(from, scope, (one, job) => (isBlocked ? this.#drop(one) : this.#handle(one, job)));
  }

  async #drop(assembly: Assembly): Promise<void> {
    await this.#handlers.decline(assembly);
    await this.#release(assembly);
  }

  async #handle(assembly: Assembly, job?: Job): Promise<void> {
    try {
      await this.#runs.once(assembly.first, async (missing) => {
        // The client may have been closed while another tab held the lock.
        if (this.#isStopped) throw new WaystationError("closed");
        await job?.(this.#lacksBeginning(assembly) ? countEarlier(assembly.first) : missing);
      });
      await this.#release(assembly);
    } catch (cause) {
      if (cause instanceof NotDecrypted && job) {
        if (assembly.status !== "undecrypted") this.report(cause);
        assembly.status = "undecrypted";
        return this.#undecrypted.add(assembly, job);
      }
      if (!(cause instanceof FileLeft)) throw cause;
      this.#undecrypted.delete(assembly);
      assembly.status = "left";
      this.report(cause);
      cause.running?.then(() => this.#handle(assembly)).catch((error: unknown) => {
        if (!this.#isStopped) this.report(new WaystationError("handler_failed", undefined, error));
      });
    }
  }

  /** Whether a stream's earlier messages count as missing even without a store, which would know of earlier clients. */
  #lacksBeginning({ first, mayHaveOvertaken }: Assembly): boolean {
    if (this.#handled.nextOf(first) !== undefined) return false;
    // A stream begins at its sender's time in microseconds.
    return mayHaveOvertaken || first.sequence / 1000 > (this.#firstConnectedAt ?? Infinity);
  }

  #receivePart(file: Assembly, piece: Piece): void {
    const save = async (): Promise<void> => {
      const verdict = await this.#verdicts.ask(file.first.from);
      if (!verdict && file.status === "partial") await this.#spool.save(file, [piece]);
    };
    // If this fails, or the sender turns out not to be blocked, the sweep saves the piece.
    if (this.records.isPersistent) save().catch(() => {});
    if (this.options.isBlocked) this.#judge(file);
  }

  /** Drops a partial file if its sender is blocked. */
  #judge(file: Assembly): void {
    if (file.isBeingJudged) return;
    file.isBeingJudged = true;
    this.#verdicts.inTurn(file.first.from, () => file.waitingBlob, async (isBlocked) => {
      file.isBeingJudged = false;
      if (!isBlocked || file.status !== "partial") return;
      file.status = "dropped";
      await this.#release(file);
    });
  }

  /**
   * Frees the room of the postponed messages. Otherwise a blocked sender could fill the inbox, and keep out the rest of
   * the backlog for which its verdict waits.
   */
  #evictPostponed(): void {
    for (const assembly of this.#assemblies.values()) {
      const { first } = assembly;
      if (!this.#verdicts.isPostponed(first.from) || assembly.hasSpooled) continue;
      this.#evicted.add(first.from);
      // The sender's queued jobs still refer to the assembly.
      Object.assign(assembly, { status: "dropped", first: { ...first, data: new Uint8Array() } });
      for (const { blobId, chunk } of this.#remove(assembly)) this.#forgo(blobId, chunk);
    }
  }

  /** Keeps only the id of a blob. If its sender is let in, the blob is fetched again like one that found no room. */
  #forgo(id: string, { from, isPointer, data }: ReceivedChunk): void {
    const attachmentId = data.slice(0, isPointer ? ID_BYTES : 0);
    this.#undecided.add(id);
    this.#verdicts.inTurn(from, () => id, async (isBlocked) => {
      this.#undecided.delete(id);
      this.#evicted.delete(from);
      if (isBlocked) await this.attachments.decline(from, attachmentId).then(() => this.#acks.send(id));
      else if (this.#session) this.#session.missedBytes ??= 0;
    });
  }

  #remove(assembly: Assembly): Piece[] {
    const pieces = [...assembly.pieces.values()];
    assembly.pieces.clear();
    this.#assemblies.delete(assembly.key);
    this.#undecrypted.delete(assembly);
    for (const { chunk } of pieces) this.#bytes -= chunk.data.length + ENTRY_BYTES;
    return pieces;
  }

  /** Frees a message's room at once, and its blobs when the store has recorded all that is handled. */
  #release(assembly: Assembly): Promise<void> | void {
    const pieces = this.#remove(assembly);
    return this.#runs.whenRecorded(async () => {
      for (const { blobId, chunk, isSpooled } of pieces) if (!isSpooled) this.#acks.send(blobId, chunk.data.length);
      for (const piece of pieces) if (piece.isSpooled) await this.#spool.delete(piece);
      await this.#handlers.forget(assembly);
    });
  }

  #receiveUnreadable(session: Session, delivery: Delivery, cause: InvalidData): void {
    const { id, claimedSender, data } = delivery;
    if (!this.#reserve(session, this.#unreadable, delivery)) return;
    this.#dispatcher.add(UNKNOWN_SENDER, async () => {
      await this.#handlers.unreadable({ claimedSender, data, cause }, id);
      this.#free(this.#unreadable, id, data.length);
      this.#acks.send(id, data.length);
    });
  }

  /** Leaves a blob at the relay and calls `left`, or deletes the blob if its sender is blocked. */
  #leave(sender: string, { id, data: { length } }: Delivery, left: () => void): void {
    this.#undecided.add(id);
    this.#verdicts.inTurn(sender, () => id, (isBlocked) => {
      this.#undecided.delete(id);
      return isBlocked ? this.#acks.send(id, length) : left();
    });
  }

  /** Notes a blob that waits for a later version of the application. */
  #keep(session: Session, id: string, detail: string): void {
    if (!session.hasKept) this.report(new WaystationError("later_format", detail));
    session.hasKept = true;
    if (this.#kept.size < MAX_HELD) this.#kept.add(id);
  }

  #sweepLater(session: Session, failures: number): void {
    if (this.#isStopped || session !== this.#session) return;
    const sweep = async (): Promise<void> => {
      try {
        await this.#sweep(session);
        this.#sweepLater(session, 0);
      } catch (cause) {
        this.report(asError(cause, "store_failed"));
        this.#sweepLater(session, failures + 1);
      }
    };
    this.#timer = setTimeout(() => void sweep(), Math.max(SWEEP_MS, backoff(failures, LONGEST_BACKOFF_MS)));
  }

  async #sweep(session: Session): Promise<void> {
    if (session.missedBytes !== undefined) {
      await this.#dispatcher.drained();
      await this.#runs.end();
      if (this.#isStopped) return;
      this.#evictPostponed();
      for (const message of this.#undecrypted.evict()) this.#remove(message);
      // The relay has no flow control for deliveries, and repeats a blob only on a new connection.
      if (this.#hasRoom(session.missedBytes)) return session.connection.end(new WaystationError("inbox_full"));
    }
    void this.#reorder.search();
    this.#verdicts.poll();
    for (const from of this.#undecrypted.takeDue()) {
      this.#verdicts.inTurn(from, () => this.#undecrypted.blobOf(from), this.#retry.bind(this, from, "all"));
    }
    const mayExpire = this.records.isPersistent && session.backlog?.complete && session.missedBytes === undefined;
    for (const file of this.#partialFiles()) {
      await this.#searchSpool(file);
      await this.#handled.refresh(file.first);
      const isHandled = this.#handled.has(file.first);
      const isExpired = mayExpire && Date.now() - file.lastReceivedAt > PARTIAL_FILE_TTL_MS;
      if (file.status !== "partial" || !(isHandled || isExpired)) continue;
      if (!isHandled) this.report(new WaystationError("incomplete", `${messageId(file.first)} of ${file.first.from}`));
      file.status = "dropped";
      await this.#release(file);
    }
    await this.#relieve(this.#partialFiles(), session, "files_stalled");
    if (this.replies.areBlocked()) await this.#relieve([...this.#assemblies.values()], session, "replies_stalled");
  }

  /** Another tab may have spooled a chunk before it reached this one. The pauses between searches double. */
  async #searchSpool(file: Assembly): Promise<void> {
    const dueMs = Math.max(STALLED_MS, 2 * (file.searchedAt - file.lastReceivedAt));
    if (!this.records.isShared || Date.now() - file.lastReceivedAt < dueMs) return;
    file.searchedAt = Date.now();
    await this.#restoreSpool(file.first);
  }

  /** Spools the messages that have stalled. Without a persistent store, it can only report a full mailbox. */
  async #relieve(messages: Assembly[], { limits }: Session, reason: Reason): Promise<void> {
    const stalled = messages.filter(({ first, status, lastReceivedAt }) => {
      // Nothing expires in the store, and these may never decrypt.
      if (status === "undecrypted") return false;
      return Date.now() - lastReceivedAt >= STALLED_MS && !this.#verdicts.isPostponed(first.from);
    });
    if (this.records.isPersistent) {
      for (const message of stalled) if (!this.#isStopped) await this.#spool.save(message);
    } else if (stalled[0] && fillsShare(messages, limits)) {
      throw new WaystationError(reason, `one is from ${stalled[0].first.from}`);
    }
  }

  *#waiting(): Iterable<ReceivedChunk> {
    for (const { first, status } of this.#assemblies.values()) {
      if (status === "complete" && !this.#verdicts.isPostponed(first.from)) yield first;
    }
  }

  #partialFiles(): Assembly[] {
    return [...this.#assemblies.values()].filter(({ status }) => status === "partial");
  }
}
