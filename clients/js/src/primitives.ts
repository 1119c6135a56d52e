/**
 * The primitives that Web Crypto has, and computes many times faster than JavaScript. React Native and pages without
 * TLS lack it, and older browsers lack its curves, so each one falls back to noble.
 */

import { concatBytes, hexToBytes } from "@noble/ciphers/utils.js";
import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { sha256 } from "@noble/hashes/sha2.js";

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
  const importing = importPrivate("X25519", secret, "deriveBits");
  return async (publicKey) => {
    const own = await importing;
    const other = own && (await importKey("raw", "X25519", publicKey, []));
    if (!own || !other) return x25519.getSharedSecret(secret, publicKey);
    return new Uint8Array(await crypto.subtle.deriveBits({ name: "X25519", public: other }, own, 256));
  };
}

/** Returns Ed25519's signing with this seed. */
export function signer(seed: Uint8Array): Sign {
  const importing = importPrivate("Ed25519", seed, "sign");
  return async (message) => {
    const key = await importing;
    if (!key) return ed25519.sign(message, seed);
    return new Uint8Array(await crypto.subtle.sign("Ed25519", key, message as Bytes));
  };
}

/** Returns Ed25519's check of signatures. Platforms differ on weak keys, so under those no signature is valid. */
export function verifier(publicKey: Uint8Array): Verify {
  if (!isPublicKey(publicKey)) return () => Promise.resolve(false);
  const importing = importKey("raw", "Ed25519", publicKey, ["verify"]);
  return async (signature, message) => {
    const key = await importing;
    if (!key) return ed25519.verify(signature, message, publicKey, { zip215: false });
    return crypto.subtle.verify("Ed25519", key, signature as Bytes, message as Bytes);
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

function importPrivate(curve: Curve, secret: Uint8Array, usage: KeyUsage): Promise<CryptoKey | undefined> {
  return importKey("pkcs8", curve, concatBytes(hexToBytes(PKCS8[curve]), secret), [usage]);
}

/** Resolves with `undefined` if the platform lacks the curve. */
async function importKey(format: "raw" | "pkcs8", curve: Curve, bytes: Uint8Array, usages: KeyUsage[]) {
  try {
    return await crypto.subtle.importKey(format, bytes as Bytes, curve, false, usages);
  } catch {
    return undefined;
  }
}
