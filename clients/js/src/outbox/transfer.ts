/** A message on its way to the mailbox of one recipient, and how it is cut into chunks. */

import { invalid } from "../arguments.js";
import { BLOB_OVERHEAD, type Chunk, MAX_MESSAGE_BYTES, SHARING_OVERHEAD } from "../blob.js";
import { WaystationError } from "../errors.js";
import { Lru } from "../lru.js";
import type { Position } from "../numbering.js";
import { NEGLIGIBLE_BYTES } from "../relay/connection.js";
import { type Limits, QUOTA_OVERHEAD } from "../relay/protocol.js";
import { DAY_MS, secondsUntil } from "../time.js";

/** A balancer may lead to each of a cluster's stores in turn. */
const MAX_STORES = 256;

/** How a message is to be sent. Times are milliseconds since 1970, so that they outlive a restart. */
export interface Terms {
  deadline?: number;
  expiresAt?: number;
  isQuiet?: boolean;
  isReceipt?: boolean;
  isPointer?: boolean;
  /** Whether several recipients may get it with one upload. */
  isShared?: boolean;
}

/** The part of a message that all its transfers have in common. */
export interface Outgoing {
  readonly terms: Terms;
  /** The transfers that are still pending. */
  readonly transfers: Set<Transfer>;
  data: Uint8Array;
  /** Whether it is encrypted and saved, and the keys for its recipients are known. */
  isReady: boolean;
}

export interface TransferEvents {
  progressed(): void;
  /** The relay has refused this transfer for now. */
  waits(obstacle: WaystationError): void;
  /** The mailbox has no room for this transfer, or for one before it. */
  blocked(obstacle: WaystationError): void;
  stored(url: string): void;
  failed(error: WaystationError): void;
}

export class Transfer {
  /** Whether the relay may hold a part of the message, which is of no use without the rest. */
  isPartlySent = false;
  /** Whether the last chunk is in flight. */
  isDispatched = false;
  /** The bytes that are in the store of the current connection. */
  sent = 0;
  /** The start of the first chunk that is not in flight. */
  offset = 0;
  #withdrawnBytes?: number;
  #advancedAt = Date.now();
  /** The bytes that each store has confirmed of an unfinished message. */
  #sentTo?: Lru<number>;

  constructor(
    readonly to: string,
    readonly position: Position,
    public message: Outgoing,
    readonly events: TransferEvents,
  ) {}

  get total(): number {
    return this.#withdrawnBytes ?? this.message.data.length;
  }

  get isWithdrawn(): boolean {
    return this.#withdrawnBytes !== undefined;
  }

  /** Whether the next chunk takes noticeable time on a slow link. */
  get isLarge(): boolean {
    return this.message.data.length - this.offset > NEGLIGIBLE_BYTES;
  }

  /** From now on, only the notice that the message is given up remains to be sent. */
  withdraw(): void {
    this.#withdrawnBytes = this.total;
    this.message = { terms: { isQuiet: true }, transfers: new Set([this]), data: new Uint8Array(), isReady: true };
    this.rewind();
  }

  /** Chunks are cut as they are sent, because the next node may have a smaller limit. */
  nextChunk(limits: Limits): Chunk {
    const { offset, total, message: { terms } } = this;
    const data = this.message.data.subarray(offset, terms.isPointer ? total : offset + chunkBytesOf(terms, limits));
    this.offset += data.length;
    this.isDispatched = this.offset >= this.message.data.length;
    this.isPartlySent ||= data.length < total;
    return { ...this.position, total, offset, data, isReceipt: terms.isReceipt, isPointer: terms.isPointer };
  }

  /** The size of the blob in which the next chunk travels, in the larger format if it may be shared. */
  nextBlobBytes(limits: Limits): number {
    const { data, terms } = this.message;
    const overhead = BLOB_OVERHEAD + (terms.isShared || terms.isReceipt || terms.isPointer ? SHARING_OVERHEAD : 0);
    return Math.min(data.length - this.offset, chunkBytesOf(terms, limits)) + overhead;
  }

  advance(chunk: Chunk, store: string): void {
    this.sent = chunk.offset + chunk.data.length;
    this.#advancedAt = Date.now();
    if (this.sent < this.total) (this.#sentTo ??= new Lru(MAX_STORES)).set(store, this.sent);
  }

  /**
   * Goes on after the chunks that this store has. Those in other stores do not count, since they may have died with
   * their node. They are remembered, though, or a line that breaks often and leads to another node each time would
   * never get a file through.
   */
  continueAt(store: string): void {
    this.sent = this.#sentTo?.get(store) ?? 0;
    this.rewind();
  }

  /** Goes back to the first chunk that is not stored. */
  rewind(): void {
    // The recipient does not keep the beginning of a file for ever.
    if (Date.now() - this.#advancedAt > DAY_MS) [this.sent, this.#sentTo] = [0, undefined];
    this.offset = this.sent;
    this.isDispatched = false;
  }
}

/** A chunk for format 2 leaves at least a quarter of its frame to the recipients. */
export function chunkBytesOf({ isShared, isReceipt, isPointer }: Terms, { chunkBytes, blobBytes }: Limits): number {
  return isShared || isReceipt || isPointer ? Math.min(chunkBytes, Math.ceil(0.75 * blobBytes)) : chunkBytes;
}

/** Returns an error if the relay, which keeps a blob for `maxSecs`, would delete it before `expiresAt`. */
export function checkLifetime(expiresAt: number | undefined, maxSecs: number): WaystationError | undefined {
  if ((secondsUntil(expiresAt) ?? 0) <= maxSecs) return undefined;
  return invalid(`lifetimeMs exceeds the relay's limit of ${maxSecs} seconds`);
}

/** Returns an error if so many bytes do not even fit into an empty mailbox. */
export function checkSize(bytes: number, terms: Terms, limits?: Limits): WaystationError | undefined {
  const exceeds = (limit: string) => new WaystationError("too_large", `${bytes} bytes do not fit into ${limit}`);
  if (bytes > MAX_MESSAGE_BYTES) return exceeds(`the library's limit of ${MAX_MESSAGE_BYTES}`);
  if (!limits) return undefined;
  const { shareBlobs, shareBytes } = limits;
  const chunkBytes = chunkBytesOf(terms, limits);
  const chunks = Math.max(1, Math.ceil(bytes / chunkBytes));
  if (terms.isPointer && chunks > 1) return exceeds(`the ${chunkBytes} of an attachment's pointer`);
  const overhead = QUOTA_OVERHEAD + (terms.isShared ? SHARING_OVERHEAD : 0);
  if (bytes + chunks * overhead > shareBytes) return exceeds(`a sender's share of ${shareBytes}, with overhead`);
  if (chunks > shareBlobs) return exceeds(`a sender's share of ${shareBlobs} chunks of ${chunkBytes}`);
  return undefined;
}
