/**
 * Takes blobs over from the relay before their message is handled, by moving them into a persistent store.
 *
 * The chunks of a file move as they arrive, so that a download survives its client, and partial files cannot fill the
 * mailbox. Whole messages move while their handler may be waiting for room in another mailbox, whose owner may in turn
 * be waiting for room in this one.
 */

import type { ReceivedChunk } from "../blob.js";
import { WaystationError } from "../errors.js";
import { messageId } from "../numbering.js";
import { type Limits, QUOTA_OVERHEAD } from "../relay/protocol.js";
import type { Records } from "../stores/records.js";
import type { Acknowledgments } from "./acknowledgments.js";
import type { Assembly, Piece } from "./assembly.js";

const PREFIX = "spool.";
const MAX_CHUNKS = 5000;

type Header = Omit<ReceivedChunk, "data"> & Pick<Piece, "blobId" | "receivedAt" | "arrival">;

export class Spool {
  readonly #keys = new Set<string>();
  #bytes = 0;
  #last: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly records: Records,
    private readonly maxBytes: number,
    private readonly acks: Acknowledgments,
  ) {}

  /** Returns the pieces of all messages, or of one, in the order of their arrival. */
  async restore(of?: ReceivedChunk): Promise<Piece[]> {
    const saved = await this.records.list<Header>(of ? prefixOf(of) : PREFIX);
    const pieces = saved.map(({ header: { blobId, receivedAt, arrival = 0, ...chunk }, data }) => {
      return { blobId, receivedAt, arrival, chunk: { ...chunk, data }, isSpooled: true };
    });
    for (const piece of pieces) this.#count(piece);
    return pieces.sort((a, b) => a.receivedAt - b.receivedAt || a.arrival - b.arrival);
  }

  /** Whether another client has spooled something that this one has not read. */
  async hasNews(): Promise<boolean> {
    return this.records.isShared && (await this.records.keys(PREFIX)).some((key) => !this.#keys.has(key));
  }

  /** Saves and acknowledges the pieces of a message, one write at a time. It skips a file that has become whole. */
  save(message: Assembly, pieces: Iterable<Piece> = message.pieces.values()): Promise<void> {
    // A pointer stays at the relay until it is handled, since its download may be left to a later client.
    if (message.first.isPointer) return Promise.resolve();
    const { status } = message;
    const saving = this.#last.then(async () => {
      for (const piece of pieces) {
        if (!piece.isSpooled && message.status === status) await this.#write(message, piece);
      }
    });
    this.#last = Promise.allSettled([saving]);
    return saving;
  }

  async settled(): Promise<void> {
    await this.#last;
  }

  delete(piece: Piece): Promise<void> {
    if (this.#keys.delete(keyOf(piece))) this.#bytes -= quotaBytes([piece]);
    return this.records.delete(keyOf(piece));
  }

  async #write(message: Assembly, piece: Piece): Promise<void> {
    if (this.#bytes + quotaBytes([piece]) > this.maxBytes || this.#keys.size >= MAX_CHUNKS) {
      throw new WaystationError("inbox_full", "too many messages are incomplete or not handled");
    }
    const { data, ...chunk } = piece.chunk;
    const header: Header = { ...chunk, blobId: piece.blobId, receivedAt: piece.receivedAt, arrival: piece.arrival };
    await this.records.put(keyOf(piece), header, data);
    // The message may have been handled and released during the write.
    if (!message.pieces.has(piece.blobId)) return this.delete(piece);
    this.#count(piece);
    piece.isSpooled = true;
    this.acks.send(piece.blobId, data.length);
  }

  #count(piece: Piece): void {
    if (!this.#keys.has(keyOf(piece))) this.#bytes += quotaBytes([piece]);
    this.#keys.add(keyOf(piece));
  }
}

/** Senders behind one address have one share together, so the share counts, and not the whole mailbox. */
export function fillsShare(messages: Assembly[], limits: Limits): boolean {
  const pieces = messages.flatMap((message) => [...message.pieces.values()]);
  const bytesWithNext = quotaBytes(pieces) + limits.chunkBytes + QUOTA_OVERHEAD;
  return pieces.length >= limits.shareBlobs || bytesWithNext > limits.shareBytes;
}

function prefixOf(chunk: ReceivedChunk): string {
  return `${PREFIX}${chunk.from}.${messageId(chunk)}-`;
}

function keyOf({ chunk }: Piece): string {
  return `${prefixOf(chunk)}${chunk.offset}-${chunk.data.length}`;
}

function quotaBytes(pieces: Piece[]): number {
  return pieces.reduce((sum, { chunk }) => sum + chunk.data.length + QUOTA_OVERHEAD, 0);
}
