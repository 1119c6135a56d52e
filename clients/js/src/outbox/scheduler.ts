/**
 * Decides which blob is sent next. Each recipient has a queue. The queues take turns, and one that has to wait holds up
 * no other. Queues that have the same chunk next share its upload.
 */

import { type Chunk, isWithdrawal, MAX_CHUNK_BYTES } from "../blob.js";
import { type Reason, relayError, type WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { type Connection, NEGLIGIBLE_BYTES } from "../relay/connection.js";
import { isTemporary, type Limits, type Refusal } from "../relay/protocol.js";
import { lacksRoom, Moves, pauseAfterWaste, roomQuery } from "../relay/room.js";
import { backoff, type Timer } from "../time.js";
import { ChunkSize } from "./chunk-size.js";
import { Pacer } from "./pacer.js";
import { type Lane, type Obstacle, Queue } from "./queue.js";
import type { Outgoing, Transfer } from "./transfer.js";
import { checkTransfer, copiesPerFrame, type Copy, upload } from "./upload.js";

/** With one more frame, this stays within the 256 blobs in flight for which the node keeps their order. */
const WINDOW_BLOBS = 128;
/** Nothing overtakes a chunk in flight, so a second one follows only while chunks are answered within this time. */
const QUICK_CHUNK_MS = 2000;
const LONGEST_BACKOFF_MS = 30_000;
/** Repeating a blob of this size costs little more than asking for room. */
const SMALL_BLOB_BYTES = 512;

interface Session {
  connection: Connection;
  limits: Limits;
  pacer: Pacer;
  windowBytes: number;
}

/** A transfer whose next chunk is due. */
interface Turn {
  queue: Queue;
  transfer: Transfer;
  lane: Lane;
}

export class Scheduler {
  readonly #queues = new Map<string, Queue>();
  readonly #inFlight = { blobs: 0, bytes: 0 };
  readonly #moves: Moves;
  #chunkSize = new ChunkSize();
  #session?: Session;
  #timer?: Timer;
  #isRunDue = false;

  /** With `keepsOrder` nothing overtakes, since an application's cipher may depend on the order. */
  constructor(private readonly identity: Identity, nodes: number, private readonly keepsOrder: boolean) {
    this.#moves = new Moves(nodes);
  }

  get limits(): Limits | undefined {
    return this.#session?.limits;
  }

  get blobsInFlight(): number {
    return this.#inFlight.blobs;
  }

  get isBlocked(): boolean {
    return [...this.#queues.values()].some((queue) => queue.blockedBy);
  }

  resume(connection: Connection, limits: Limits): void {
    this.#session = { connection, limits, pacer: new Pacer(limits.messagesPerMinute), windowBytes: MAX_CHUNK_BYTES };
    for (const { transfers } of this.#queues.values()) for (const each of transfers) each.continueAt(connection.store);
    this.run();
  }

  pause(): void {
    this.#chunkSize.disconnected(this.#inFlight.bytes);
    this.#session = undefined;
    clearTimeout(this.#timer);
  }

  /** Puts the transfer at the end of its queue, also if it is queued already. */
  append(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to) ?? new Queue(transfer.to, this.keepsOrder);
    this.#queues.set(transfer.to, queue);
    queue.append(transfer);
  }

  /** Gives a transfer up, and tells the recipient to drop the chunks that it may have. */
  cancel(transfer: Transfer): void {
    if (transfer.isPartlySent) transfer.withdraw();
    else this.#remove(transfer);
    const obstacle = this.#queues.get(transfer.to)?.obstacles.inOrder;
    // The next blob may be smaller than the refused one.
    const mayFit = transfer.isPartlySent || (obstacle?.transfer === transfer && transfer.isLarge);
    if (obstacle && mayFit) obstacle.retryAt = 0;
    this.runSoon();
  }

  waitingFor(to: string): Reason | undefined {
    if (!this.#session) return "disconnected";
    const isPaced = this.#session.pacer.readyAt > performance.now();
    const { inOrder, overtaking } = this.#queues.get(to)?.obstacles ?? {};
    return (overtaking ?? inOrder)?.error.reason ?? (isPaced ? "rate_limited" : undefined);
  }

  blockedBy(to: string): WaystationError | undefined {
    return this.#queues.get(to)?.blockedBy;
  }

  /** Like `blockedBy`, unless the transfer can overtake the file that lacks room. */
  holdsUp(transfer: Transfer): WaystationError | undefined {
    const queue = this.#queues.get(transfer.to);
    return queue?.laneOf(transfer) === "overtaking" && !queue.obstacles.overtaking ? undefined : queue?.blockedBy;
  }

  /** Like `run`, once for all the calls of this moment. */
  runSoon(): void {
    if (!this.#isRunDue) queueMicrotask(() => this.run());
    this.#isRunDue = true;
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
      if (!transfer) continue;
      const lane = queue.laneOf(transfer);
      const obstacle = queue.obstacles[lane];
      if (lane === "inOrder" && waiting.get(transfer.message) === transfer.offset) continue;
      if (obstacle && obstacle.retryAt > now) {
        wakeAt = Math.min(wakeAt, obstacle.retryAt);
      } else if (obstacle?.connection === session.connection && this.#leavesNode(obstacle)) {
        // The client moves only after the pause, so it still receives, and makes room, when all nodes are in trouble.
        return session.connection.end(obstacle.error);
      } else if (obstacle && isWorthAsking(session, transfer, obstacle)) {
        void this.#askForRoom(session, { queue, transfer, lane }, obstacle);
      } else if (!transfer.isLarge || this.#inFlight.bytes < windowFor(session, lane, obstacle)) {
        if (this.#start(session, transfer, lane)) waiting.clear();
        else waiting.set(transfer.message, transfer.offset);
      }
    }
    if (wakeAt < Infinity) this.#timer = setTimeout(() => this.run(), Math.ceil(wakeAt - now));
  }

  #leavesNode({ error: { reason }, mayFit }: Obstacle): boolean {
    return reason === "unavailable" || (reason === "node_full" && !mayFit && this.#moves.take());
  }

  async #askForRoom(session: Session, turn: Turn, obstacle: Obstacle): Promise<void> {
    const { queue, transfer, lane } = turn;
    const bytes = transfer.nextBlobBytes(this.#chunkSize.limitsFor(transfer.total, session.limits));
    obstacle.retryAt = Infinity;
    this.#inFlight.blobs++;
    const answer = await session.connection.ask(roomQuery(queue.to, bytes));
    this.#inFlight.blobs--;
    obstacle.retryAt = 0;
    if (answer?.type === "refusal") session.pacer.refused(performance.now());
    if (answer?.type !== "refusal" || !isTemporary(answer)) {
      obstacle.mayFit = answer !== undefined;
    } else if (queue.obstacles[lane] === obstacle) {
      // A question that is over the rate leaves the mailbox as full as it was.
      const reason = answer.reason === "rate_limited" ? obstacle.error.reason : answer.reason;
      this.#refused(session, turn, { ...answer, reason }, false);
    }
    this.run();
  }

  #next({ limits }: Session, queue: Queue): Transfer | undefined {
    const head = queue.hasRoom(limits) ? queue.head : undefined;
    if (queue.inFlight === 0) head?.rewind();
    return head?.message.isReady ? head : undefined;
  }

  /** Sends the transfer's next chunk to all who have it next, or returns false to wait for one who soon will. */
  #start(session: Session, first: Transfer, lane: Lane): boolean {
    const most = copiesPerFrame(first, session.limits);
    const transfers = [first];
    let isEarly = false;
    for (const other of first.message.transfers) {
      if (transfers.length === most) break;
      if (other === first || other.isDispatched || other.offset > first.offset) continue;
      const queue = this.#queues.get(other.to)!;
      if (this.#next(session, queue) === other && other.offset === first.offset) transfers.push(other);
      else isEarly ||= isWorthWaitingFor(queue, first);
    }
    if (isEarly && lane === "inOrder" && transfers.length < most) return false;
    void this.#transmit(session, first, transfers);
    return true;
  }

  async #transmit(session: Session, first: Transfer, transfers: Transfer[]): Promise<void> {
    const { connection, limits, pacer } = session;
    const error = checkTransfer(first, limits);
    if (error) return transfers.forEach(({ events }) => events.failed(error));
    const sizes = this.#chunkSize.limitsFor(first.total, limits);
    const copies = transfers.map((transfer) => {
      const queue = this.#queues.get(transfer.to)!;
      const chain: Copy["chain"] = queue.inFlight++ > 0 ? "continue" : "start";
      this.#queues.delete(queue.to);
      this.#queues.set(queue.to, queue);
      const lane = queue.laneOf(transfer);
      return { to: queue.to, chunk: transfer.nextChunk(sizes), chain, queue, transfer, lane };
    });

    const [sentAt, bytes] = [performance.now(), copies[0]!.chunk.data.length];
    pacer.sent(sentAt);
    this.#countInFlight(copies, 1);
    const answers = await upload(connection, this.identity, first.message.terms, copies);
    this.#countInFlight(copies, -1);
    if (answers.length > 0) this.#chunkSize.answered(bytes);
    const isLarge = bytes > NEGLIGIBLE_BYTES;
    if (isLarge) session.windowBytes = (performance.now() - sentAt < QUICK_CHUNK_MS ? 2 : 1) * MAX_CHUNK_BYTES;
    const isWasted = isLarge && answers.every(({ type }) => type === "refusal");

    if (answers.some((answer) => answer.type === "refusal" && answer.reason !== "out_of_order")) {
      pacer.refused(performance.now());
    }
    for (const [index, copy] of copies.entries()) {
      const [{ queue }, answer] = [copy, answers[index]];
      if (!queue.isBroken && answer?.type === "success") this.#stored(session, copy, copy.chunk);
      if (!queue.isBroken && answer?.type === "refusal") this.#refused(session, copy, answer, isWasted);
      queue.landed(answer?.type === "success");
      this.#dropIfIdle(queue);
    }
    this.run();
  }

  #countInFlight(copies: Copy[], change: 1 | -1): void {
    this.#inFlight.blobs += change * copies.length;
    this.#inFlight.bytes += change * copies[0]!.chunk.data.length;
  }

  #stored(session: Session, { queue, transfer, lane }: Turn, chunk: Chunk): void {
    delete queue.obstacles[lane];
    if (isWithdrawal(chunk)) this.#remove(transfer);
    if (transfer.isWithdrawn) return;
    transfer.advance(chunk, session.connection.store);
    transfer.events.progressed();
    if (transfer.sent < transfer.total) return;
    this.#remove(transfer);
    transfer.events.stored(session.connection.url);
  }

  #refused({ connection, pacer }: Session, { queue, transfer, lane }: Turn, refusal: Refusal, isWasted: boolean): void {
    const [now, error, last] = [performance.now(), relayError(refusal.reason), queue.obstacles[lane]];
    if (!isTemporary(refusal)) return transfer.isWithdrawn ? this.#remove(transfer) : transfer.events.failed(error);
    if (lane === "overtaking" && !queue.transfers.has(transfer)) return;
    const mayMove = error.reason === "unavailable" || (error.reason === "node_full" && this.#moves.hasUntriedNode);
    // A message that overtakes inherits the backoff, or typing notices for a lost phone would use up the rate.
    let { refusals = 0, wasted = 0 } = last ?? queue.obstacles.inOrder ?? {};
    let pauseMs = refusal.retryAfterMs ?? 0;
    if (error.reason === "rate_limited") {
      pacer.emptyUntil(now + pauseMs);
    } else if (mayMove) {
      pauseMs = Math.max(pauseMs, backoff(refusals++, LONGEST_BACKOFF_MS));
    } else {
      const others = [...this.#queues.values()].filter((other) => other !== queue && other.obstacles.inOrder?.refusals);
      pauseMs = Math.max(pauseMs, others.length * pacer.retryIntervalMs, backoff(refusals++, LONGEST_BACKOFF_MS));
      if (isWasted) pauseMs = Math.max(pauseMs, pauseAfterWaste(wasted++));
      queue.isBehind = true;
    }
    const isBlocking = lacksRoom(error) && !mayMove;
    queue.obstacles[lane] = { error, connection, transfer, isBlocking, refusals, wasted, retryAt: now + pauseMs };
    if (error.reason !== last?.error.reason) transfer.events.waits(error);
    if (!isBlocking || last?.isBlocking) return;
    for (const each of queue.transfers) if (this.holdsUp(each)) each.events.blocked(error);
  }

  #remove(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to);
    if (queue?.remove(transfer)) this.#dropIfIdle(queue);
  }

  #dropIfIdle(queue: Queue): void {
    if (queue.transfers.size === 0 && queue.inFlight === 0) this.#queues.delete(queue.to);
    if (this.#queues.size === 0) this.#chunkSize = new ChunkSize();
  }
}

function isWorthAsking({ limits }: Session, transfer: Transfer, { error, mayFit }: Obstacle): boolean {
  return lacksRoom(error) && !mayFit && transfer.nextBlobBytes(limits) > SMALL_BLOB_BYTES;
}

/** A chunk that will probably be refused waits for an idle line, and one that overtakes has room beside the file's. */
function windowFor({ windowBytes }: Session, lane: Lane, obstacle?: Obstacle): number {
  if (obstacle?.isBlocking && !obstacle.mayFit) return NEGLIGIBLE_BYTES;
  return lane === "overtaking" ? windowBytes + MAX_CHUNK_BYTES : windowBytes;
}

/**
 * A large chunk waits for a member who lags, because a second upload would cost more. A small one waits only behind
 * other small ones for groups, so that the members get back into step. All queues have their messages in the same
 * order, so the oldest chunk never waits for a later one. A message that overtakes waits for nobody.
 */
function isWorthWaitingFor({ isBehind, head }: Queue, transfer: Transfer): boolean {
  return !isBehind && (transfer.isLarge || Boolean(head?.message.terms.isShared && !head.isLarge));
}
