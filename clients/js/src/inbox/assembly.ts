/** Collects the chunks of one message, which may come in any order, twice, and cut in different ways. */

import { isWithdrawal, type ReceivedChunk } from "../blob.js";
import { messageId } from "../numbering.js";
import { covers, type Ranges, withRange } from "./ranges.js";

export interface Piece {
  /** The relay's id, by which the blob is acknowledged. */
  blobId: string;
  chunk: ReceivedChunk;
  receivedAt: number;
  /** Orders the pieces of one millisecond. */
  arrival: number;
  /** Whether the client has taken the chunk over from the relay; see spool.ts. */
  isSpooled: boolean;
}

export class Assembly {
  /** Duplicates are kept too, because the acknowledgment of one copy would delete all of them. */
  readonly pieces = new Map<string, Piece>();
  /**
   * A message is `left` if its attachment could not be downloaded. It then waits for the next client. It is
   * `undecrypted` once the application's cipher has thrown for it.
   */
  status: "partial" | "complete" | "dropped" | "left" | "undecrypted" = "partial";
  /** Whether `isBlocked` is about to be asked for this partial file. */
  isBeingJudged = false;
  /** Whether its turn came before the relay had delivered all, so that earlier messages may still wait there. */
  mayHaveOvertaken = false;
  lastReceivedAt = 0;
  /** When the store was last searched for chunks that another tab has spooled. */
  searchedAt = 0;
  #covered: Ranges = [];

  constructor(public first: ReceivedChunk) {}

  get key(): string {
    return keyOf(this.first);
  }

  get hasSpooled(): boolean {
    return [...this.pieces.values()].some(({ isSpooled }) => isSpooled);
  }

  /** The id of one of its blobs that the relay still has. */
  get waitingBlob(): string | undefined {
    for (const { blobId, isSpooled } of this.pieces.values()) if (!isSpooled) return blobId;
    return undefined;
  }

  add(piece: Piece): void {
    const { chunk } = piece;
    this.pieces.set(piece.blobId, piece);
    this.lastReceivedAt = Math.max(this.lastReceivedAt, piece.receivedAt);
    if (this.status !== "partial") return;
    this.#covered = withRange(this.#covered, chunk.offset, chunk.offset + chunk.data.length);
    if (isWithdrawal(chunk)) this.status = "dropped";
    else if (covers(this.#covered, 0, this.first.total)) this.status = "complete";
  }

  /** Is called only when all bytes have arrived, so a forged total allocates nothing. */
  join(): Uint8Array<ArrayBuffer> {
    const data = new Uint8Array(this.first.total);
    for (const { chunk } of this.pieces.values()) data.set(chunk.data, chunk.offset);
    return data;
  }
}

/** The key includes the total, so all chunks of an assembly agree on it. */
export function keyOf(chunk: ReceivedChunk): string {
  return `${chunk.from}.${messageId(chunk)}.${chunk.total}`;
}
