/**
 * The format of a blob, which the README specifies. Each blob is one chunk of a message and is authenticated by itself,
 * so a stranger cannot spoil a file by adding to it.
 */

import { bytesToHex, concatBytes, createView, hexToBytes } from "@noble/ciphers/utils.js";
import { BOX_OVERHEAD, type Identity } from "./identity.js";
import type { Position } from "./numbering.js";

const VERSION = 1;
const BOX_AT = 33;
/** Offsets in the plaintext, which begins with the ids of sender and recipient. */
const AT = { stream: 64, sequence: 80, total: 88, offset: 92, data: 96 };

export const BLOB_OVERHEAD = BOX_AT + BOX_OVERHEAD + AT.data;
export const MAX_MESSAGE_BYTES = 100_000_000;
/** At this size, the 25 MB that a sender may store by default are 48 chunks: less than the default burst of 60. */
export const MAX_CHUNK_BYTES = 512 * 1024;

export interface Chunk extends Position {
  /** The size of the whole message. */
  total: number;
  offset: number;
  data: Uint8Array;
}

export interface ReceivedChunk extends Chunk {
  from: string;
}

/** An empty chunk of a message that is not empty says that the sender has given the message up. */
export function isWithdrawal(chunk: Chunk): boolean {
  return chunk.data.length === 0 && chunk.total > 0;
}

export function sealChunk(identity: Identity, to: string, chunk: Chunk): Uint8Array<ArrayBuffer> {
  const plaintext = new Uint8Array(AT.data + chunk.data.length);
  const view = createView(plaintext);
  plaintext.set(hexToBytes(identity.id + to + chunk.stream));
  view.setBigUint64(AT.sequence, BigInt(chunk.sequence));
  view.setUint32(AT.total, chunk.total);
  view.setUint32(AT.offset, chunk.offset);
  plaintext.set(chunk.data, AT.data);
  return concatBytes(Uint8Array.of(VERSION), hexToBytes(identity.id), identity.box(to, plaintext));
}

/** Throws unless the blob is a valid chunk that its sender has sealed for this identity. */
export function openChunk(identity: Identity, blob: Uint8Array): ReceivedChunk {
  if (blob[0] !== VERSION || blob.length < BLOB_OVERHEAD) throw new Error("it is not in this library's format");
  const from = bytesToHex(blob.subarray(1, BOX_AT));
  const plaintext = identity.unbox(from, blob.subarray(BOX_AT));
  // Both directions have the same key, so without this check a blob could be reflected to its sender.
  if (bytesToHex(plaintext.subarray(0, AT.stream)) !== from + identity.id) {
    throw new Error("it was sealed with another sender or recipient");
  }
  const view = createView(plaintext);
  const sequence = Number(view.getBigUint64(AT.sequence));
  const total = view.getUint32(AT.total);
  const offset = view.getUint32(AT.offset);
  const data = plaintext.subarray(AT.data);
  if (!Number.isSafeInteger(sequence) || total > MAX_MESSAGE_BYTES || offset + data.length > total) {
    throw new Error("its sequence, total or offset is out of range");
  }
  return { from, stream: bytesToHex(plaintext.subarray(AT.stream, AT.sequence)), sequence, total, offset, data };
}
