/**
 * The transfers to one recipient, and their window. The blobs in flight form a chain, of which the node stores none
 * after one that it has refused. The queue then waits for all their answers, and goes back to that one (go-back-N).
 */

import type { WaystationError } from "../errors.js";
import { type Connection, NEGLIGIBLE_BYTES } from "../relay/connection.js";
import type { Limits } from "../relay/protocol.js";
import type { Transfer } from "./transfer.js";

const MIN_FIRST_WINDOW = 4;

export interface Obstacle {
  error: WaystationError;
  connection: Connection;
  transfer: Transfer;
  retryAt: number;
  /** Whether only a recipient can remove it, by making room. */
  isBlocking: boolean;
  /** Whether the node has said since that the chunk would fit. */
  mayFit?: boolean;
  /** The refusals in a row, and those of them for which a large chunk was uploaded. */
  refusals: number;
  wasted: number;
}

/** A short-lived message may fit where the file that it overtakes does not, so each has its own obstacle. */
export type Lane = "inOrder" | "overtaking";

export class Queue {
  readonly transfers = new Set<Transfer>();
  inFlight = 0;
  /** Whether a blob of the current chain was not stored. */
  isBroken = false;
  /** Whether the mailbox has been full since the queue was last empty. No group waits for such a member. */
  isBehind = false;
  readonly obstacles: Partial<Record<Lane, Obstacle>> = {};
  readonly #expiring = new Set<Transfer>();
  #window?: number;

  constructor(readonly to: string, private readonly keepsOrder: boolean) {}

  /** The transfer whose chunk is to be sent next. */
  get head(): Transfer | undefined {
    const first = this.#first;
    if (!first || first.message.data.length <= NEGLIGIBLE_BYTES) return first;
    for (const transfer of this.#expiring) {
      if (!transfer.isDispatched && transfer.message.isReady && overtakes(transfer, first)) return transfer;
    }
    return first;
  }

  /** The last refusal, if it was for a lack of room. */
  get blockedBy(): WaystationError | undefined {
    return Object.values(this.obstacles).find(({ isBlocking }) => isBlocking)?.error;
  }

  get #first(): Transfer | undefined {
    for (const transfer of this.transfers) if (!transfer.isDispatched) return transfer;
    return undefined;
  }

  /** Puts the transfer at the end, also if it is queued already. */
  append(transfer: Transfer): void {
    this.remove(transfer);
    this.transfers.add(transfer);
    if (transfer.message.terms.expiresAt && !this.keepsOrder) this.#expiring.add(transfer);
  }

  remove(transfer: Transfer): boolean {
    this.#expiring.delete(transfer);
    if (this.obstacles.overtaking?.transfer === transfer) delete this.obstacles.overtaking;
    return this.transfers.delete(transfer);
  }

  laneOf(transfer: Transfer): Lane {
    const first = this.#expiring.has(transfer) && this.#first;
    return first && overtakes(transfer, first) ? "overtaking" : "inOrder";
  }

  hasRoom(limits: Limits): boolean {
    // A full mailbox wastes a whole window, so the first one costs about two seconds of the rate.
    this.#window ??= Math.max(MIN_FIRST_WINDOW, limits.messagesPerMinute / 30);
    return !this.isBroken && this.inFlight < this.#window;
  }

  /** Counts the end of a blob's flight. The window doubles with each round trip, and closes with a failure. */
  landed(isStored: boolean): void {
    this.inFlight--;
    this.isBroken ||= !isStored;
    this.#window = this.isBroken ? 1 : (this.#window ?? 0) + 1;
    if (!this.isBroken || this.inFlight > 0) return;
    this.isBroken = false;
    for (const transfer of this.transfers) transfer.rewind();
  }
}

/** Only a file that can wait longer is overtaken, so messages with equal lifetimes keep their order. */
function overtakes({ message }: Transfer, { message: file }: Transfer): boolean {
  const [end = Infinity, fileEnd = Infinity] = [message.terms.expiresAt, file.terms.expiresAt];
  return file.data.length > Math.max(NEGLIGIBLE_BYTES, message.data.length) && end < fileEnd;
}
