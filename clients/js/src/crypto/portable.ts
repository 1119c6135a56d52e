/**
 * The primitives for every platform. Web Crypto is many times faster than JavaScript, so it does what it can. React
 * Native and pages without TLS lack it, and older browsers lack its curves, so noble can do everything.
 */

import { hsalsa, xsalsa20poly1305 } from "@noble/ciphers/salsa.js";
import { concatBytes, hexToBytes, u32 } from "@noble/ciphers/utils.js";
import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { timeSlice } from "../slices.js";
import { type Bytes, KEY_BYTES, type KeyPair, NONCE_BYTES, type Primitives, TAG_BYTES, type Verify } from "./types.js";

/** Web Crypto takes a private key only in a wrapper. These are the bytes before the key (RFC 8410, section 7). */
const PKCS8 = { X25519: "302e020100300506032b656e04220420", Ed25519: "302e020100300506032b657004220420" };
/** To encrypt into a given buffer, noble needs this much room before the data, and leaves the tag at its end. */
const WORKSPACE_BYTES = 32;

type Curve = keyof typeof PKCS8;

export const portable: Primitives = {
  keyPair,
  verifier,
  hash: sha256,
  async hashSoon(bytes) {
    const { subtle } = globalThis.crypto;
    return subtle ? new Uint8Array(await subtle.digest("SHA-256", bytes as Bytes)) : sha256(bytes);
  },
  box(key, nonce, data, room) {
    const result = new Uint8Array(room + NONCE_BYTES + TAG_BYTES + data.length);
    xsalsa20poly1305(key, nonce).encrypt(data, result.subarray(-(WORKSPACE_BYTES + data.length)));
    result.set(nonce, room);
    return result;
  },
  unbox(key, nonce, box) {
    if (box.length < TAG_BYTES) return undefined;
    try {
      // Noble's result is a part of a larger buffer, but an application may take the `.buffer` of a file's chunk.
      return new Uint8Array(xsalsa20poly1305(key, nonce).decrypt(box));
    } catch (cause) {
      if (cause instanceof Error && cause.message === "invalid tag") return undefined;
      throw cause;
    }
  },
};

function keyPair(seed: Uint8Array): KeyPair {
  const secret = ed25519.utils.toMontgomerySecret(seed);
  const withSeed = using(() => importPrivate("Ed25519", seed, "sign"));
  const withSecret = using(() => importPrivate("X25519", secret, "deriveBits"));
  const exchange = (other: Uint8Array): Uint8Array => boxKeyOf(x25519.getSharedSecret(secret, other));
  return {
    publicKey: ed25519.getPublicKey(seed),
    sign: (message) => ed25519.sign(message, seed),
    async signSoon(message) {
      const signature = await withSeed((key) => crypto.subtle.sign("Ed25519", key, message as Bytes));
      return signature ? new Uint8Array(signature) : ed25519.sign(message, seed);
    },
    agree: (publicKey) => (isPublicKey(publicKey) ? exchange(ed25519.utils.toMontgomery(publicKey)) : undefined),
    async agreeSoon(publicKey) {
      if (!isPublicKey(publicKey)) return undefined;
      const other = ed25519.utils.toMontgomery(publicKey);
      const point = await withSecret(async (key) => {
        return crypto.subtle.deriveBits({ name: "X25519", public: await importPublic("X25519", other) }, key, 256);
      });
      return point ? boxKeyOf(new Uint8Array(point)) : timeSlice().then(() => exchange(other));
    },
  };
}

/** Derives the key from the result of X25519, as `crypto_box_beforenm` does. */
function boxKeyOf(point: Uint8Array): Uint8Array {
  const key = new Uint8Array(KEY_BYTES);
  hsalsa(u32(new TextEncoder().encode("expand 32-byte k")), u32(point), new Uint32Array(4), u32(key));
  return key;
}

function verifier(publicKey: Uint8Array): Verify {
  if (!isPublicKey(publicKey)) return () => false;
  const withKey = using(() => importPublic("Ed25519", publicKey, "verify"));
  return async (signature, message) => {
    const isValid = await withKey((key) => crypto.subtle.verify("Ed25519", key, signature as Bytes, message as Bytes));
    return isValid ?? ed25519.verify(signature, message, publicKey, { zip215: false });
  };
}

/** Like libsodium, this refuses Ed25519 keys that no seed yields. Web Crypto has no such check. */
export function isPublicKey(bytes: Uint8Array): boolean {
  let point;
  try {
    point = ed25519.Point.fromBytes(bytes);
  } catch {
    // Noble's errors do not tell a wrong key from a failure of the platform, which would throw for this key too.
    ed25519.Point.fromBytes(ed25519.Point.BASE.toBytes());
    return false;
  }
  return !point.isSmallOrder() && point.isTorsionFree();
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
