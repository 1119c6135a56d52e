/**
 * Decides which blob is sent next. Each recipient has a queue. The queues take turns, and one that has to wait holds up
 * no other. Queues that have the same chunk next share its upload.
 */

import { type Chunk, isWithdrawal, MAX_CHUNK_BYTES } from "../blob.js";
import { type Reason, relayError, type WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { type Connection, NEGLIGIBLE_BYTES } from "../relay/connection.js";
import type { Limits, Refusal } from "../relay/protocol.js";
import { backoff, type Timer } from "../time.js";
import { ChunkSize } from "./chunk-size.js";
import { Pacer } from "./pacer.js";
import { Queue } from "./queue.js";
import type { Outgoing, Transfer } from "./transfer.js";
import { checkTransfer, copiesPerFrame, type Copy, upload } from "./upload.js";

/** With one more frame, this stays within the 256 blobs in flight for which the node keeps their order. */
const WINDOW_BLOBS = 128;
const WINDOW_BYTES = 2 * MAX_CHUNK_BYTES;
const LONGEST_BACKOFF_MS = 30_000;
/** The retry of a large chunk occupies the line, so for one member of a group the backoff starts at four seconds. */
const SKIPPED_BACKOFFS = 4;
const NODE_TROUBLE: Reason[] = ["node_full", "unavailable"];
const TEMPORARY: Reason[] = [...NODE_TROUBLE, "rate_limited", "mailbox_full", "sender_share"];

interface Session {
  connection: Connection;
  limits: Limits;
  pacer: Pacer;
}

export class Scheduler {
  readonly #queues = new Map<string, Queue>();
  readonly #inFlight = { blobs: 0, bytes: 0 };
  #chunkSize = new ChunkSize();
  #session?: Session;
  #timer?: Timer;
  #isRunDue = false;

  constructor(private readonly identity: Identity) {}

  get limits(): Limits | undefined {
    return this.#session?.limits;
  }

  get isBlocked(): boolean {
    return [...this.#queues.values()].some((queue) => queue.blockedBy);
  }

  resume(connection: Connection, limits: Limits): void {
    this.#session = { connection, limits, pacer: new Pacer(limits.messagesPerMinute) };
    this.run();
  }

  pause(): void {
    this.#chunkSize.disconnected(this.#inFlight.bytes);
    this.#session = undefined;
    clearTimeout(this.#timer);
  }

  /** Puts the transfer at the end of its queue, also if it is queued already. */
  append(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to) ?? new Queue(transfer.to);
    this.#queues.set(transfer.to, queue);
    queue.transfers.delete(transfer);
    queue.transfers.add(transfer);
  }

  /** Gives a transfer up, and tells the recipient to drop the chunks that it may have. */
  cancel(transfer: Transfer): void {
    if (transfer.isPartlySent) transfer.withdraw();
    else this.#remove(transfer);
    const queue = this.#queues.get(transfer.to);
    if (queue?.obstacle && transfer.isPartlySent) queue.obstacle.retryAt = 0;
    if (!this.#isRunDue) queueMicrotask(() => this.run());
    this.#isRunDue = true;
  }

  waitingFor(to: string): Reason | undefined {
    if (!this.#session) return "disconnected";
    const isPaced = this.#session.pacer.readyAt > performance.now();
    return this.#queues.get(to)?.obstacle?.error.reason ?? (isPaced ? "rate_limited" : undefined);
  }

  blockedBy(to: string): WaystationError | undefined {
    return this.#queues.get(to)?.blockedBy;
  }

  /** Sends all that may be sent now, and sets the timer for the rest. */
  run(): void {
    this.#isRunDue = false;
    clearTimeout(this.#timer);
    const session = this.#session;
    if (!session) return;
    const now = performance.now();
    /** The offsets at which groups wait for a member, so that not each of the others has to find that out. */
    const waiting = new Map<Outgoing, number>();
    let wakeAt = Infinity;
    // A queue that has sent moves to the end of the map, where this loop meets it again.
    for (const queue of this.#queues.values()) {
      if (this.#inFlight.blobs >= WINDOW_BLOBS) return;
      if (session.pacer.readyAt > now) {
        wakeAt = session.pacer.readyAt;
        break;
      }
      const transfer = this.#next(session, queue);
      const { obstacle } = queue;
      if (!transfer || waiting.get(transfer.message) === transfer.offset) continue;
      if (obstacle && obstacle.retryAt > now) {
        wakeAt = Math.min(wakeAt, obstacle.retryAt);
      } else if (obstacle?.connection === session.connection && NODE_TROUBLE.includes(obstacle.error.reason)) {
        // The client moves only after the pause, so it still receives, and makes room, when all nodes are full.
        return session.connection.end(obstacle.error);
      } else if (!transfer.isLarge || this.#inFlight.bytes < (queue.blockedBy ? NEGLIGIBLE_BYTES : WINDOW_BYTES)) {
        if (this.#start(session, transfer)) waiting.clear();
        else waiting.set(transfer.message, transfer.offset);
      }
    }
    if (wakeAt < Infinity) this.#timer = setTimeout(() => this.run(), Math.ceil(wakeAt - now));
  }

  #next({ connection, limits }: Session, queue: Queue): Transfer | undefined {
    const head = queue.hasRoom(connection.offer, limits) ? queue.head : undefined;
    if (queue.inFlight === 0) head?.rewind();
    return head?.message.isReady ? head : undefined;
  }

  /** Sends the transfer's next chunk to all who have it next, or returns false to wait for one who soon will. */
  #start(session: Session, first: Transfer): boolean {
    const most = copiesPerFrame(first, session.connection.offer, session.limits);
    const transfers = [first];
    let isEarly = false;
    for (const other of first.message.transfers) {
      if (transfers.length === most) break;
      if (other === first || other.isDispatched || other.offset > first.offset) continue;
      const queue = this.#queues.get(other.to)!;
      if (this.#next(session, queue) === other && other.offset === first.offset) transfers.push(other);
      else isEarly ||= isWorthWaitingFor(queue, first);
    }
    if (isEarly && transfers.length < most) return false;
    void this.#transmit(session, first, transfers);
    return true;
  }

  async #transmit(session: Session, first: Transfer, transfers: Transfer[]): Promise<void> {
    const { connection, limits, pacer } = session;
    const error = checkTransfer(first, connection.offer, limits);
    if (error) return transfers.forEach(({ events }) => events.failed(error));
    const sizes = this.#chunkSize.limitsFor(first.total, limits);
    const copies = transfers.map((transfer) => {
      const queue = this.#queues.get(transfer.to)!;
      const chain: Copy["chain"] = queue.inFlight++ > 0 ? "continue" : "start";
      this.#queues.delete(queue.to);
      this.#queues.set(queue.to, queue);
      return { to: queue.to, chunk: transfer.nextChunk(sizes), chain, queue, transfer };
    });

    pacer.sent(performance.now());
    this.#countInFlight(copies, 1);
    const answers = await upload(connection, this.identity, first.message.terms, copies);
    this.#countInFlight(copies, -1);
    if (answers.length > 0) this.#chunkSize.answered(copies[0]!.chunk.data.length);

    if (answers.some((answer) => answer.type === "refusal" && answer.reason !== "out_of_order")) {
      pacer.refused(performance.now());
    }
    for (const [index, { queue, transfer, chunk }] of copies.entries()) {
      const answer = answers[index];
      if (!queue.isBroken && answer?.type === "success") this.#stored(session, queue, transfer, chunk);
      if (!queue.isBroken && answer?.type === "refusal") this.#refused(session, queue, transfer, answer);
      queue.landed(answer?.type === "success");
      this.#dropIfIdle(queue);
    }
    this.run();
  }

  #countInFlight(copies: Copy[], change: 1 | -1): void {
    this.#inFlight.blobs += change * copies.length;
    this.#inFlight.bytes += change * copies[0]!.chunk.data.length;
  }

  #stored(session: Session, queue: Queue, transfer: Transfer, chunk: Chunk): void {
    queue.refusals = 0;
    queue.obstacle = undefined;
    if (isWithdrawal(chunk)) this.#remove(transfer);
    if (transfer.isWithdrawn) return;
    transfer.advance(chunk);
    transfer.events.progressed();
    if (transfer.sent < transfer.total) return;
    this.#remove(transfer);
    transfer.events.stored(session.connection.url);
  }

  #refused({ connection, pacer }: Session, queue: Queue, transfer: Transfer, { reason, retryAfterMs }: Refusal): void {
    const now = performance.now();
    const error = relayError(reason);
    if (retryAfterMs === undefined && !TEMPORARY.includes(error.reason)) {
      return transfer.isWithdrawn ? this.#remove(transfer) : transfer.events.failed(error);
    }
    let pauseMs = retryAfterMs ?? 0;
    if (error.reason === "rate_limited") {
      pacer.emptyUntil(now + pauseMs);
    } else if (NODE_TROUBLE.includes(error.reason)) {
      pauseMs = Math.max(pauseMs, backoff(queue.refusals++, LONGEST_BACKOFF_MS));
    } else {
      const others = [...this.#queues.values()].filter((other) => other !== queue && other.refusals > 0).length;
      const skipped = transfer.message.terms.isShared && transfer.total > NEGLIGIBLE_BYTES ? SKIPPED_BACKOFFS : 0;
      const backoffMs = backoff(skipped + queue.refusals++, LONGEST_BACKOFF_MS);
      pauseMs = Math.max(pauseMs, others * pacer.retryIntervalMs, backoffMs);
      queue.isBehind = true;
    }
    const isNews = error.reason !== queue.obstacle?.error.reason;
    queue.obstacle = { error, connection, retryAt: now + pauseMs };
    if (isNews) transfer.events.waits(error);
    if (isNews && queue.blockedBy) for (const { events } of queue.transfers) events.blocked(error);
  }

  #remove(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to);
    if (queue?.transfers.delete(transfer)) this.#dropIfIdle(queue);
  }

  #dropIfIdle(queue: Queue): void {
    if (queue.transfers.size === 0 && queue.inFlight === 0) this.#queues.delete(queue.to);
    if (this.#queues.size === 0) this.#chunkSize = new ChunkSize();
  }
}

/**
 * A large chunk waits for a member who lags, because a second upload would cost more. A small one waits only behind
 * other small ones for groups, so that the members get back into step. All queues have their messages in the same
 * order, so the oldest chunk never waits for a later one.
 */
function isWorthWaitingFor({ isBehind, head }: Queue, transfer: Transfer): boolean {
  return !isBehind && (transfer.isLarge || Boolean(head?.message.terms.isShared && !head.isLarge));
}
