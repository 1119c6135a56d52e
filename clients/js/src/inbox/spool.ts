/**
 * Takes the chunks of stalled files over from the relay.
 *
 * Chunks normally stay in the mailbox until their file is handled. But partial files can fill it so that none of them
 * can finish, and a dead sender looks like a slow one. Dropping chunks could lose a file, so they move to the store.
 * Without a persistent store they stay at the relay, and the stall is reported.
 */

import type { ReceivedChunk } from "../blob.js";
import { WaystationError } from "../errors.js";
import { messageId } from "../numbering.js";
import { type Limits, QUOTA_OVERHEAD } from "../relay/protocol.js";
import type { Records } from "../stores/records.js";
import type { Assembly, Piece } from "./assembly.js";

const PREFIX = "spool.";
const MAX_CHUNKS = 5000;
const STALLED_MS = 2000;
/** After this time a file is spooled even if the mailbox has room, or each connection would download it again. */
const ABANDONED_MS = 300_000;

type Header = Omit<ReceivedChunk, "data"> & Pick<Piece, "blobId" | "receivedAt">;

export class Spool {
  constructor(
    private readonly records: Records,
    private readonly maxBytes: number,
    private readonly acknowledge: (blobId: string) => void,
  ) {}

  async restore(): Promise<Piece[]> {
    const saved = await this.records.list<Header>(PREFIX);
    return saved.map(({ header: { blobId, receivedAt, ...chunk }, data }) => {
      return { blobId, receivedAt, chunk: { ...chunk, data }, isSpooled: true };
    });
  }

  /** Spools as few of the partial files as needed, beginning with the one that has stalled longest. */
  async relieve(files: Assembly[], limits: Limits): Promise<void> {
    const pieces = files.flatMap((file) => [...file.pieces.values()]);
    const atRelay = pieces.filter((piece) => !piece.isSpooled);
    const allBytes = quotaBytes(pieces);
    let bytes = quotaBytes(atRelay);
    let blobs = atRelay.length;
    for (const file of files.sort((a, b) => a.lastReceivedAt - b.lastReceivedAt)) {
      const quietMs = Date.now() - file.lastReceivedAt;
      // Senders behind one address have one share together, so the share counts, and not the whole mailbox.
      const isCrowded = blobs >= limits.shareBlobs || bytes + limits.chunkBytes + QUOTA_OVERHEAD > limits.shareBytes;
      const isDue = isCrowded ? quietMs >= STALLED_MS : this.records.isPersistent && quietMs >= ABANDONED_MS;
      if (!isDue) return;
      if (!this.records.isPersistent) throw new WaystationError("files_stalled", `one is from ${file.first.from}`);
      const moving = [...file.pieces.values()].filter((piece) => !piece.isSpooled);
      bytes -= quotaBytes(moving);
      blobs -= moving.length;
      if (allBytes - bytes > this.maxBytes || pieces.length - blobs > MAX_CHUNKS) {
        throw new WaystationError("inbox_full", "too many files are incomplete");
      }
      for (const piece of moving) await this.#save(file, piece);
    }
  }

  delete(piece: Piece): Promise<void> {
    return this.records.delete(keyOf(piece));
  }

  async #save(file: Assembly, piece: Piece): Promise<void> {
    if (file.status !== "partial") return;
    const { data, ...chunk } = piece.chunk;
    const header: Header = { ...chunk, blobId: piece.blobId, receivedAt: piece.receivedAt };
    await this.records.put(keyOf(piece), header, data);
    // The file may have been handled and released during the write.
    if (!file.pieces.has(piece.blobId)) return this.delete(piece);
    piece.isSpooled = true;
    this.acknowledge(piece.blobId);
  }
}

function keyOf({ chunk }: Piece): string {
  return `${PREFIX}${chunk.from}.${messageId(chunk)}-${chunk.offset}-${chunk.data.length}`;
}

function quotaBytes(pieces: Piece[]): number {
  return pieces.reduce((sum, { chunk }) => sum + chunk.data.length + QUOTA_OVERHEAD, 0);
}
