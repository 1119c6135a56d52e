/** Shrinks chunks on a line that breaks before one of them has passed, until the outbox is empty again. */

import { MAX_CHUNK_BYTES } from "../blob.js";
import type { Limits } from "../relay/protocol.js";

const MIN_CHUNK_BYTES = 32 * 1024;
/** One lost connection says little, and a chunk that is cut anew may be stored twice. */
const FRUITLESS_CONNECTIONS = 2;

export class ChunkSize {
  #bytes = MAX_CHUNK_BYTES;
  #fruitless = 0;

  /** More chunks take more of the sender's share, so only a file that leaves half of it free gets smaller ones. */
  limitsFor(total: number, limits: Limits): Limits {
    if (2 * total > limits.shareBytes) return limits;
    const bytes = Math.max(this.#bytes, Math.ceil((2 * total) / limits.shareBlobs));
    return { ...limits, chunkBytes: Math.min(limits.chunkBytes, bytes) };
  }

  answered(bytes: number): void {
    if (bytes > MIN_CHUNK_BYTES) this.#fruitless = 0;
  }

  disconnected(bytesInFlight: number): void {
    if (bytesInFlight <= MIN_CHUNK_BYTES || ++this.#fruitless < FRUITLESS_CONNECTIONS) return;
    this.#bytes = Math.max(MIN_CHUNK_BYTES, this.#bytes / 4);
  }
}
