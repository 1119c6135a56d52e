/**
 * The transfers to one recipient, and their window. The blobs in flight form a chain, of which the node stores none
 * after one that it has refused. The queue then waits for all their answers, and goes back to that one (go-back-N).
 */

import type { WaystationError } from "../errors.js";
import type { Connection } from "../relay/connection.js";
import type { Limits, Offer } from "../relay/protocol.js";
import type { Transfer } from "./transfer.js";

const MIN_FIRST_WINDOW = 4;

export class Queue {
  readonly transfers = new Set<Transfer>();
  inFlight = 0;
  /** Whether a blob of the current chain was not stored. */
  isBroken = false;
  /** Whether the mailbox has been full since the queue was last empty. No group waits for such a member. */
  isBehind = false;
  refusals = 0;
  obstacle?: { error: WaystationError; connection: Connection; retryAt: number };
  #window?: number;

  constructor(readonly to: string) {}

  /** The first transfer with a chunk that is not in flight. */
  get head(): Transfer | undefined {
    for (const transfer of this.transfers) if (!transfer.isDispatched) return transfer;
    return undefined;
  }

  /** The last refusal, if it was for a lack of room in the mailbox. */
  get blockedBy(): WaystationError | undefined {
    const error = this.obstacle?.error;
    return error?.reason === "mailbox_full" || error?.reason === "sender_share" ? error : undefined;
  }

  hasRoom(offer: Offer, limits: Limits): boolean {
    // A full mailbox wastes a whole window, so the first one costs about two seconds of the rate.
    this.#window ??= Math.max(MIN_FIRST_WINDOW, limits.messagesPerMinute / 30);
    return !this.isBroken && this.inFlight < (offer.hasChains ? this.#window : 1);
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
