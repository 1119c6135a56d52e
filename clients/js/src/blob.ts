/**
 * The formats of a blob, which FORMATS.md specifies. Each blob is one chunk of a message and is authenticated by
 * itself, so a stranger cannot spoil a file by adding to it.
 *
 * Format 1 has the data in its box. Format 2 has there the key and the hash of a body that recipients can share. They
 * all learn the key, so it is the hash that keeps one of them from replacing the body for the others.
 */

import { bytesToHex, concatBytes, createView, equalBytes, hexToBytes, randomBytes } from "@noble/ciphers/utils.js";
import { KEY_BYTES, NONCE_BYTES, primitives, TAG_BYTES } from "./crypto/index.js";
import { InvalidData } from "./errors.js";
import { BOX_OVERHEAD, type Identity } from "./identity.js";
import type { Position } from "./numbering.js";

const BOX_AT = 33;
/** Offsets in the plaintext, which begins with the ids of sender and recipient. */
const AT = { stream: 64, sequence: 80, total: 88, offset: 92, data: 96 };
/** In format 2 the kind precedes those ids, so that its box is never valid as one of format 1. */
const KIND = { message: 0, receipt: 1, pointer: 2 };
/** Each key encrypts a single body. */
const BODY_NONCE = new Uint8Array(NONCE_BYTES);

export const BLOB_OVERHEAD = BOX_AT + BOX_OVERHEAD + AT.data;
export const PREFIX_BYTES = BLOB_OVERHEAD + 1 + 2 * KEY_BYTES;
/** A chunk is this much larger in format 2. The body has a tag of 16 bytes. */
export const SHARING_OVERHEAD = PREFIX_BYTES + 16 - BLOB_OVERHEAD;
export const MAX_MESSAGE_BYTES = 100_000_000;
/** At this size, the 25 MB that a sender may store by default are 48 chunks: less than the default burst of 60. */
export const MAX_CHUNK_BYTES = 512 * 1024;

export interface Chunk extends Position {
  /** The size of the whole message. */
  total: number;
  offset: number;
  data: Uint8Array;
  /** Marks a list of handled messages, which only format 2 can carry. */
  isReceipt?: boolean;
  /** Marks the pointer to an attachment, which needs format 2 as well. */
  isPointer?: boolean;
}

/** The data of a chunk, encrypted once for all its recipients. */
export interface Body {
  ciphertext: Uint8Array;
  keyAndHash: Uint8Array;
}

/** The error for a blob that may be readable after an upgrade. Its box has opened, which proves the sender. */
export class LaterFormat extends Error {
  constructor(readonly from: string) {
    super("it is not in a format that this version of the library knows");
  }
}

export interface ReceivedChunk extends Chunk {
  from: string;
}

/** An empty chunk of a message that is not empty says that the sender has given the message up. */
export function isWithdrawal(chunk: Chunk): boolean {
  return chunk.data.length === 0 && chunk.total > 0;
}

export function sealChunk(identity: Identity, to: string, chunk: Chunk): Uint8Array<ArrayBuffer> {
  if (kindOf(chunk) === KIND.message) return envelope(1, identity, to, encode(identity, to, chunk));
  const body = sealBody(chunk.data);
  return concatBytes(sealPrefix(identity, to, chunk, body), body.ciphertext);
}

export function sealBody(data: Uint8Array): Body {
  const key = randomBytes(KEY_BYTES);
  const ciphertext = primitives.box(key, BODY_NONCE, data, 0).subarray(NONCE_BYTES);
  return { ciphertext, keyAndHash: concatBytes(key, primitives.hash(ciphertext)) };
}

/** Returns the bytes that precede the body in one recipient's blob. */
export function sealPrefix(identity: Identity, to: string, chunk: Chunk, body: Body): Uint8Array {
  const kind = Uint8Array.of(kindOf(chunk));
  return envelope(2, identity, to, concatBytes(kind, encode(identity, to, { ...chunk, data: body.keyAndHash })));
}

/** Returns the id whose key `openChunk` will need, if the blob is long enough to have a box. */
export function claimedSenderOf(blob: Uint8Array): string | undefined {
  return blob.length >= BOX_AT + BOX_OVERHEAD ? bytesToHex(blob.subarray(1, BOX_AT)) : undefined;
}

/** Throws `InvalidData` or `LaterFormat` unless the blob is a chunk that its sender has sealed for this identity. */
export function openChunk(identity: Identity, blob: Uint8Array): ReceivedChunk {
  const [version = 0] = blob;
  const from = claimedSenderOf(blob);
  if (from && version === 1 && blob.length >= BLOB_OVERHEAD) {
    return decode(identity, from, identity.unbox(from, blob.subarray(BOX_AT)));
  }
  if (from && version > 1) {
    const prefix = tryUnbox(identity, from, blob.subarray(BOX_AT, PREFIX_BYTES));
    if (version === 2 && blob.length >= PREFIX_BYTES + TAG_BYTES && prefix && prefix[0]! <= KIND.pointer) {
      return openShared(identity, from, prefix, blob.subarray(PREFIX_BYTES));
    }
    if (prefix ?? tryUnbox(identity, from, blob.subarray(BOX_AT))) throw new LaterFormat(from);
  }
  throw new InvalidData("it is not in this library's format");
}

function openShared(identity: Identity, from: string, prefix: Uint8Array, body: Uint8Array): ReceivedChunk {
  const isSenders = equalBytes(primitives.hash(body), prefix.subarray(-KEY_BYTES));
  const data = isSenders && primitives.unbox(prefix.subarray(-2 * KEY_BYTES, -KEY_BYTES), BODY_NONCE, body);
  if (!data) throw new InvalidData("its body is not the sender's");
  const chunk = decode(identity, from, prefix.subarray(1), data);
  if (prefix[0] !== KIND.pointer) return prefix[0] === KIND.receipt ? { ...chunk, isReceipt: true } : chunk;
  if (data.length < chunk.total) throw new InvalidData("it is only a part of an attachment's pointer");
  return { ...chunk, isPointer: true };
}

function kindOf({ isReceipt, isPointer }: Chunk): number {
  return isPointer ? KIND.pointer : isReceipt ? KIND.receipt : KIND.message;
}

function tryUnbox(identity: Identity, from: string, box: Uint8Array): Uint8Array | undefined {
  try {
    return identity.unbox(from, box);
  } catch (cause) {
    if (cause instanceof InvalidData) return undefined;
    throw cause;
  }
}

function envelope(version: number, identity: Identity, to: string, plaintext: Uint8Array): Uint8Array<ArrayBuffer> {
  const blob = identity.box(to, plaintext, BOX_AT);
  blob[0] = version;
  blob.set(hexToBytes(identity.id), 1);
  return blob;
}

function encode(identity: Identity, to: string, chunk: Chunk): Uint8Array {
  const plaintext = new Uint8Array(AT.data + chunk.data.length);
  const view = createView(plaintext);
  plaintext.set(hexToBytes(identity.id + to + chunk.stream));
  view.setBigUint64(AT.sequence, BigInt(chunk.sequence));
  view.setUint32(AT.total, chunk.total);
  view.setUint32(AT.offset, chunk.offset);
  plaintext.set(chunk.data, AT.data);
  return plaintext;
}

function decode(identity: Identity, from: string, plaintext: Uint8Array, body?: Uint8Array): ReceivedChunk {
  // Both directions have the same key, so without this check a blob could be reflected to its sender.
  if (bytesToHex(plaintext.subarray(0, AT.stream)) !== from + identity.id) {
    throw new InvalidData("it was sealed with another sender or recipient");
  }
  const view = createView(plaintext);
  const sequence = Number(view.getBigUint64(AT.sequence));
  const total = view.getUint32(AT.total);
  const offset = view.getUint32(AT.offset);
  const data = body ?? plaintext.subarray(AT.data);
  if (!Number.isSafeInteger(sequence) || total > MAX_MESSAGE_BYTES || offset + data.length > total) {
    throw new InvalidData("its sequence, total or offset is out of range");
  }
  return { from, stream: bytesToHex(plaintext.subarray(AT.stream, AT.sequence)), sequence, total, offset, data };
}
