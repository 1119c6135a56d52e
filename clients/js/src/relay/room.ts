/** How a sender waits for room without wasting its line: when it repeats a chunk, and when it tries another node. */

import type { WaystationError } from "../errors.js";
import { backoff } from "../time.js";

const MINUTE_MS = 60_000;
const FIRST_STAY_MS = 15_000;

export function lacksRoom({ reason }: WaystationError): boolean {
  return ["mailbox_full", "sender_share", "subject_quota", "node_full"].includes(reason);
}

export function roomQuery(to: string, bytes: number): { type: string; recipient_id: string; bytes: number } {
  return { type: "RoomQuery", recipient_id: to, bytes };
}

/** Returns the pause after a chunk was uploaded in vain, which is four times as long as after the time before. */
export function pauseAfterWaste(earlier: number): number {
  return backoff(2 * earlier, 5 * MINUTE_MS);
}

/**
 * Rations the moves away from nodes that refuse. Each other node is tried at once. After that the client stays ever
 * longer, but still moves, since another node may have recovered, also behind the same URL.
 */
export class Moves {
  #count = 0;
  #movedAt = -Infinity;

  constructor(private readonly nodes: number, private readonly longestMs = 10 * MINUTE_MS) {}

  get hasUntriedNode(): boolean {
    // A client that has not had to move for this long has met new trouble.
    if (performance.now() - this.#movedAt > 4 * this.longestMs) [this.#count, this.#movedAt] = [0, performance.now()];
    return this.#count < this.nodes - 1;
  }

  /** Returns whether the client is to move now. */
  take(): boolean {
    const stayMs = this.hasUntriedNode ? 0 : FIRST_STAY_MS * 4 ** (this.#count + 1 - this.nodes);
    if (performance.now() - this.#movedAt < Math.min(stayMs, this.longestMs)) return false;
    this.#count++;
    this.#movedAt = performance.now();
    return true;
  }
}
