/**
 * The primitives that Web Crypto has, and computes many times faster than JavaScript. React Native and pages without
 * TLS lack it, and older browsers lack its curves, so each one falls back to noble.
 */

import { concatBytes, hexToBytes } from "@noble/ciphers/utils.js";
import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { timeSlice } from "./slices.js";

/** Web Crypto takes a private key only in a wrapper. These are the bytes before the key (RFC 8410, section 7). */
const PKCS8 = { X25519: "302e020100300506032b656e04220420", Ed25519: "302e020100300506032b657004220420" };

type Curve = keyof typeof PKCS8;
/** The library's bytes are never in a `SharedArrayBuffer`, which Web Crypto refuses. */
type Bytes = Uint8Array<ArrayBuffer>;

export type Exchange = (publicKey: Uint8Array) => Promise<Uint8Array>;
export type Sign = (message: Uint8Array) => Promise<Uint8Array>;
export type Verify = (signature: Uint8Array, message: Uint8Array) => Promise<boolean>;

export async function hash(bytes: Uint8Array): Promise<Uint8Array> {
  const { subtle } = globalThis.crypto;
  return subtle ? new Uint8Array(await subtle.digest("SHA-256", bytes as Bytes)) : sha256(bytes);
}

/** Returns X25519 with this secret. */
export function exchanger(secret: Uint8Array): Exchange {
  const withKey = using(() => importPrivate("X25519", secret, "deriveBits"));
  return async (publicKey) => {
    const point = await withKey(async (key) => {
      return crypto.subtle.deriveBits({ name: "X25519", public: await importPublic("X25519", publicKey) }, key, 256);
    });
    return point ? new Uint8Array(point) : timeSlice().then(() => x25519.getSharedSecret(secret, publicKey));
  };
}

/** Returns Ed25519's signing with this seed. */
export function signer(seed: Uint8Array): Sign {
  const withKey = using(() => importPrivate("Ed25519", seed, "sign"));
  return async (message) => {
    const signature = await withKey((key) => crypto.subtle.sign("Ed25519", key, message as Bytes));
    return signature ? new Uint8Array(signature) : ed25519.sign(message, seed);
  };
}

/** Returns Ed25519's check of signatures. Platforms differ on weak keys, so under those no signature is valid. */
export function verifier(publicKey: Uint8Array): Verify {
  if (!isPublicKey(publicKey)) return () => Promise.resolve(false);
  const withKey = using(() => importPublic("Ed25519", publicKey, "verify"));
  return async (signature, message) => {
    const isValid = await withKey((key) => crypto.subtle.verify("Ed25519", key, signature as Bytes, message as Bytes));
    return isValid ?? ed25519.verify(signature, message, publicKey, { zip215: false });
  };
}

/** Like libsodium, this refuses Ed25519 keys that no seed yields. Web Crypto has no such check. */
export function isPublicKey(bytes: Uint8Array): boolean {
  try {
    const point = ed25519.Point.fromBytes(bytes);
    return !point.isSmallOrder() && point.isTorsionFree();
  } catch {
    return false;
  }
}

/** Imports a key once. Work with that key resolves with `undefined` if the platform cannot do it. */
function using(importKey: () => Promise<CryptoKey>) {
  let importing: Promise<CryptoKey> | undefined;
  return <T>(work: (key: CryptoKey) => Promise<T>): Promise<T | undefined> => {
    return (importing ??= Promise.resolve().then(importKey)).then(work).catch(() => undefined);
  };
}

function importPrivate(curve: Curve, secret: Uint8Array, usage: KeyUsage): Promise<CryptoKey> {
  return crypto.subtle.importKey("pkcs8", concatBytes(hexToBytes(PKCS8[curve]), secret), curve, false, [usage]);
}

function importPublic(curve: Curve, publicKey: Uint8Array, ...usages: KeyUsage[]): Promise<CryptoKey> {
  return crypto.subtle.importKey("raw", publicKey as Bytes, curve, false, usages);
}
