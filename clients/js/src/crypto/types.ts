/** What the library needs of cryptography. All implementations give the same bytes, and refuse the same keys. */

export const KEY_BYTES = 32;
export const NONCE_BYTES = 24;
export const TAG_BYTES = 16;

/** The library's bytes are never in a `SharedArrayBuffer`, which Web Crypto refuses. */
export type Bytes = Uint8Array<ArrayBuffer>;
export type Verify = (signature: Uint8Array, message: Uint8Array) => Promise<boolean> | boolean;

/** An Ed25519 key pair. A method whose name ends in `Soon` is the faster one, for a caller that can wait. */
export interface KeyPair {
  readonly publicKey: Uint8Array;
  sign(message: Uint8Array): Uint8Array;
  signSoon(message: Uint8Array): Promise<Uint8Array> | Uint8Array;
  /** Returns the key of `crypto_box` with another Ed25519 key, or `undefined` if no seed yields that one. */
  agree(publicKey: Uint8Array): Uint8Array | undefined;
  agreeSoon(publicKey: Uint8Array): Promise<Uint8Array | undefined> | Uint8Array | undefined;
}

export interface Primitives {
  keyPair(seed: Uint8Array): KeyPair;
  /** Returns Ed25519's check of signatures. Under a key that no seed yields, no signature is valid. */
  verifier(publicKey: Uint8Array): Verify;
  /** SHA-256. */
  hash(bytes: Uint8Array): Uint8Array;
  hashSoon(bytes: Uint8Array): Promise<Uint8Array> | Uint8Array;
  /** NaCl's `crypto_secretbox`. Returns `room` zeros for the caller's header, the nonce and the box, in one buffer. */
  box(key: Uint8Array, nonce: Uint8Array, data: Uint8Array, room: number): Bytes;
  /** Returns `undefined` if the box was altered, or made with another key. An exception is the platform's failure. */
  unbox(key: Uint8Array, nonce: Uint8Array, box: Uint8Array): Bytes | undefined;
}
