/**
 * The chunks of an attachment, and the pointer that tells a recipient of it. FORMATS.md specifies both.
 *
 * Every recipient knows the key, so it is the signature that keeps one of them from changing the file for the others.
 */

import { bytesToHex, concatBytes, createView, hexToBytes, randomBytes } from "@noble/ciphers/utils.js";
import { KEY_BYTES, type KeyPair, NONCE_BYTES, primitives, type Verify } from "../crypto/index.js";
import { InvalidData, WaystationError } from "../errors.js";

export const CHUNK_BYTES = { least: 1024, usual: 262_144, most: 1_048_576 };
export const CHUNK_OVERHEAD = 104;
export const MAX_CHUNKS = 2 ** 24;
export const ID_BYTES = 32;
const MAX_BYTES = { name: 1024, type: 255, data: 8192 };
const POINTER_AT = { size: 64, chunkBytes: 72, name: 76 };
const CHUNK_AT = { nonce: 64, box: 88 };

/** The part of a pointer that the application chooses. */
export interface Description {
  name: string;
  type: string;
  data: Uint8Array<ArrayBuffer>;
}

export interface Pointer extends Description {
  id: string;
  key: string;
  size: number;
  chunkBytes: number;
}

/** The keys of one file, in hex. The id is the public half of `seed`. */
export interface Keys {
  id: string;
  key: string;
  seed: string;
}

/** Preparing a key takes longer than using it, so that is done once for each file. */
const signers = new WeakMap<Keys, KeyPair>();
const verifiers = new WeakMap<Pointer, Verify>();

export function newKeys(): Keys {
  const [seed, key] = [randomBytes(KEY_BYTES), randomBytes(KEY_BYTES)];
  return { id: bytesToHex(primitives.keyPair(seed).publicKey), key: bytesToHex(key), seed: bytesToHex(seed) };
}

export function countChunks({ size, chunkBytes }: Pointer): number {
  return Math.max(1, Math.ceil(size / chunkBytes));
}

export function chunkLength({ size, chunkBytes }: Pointer, index: number): number {
  return Math.min(chunkBytes, size - index * chunkBytes);
}

/** Returns the length of a pointer with this description. Throws `too_large` if a field exceeds its limit. */
export function pointerLength(description: Description): number {
  return POINTER_AT.name + encodeDescription(description).length;
}

export function encodePointer(pointer: Pointer): Uint8Array {
  const head = new Uint8Array(POINTER_AT.name);
  head.set(hexToBytes(pointer.id + pointer.key));
  createView(head).setBigUint64(POINTER_AT.size, BigInt(pointer.size));
  createView(head).setUint32(POINTER_AT.chunkBytes, pointer.chunkBytes);
  return concatBytes(head, encodeDescription(pointer));
}

/** Throws `InvalidData` if the bytes are not a pointer. */
export function parsePointer(bytes: Uint8Array): Pointer {
  let at = 0;
  const take = (length: number): Uint8Array => {
    if (at + length > bytes.length) throw new InvalidData("the attachment's pointer is cut short");
    return bytes.subarray(at, (at += length));
  };
  const field = (name: keyof Description, length: number): Uint8Array => {
    const taken = take(length);
    if (length > MAX_BYTES[name]) throw new InvalidData(`its ${name} may have at most ${MAX_BYTES[name]} bytes`);
    return taken;
  };
  const text = (name: "name" | "type"): string => {
    return new TextDecoder("utf-8", { ignoreBOM: true }).decode(field(name, createView(take(2)).getUint16(0)));
  };
  const pointer = {
    id: bytesToHex(take(ID_BYTES)),
    key: bytesToHex(take(32)),
    size: Number(createView(take(8)).getBigUint64(0)),
    chunkBytes: createView(take(4)).getUint32(0),
    name: text("name"),
    type: text("type"),
    data: new Uint8Array(field("data", bytes.length - at)),
  };
  const { chunkBytes } = pointer;
  if (chunkBytes < CHUNK_BYTES.least || chunkBytes > CHUNK_BYTES.most || countChunks(pointer) > MAX_CHUNKS) {
    throw new InvalidData("the size of the attachment or of its chunks is out of range");
  }
  return pointer;
}

/** The id stays outside the application's cipher, so that a file can be released without decrypting its pointer. */
export function attachmentIdOf(pointer: Uint8Array): string {
  return bytesToHex(pointer.subarray(0, ID_BYTES));
}

export async function sealFileChunk(keys: Keys, index: number, data: Uint8Array): Promise<Uint8Array> {
  const signer = signers.get(keys) ?? primitives.keyPair(hexToBytes(keys.seed));
  signers.set(keys, signer);
  const chunk = primitives.box(hexToBytes(keys.key), randomBytes(NONCE_BYTES), data, CHUNK_AT.nonce);
  chunk.set(await signer.signSoon(await statement(index, chunk.subarray(CHUNK_AT.nonce))));
  return chunk;
}

/** Rejects with `damaged` unless the owner has sealed the chunk for this place in the file. */
export async function openFileChunk(file: Pointer, index: number, chunk: Uint8Array): Promise<Uint8Array<ArrayBuffer>> {
  const verify = verifiers.get(file) ?? primitives.verifier(hexToBytes(file.id));
  verifiers.set(file, verify);
  const damaged = (fault: string) => new WaystationError("damaged", `a chunk has the wrong ${fault}`);
  if (chunk.length !== chunkLength(file, index) + CHUNK_OVERHEAD) throw damaged("length");
  const signed = await statement(index, chunk.subarray(CHUNK_AT.nonce));
  if (!(await verify(chunk.subarray(0, CHUNK_AT.nonce), signed))) throw damaged("signature");
  const nonce = chunk.subarray(CHUNK_AT.nonce, CHUNK_AT.box);
  const data = primitives.unbox(hexToBytes(file.key), nonce, chunk.subarray(CHUNK_AT.box));
  if (!data) throw damaged("key");
  return data;
}

async function statement(index: number, body: Uint8Array): Promise<Uint8Array> {
  const place = new Uint8Array(4);
  createView(place).setUint32(0, index);
  return concatBytes(new TextEncoder().encode("waystation attachment"), place, await primitives.hashSoon(body));
}

function encodeDescription(description: Description): Uint8Array {
  const texts = (["name", "type"] as const).flatMap((field) => {
    const bytes = limited(field, new TextEncoder().encode(description[field]));
    return [Uint8Array.of(bytes.length >> 8, bytes.length), bytes];
  });
  return concatBytes(...texts, limited("data", description.data));
}

function limited(field: keyof Description, bytes: Uint8Array): Uint8Array {
  if (bytes.length <= MAX_BYTES[field]) return bytes;
  throw new WaystationError("too_large", `an attachment's ${field} may have at most ${MAX_BYTES[field]} bytes`);
}
