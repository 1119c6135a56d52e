/** A message on its way to the relay, and how it is cut into chunks. */

import { type Chunk, MAX_MESSAGE_BYTES } from "../blob.js";
import { WaystationError } from "../errors.js";
import type { Position } from "../numbering.js";
import { type Limits, QUOTA_OVERHEAD } from "../relay/protocol.js";
import { DAY_MS } from "../time.js";

export interface TransferEvents {
  progressed(): void;
  waits(obstacle: WaystationError): void;
  stored(url: string): void;
  failed(error: WaystationError): void;
}

export class Transfer {
  /** A message is `preparing` until it is encrypted and saved. Of a `withdrawn` one, only that notice is sent. */
  phase: "preparing" | "ready" | "withdrawn" = "preparing";
  /** Whether the relay may hold a part of the message, which is of no use without the rest. */
  isPartlySent = false;
  sent = 0;
  total: number;
  #advancedAt = Date.now();

  constructor(
    readonly to: string,
    readonly position: Position,
    public data: Uint8Array,
    readonly events: TransferEvents,
  ) {
    this.total = data.length;
  }

  ready(data: Uint8Array): void {
    this.phase = "ready";
    this.data = data;
    this.total = data.length;
  }

  withdraw(): void {
    this.phase = "withdrawn";
    this.data = new Uint8Array();
  }

  /** Chunks are cut as they are sent, because the next node may have a smaller limit. */
  nextChunk(limits: Limits): Chunk {
    // The recipient does not keep the beginning of a file for ever.
    if (Date.now() - this.#advancedAt > DAY_MS) this.sent = 0;
    const data = this.data.subarray(this.sent, this.sent + limits.chunkBytes);
    this.isPartlySent ||= data.length < this.total;
    return { ...this.position, total: this.total, offset: this.sent, data };
  }

  advance(chunk: Chunk): void {
    this.sent = chunk.offset + chunk.data.length;
    this.#advancedAt = Date.now();
  }
}

/** Returns an error if so many bytes do not even fit into an empty mailbox. */
export function checkSize(bytes: number, limits?: Limits): WaystationError | undefined {
  const exceeds = (limit: string) => new WaystationError("too_large", `${bytes} bytes do not fit into ${limit}`);
  if (bytes > MAX_MESSAGE_BYTES) return exceeds(`the library's limit of ${MAX_MESSAGE_BYTES}`);
  if (!limits) return undefined;
  const { chunkBytes, shareBlobs, shareBytes } = limits;
  const chunks = Math.max(1, Math.ceil(bytes / chunkBytes));
  if (bytes + chunks * QUOTA_OVERHEAD > shareBytes) return exceeds(`a sender's share of ${shareBytes}, with overhead`);
  if (chunks > shareBlobs) return exceeds(`a sender's share of ${shareBlobs} chunks of ${chunkBytes}`);
  return undefined;
}
