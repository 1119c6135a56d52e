/**
 * Decides which blob is sent next.
 *
 * Requests behind a refused blob would overtake it, so each recipient has a queue with one blob in flight. The queues
 * take turns, and one that has to wait holds up no other.
 */

import { type Chunk, isWithdrawal, MAX_CHUNK_BYTES, sealChunk } from "../blob.js";
import { type Reason, relayError, type WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { messageId } from "../numbering.js";
import type { Connection } from "../relay/connection.js";
import type { Limits, Refusal } from "../relay/protocol.js";
import { backoff, type Timer } from "../time.js";
import { Pacer } from "./pacer.js";
import { checkSize, type Transfer } from "./transfer.js";

const WINDOW_BLOBS = 32;
const WINDOW_BYTES = 2 * MAX_CHUNK_BYTES;
const LONGEST_BACKOFF_MS = 30_000;
const NODE_TROUBLE: Reason[] = ["node_full", "unavailable"];
const TEMPORARY: Reason[] = [...NODE_TROUBLE, "rate_limited", "mailbox_full", "sender_share"];

interface Session {
  connection: Connection;
  limits: Limits;
  pacer: Pacer;
}

class Queue {
  transfers = new Set<Transfer>();
  isInFlight = false;
  refusals = 0;
  obstacle?: { error: WaystationError; session: Session; retryAt: number };
}

export class Scheduler {
  readonly #queues = new Map<string, Queue>();
  readonly #inFlight = { blobs: 0, bytes: 0 };
  #session?: Session;
  #timer?: Timer;

  constructor(private readonly identity: Identity) {}

  get limits(): Limits | undefined {
    return this.#session?.limits;
  }

  get isBlocked(): boolean {
    return [...this.#queues.values()].some(({ refusals }) => refusals > 0);
  }

  resume(connection: Connection, limits: Limits): void {
    this.#session = { connection, limits, pacer: new Pacer(limits.messagesPerMinute) };
    this.run();
  }

  pause(): void {
    this.#session = undefined;
    clearTimeout(this.#timer);
  }

  /** Puts the transfer at the end of its queue, also if it is queued already. */
  append(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to) ?? new Queue();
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
    queueMicrotask(() => this.run());
  }

  waitingFor(to: string): Reason | undefined {
    if (!this.#session) return "disconnected";
    const isPaced = this.#session.pacer.readyAt > performance.now();
    return this.#queues.get(to)?.obstacle?.error.reason ?? (isPaced ? "rate_limited" : undefined);
  }

  /** Sends all that may be sent now, and sets the timer for the rest. */
  run(): void {
    clearTimeout(this.#timer);
    const session = this.#session;
    if (!session) return;
    const now = performance.now();
    let wakeAt = Infinity;
    for (const queue of this.#queues.values()) {
      if (this.#inFlight.blobs >= WINDOW_BLOBS || this.#inFlight.bytes >= WINDOW_BYTES) return;
      if (session.pacer.readyAt > now) {
        wakeAt = session.pacer.readyAt;
        break;
      }
      const [transfer] = queue.transfers;
      const { obstacle } = queue;
      if (queue.isInFlight || !transfer || transfer.phase === "preparing") continue;
      if (obstacle && obstacle.retryAt > now) {
        wakeAt = Math.min(wakeAt, obstacle.retryAt);
      } else if (obstacle?.session === session && NODE_TROUBLE.includes(obstacle.error.reason)) {
        // The client moves only after the pause, so it still receives, and makes room, when all nodes are full.
        return session.connection.end(obstacle.error);
      } else {
        void this.#transmit(session, queue, transfer);
      }
    }
    if (wakeAt < Infinity) this.#timer = setTimeout(() => this.run(), Math.ceil(wakeAt - now));
  }

  async #transmit(session: Session, queue: Queue, transfer: Transfer): Promise<void> {
    const tooLarge = transfer.phase === "ready" && checkSize(transfer.total - transfer.sent, session.limits);
    if (tooLarge) return transfer.events.failed(tooLarge);
    const { to } = transfer;
    const chunk = transfer.nextChunk(session.limits);
    // A repeated chunk has the same id, so the relay stores it once.
    const id = `${messageId(chunk)}-${chunk.offset}-${chunk.data.length}`;

    session.pacer.sent(performance.now());
    this.#countInFlight(queue, chunk, 1);
    const answer = await session.connection.put(id, to, sealChunk(this.identity, to, chunk));
    this.#countInFlight(queue, chunk, -1);

    if (answer?.type === "success") this.#stored(session, queue, transfer, chunk);
    if (answer?.type === "refusal") this.#refused(session, queue, transfer, answer);
    // A map iterates in the order of insertion, so this gives the other queues their turn first.
    this.#queues.delete(to);
    if (queue.transfers.size > 0) this.#queues.set(to, queue);
    this.run();
  }

  #countInFlight(queue: Queue, chunk: Chunk, change: 1 | -1): void {
    queue.isInFlight = change > 0;
    this.#inFlight.blobs += change;
    this.#inFlight.bytes += change * chunk.data.length;
  }

  #stored(session: Session, queue: Queue, transfer: Transfer, chunk: Chunk): void {
    queue.refusals = 0;
    queue.obstacle = undefined;
    if (isWithdrawal(chunk)) return this.#remove(transfer);
    transfer.advance(chunk);
    transfer.events.progressed();
    if (transfer.sent < transfer.total) return;
    this.#remove(transfer);
    transfer.events.stored(session.connection.url);
  }

  #refused(session: Session, queue: Queue, transfer: Transfer, { reason, retryAfterMs }: Refusal): void {
    const now = performance.now();
    const error = relayError(reason);
    session.pacer.refused(now);
    if (retryAfterMs === undefined && !TEMPORARY.includes(error.reason)) {
      return transfer.phase === "withdrawn" ? this.#remove(transfer) : transfer.events.failed(error);
    }
    let pauseMs = retryAfterMs ?? 0;
    if (error.reason === "rate_limited") {
      session.pacer.emptyUntil(now + pauseMs);
    } else {
      const others = [...this.#queues.values()].filter((other) => other !== queue && other.refusals > 0).length;
      const fairMs = NODE_TROUBLE.includes(error.reason) ? 0 : others * session.pacer.retryIntervalMs;
      pauseMs = Math.max(pauseMs, fairMs, backoff(queue.refusals++, LONGEST_BACKOFF_MS));
    }
    if (error.reason !== queue.obstacle?.error.reason) transfer.events.waits(error);
    queue.obstacle = { error, session, retryAt: now + pauseMs };
  }

  #remove(transfer: Transfer): void {
    const queue = this.#queues.get(transfer.to);
    queue?.transfers.delete(transfer);
    if (queue?.transfers.size === 0 && !queue.isInFlight) this.#queues.delete(transfer.to);
  }
}
