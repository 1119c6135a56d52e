/** All use of keys: Ed25519 signatures for the relay, and NaCl's `crypto_box` between clients. */

import { hsalsa, xsalsa20poly1305 } from "@noble/ciphers/salsa.js";
import { bytesToHex, concatBytes, hexToBytes, isBytes, randomBytes, u32 } from "@noble/ciphers/utils.js";
import { ed25519, x25519 } from "@noble/curves/ed25519.js";
import { invalid, parseKey, SECRET_PREFIX } from "./arguments.js";
import { Lru } from "./lru.js";
import { checkPlatform } from "./platform.js";
import { type Exchange, exchanger, isPublicKey } from "./primitives.js";
import { decodeSecret, encodeSecret } from "./secret.js";
import { timeSlice } from "./slices.js";

const NONCE_BYTES = 24;
const TAG_BYTES = 16;
export const BOX_OVERHEAD = NONCE_BYTES + TAG_BYTES;

/** A key agreement costs far more than the encryption of a small message, so its result is cached. */
const CACHED_KEYS = 10_000;

/** A key pair, and thereby a mailbox. Logging it or converting it to JSON shows only the id. */
export class Identity {
  /** The public key in 64 hex digits, which is all that a sender needs. */
  readonly id: string;
  readonly #seed: Uint8Array;
  readonly #sharedKeys = new Lru<Uint8Array>(CACHED_KEYS);
  readonly #agreeing = new Map<string, Promise<void>>();
  #exchange?: Exchange;

  private constructor(seed: Uint8Array) {
    this.#seed = seed;
    this.id = bytesToHex(ed25519.getPublicKey(seed));
  }

  static generate(): Identity {
    checkPlatform();
    return new Identity(ed25519.utils.randomSecretKey());
  }

  /** Takes only the result of `exportSecret`, so an id cannot become a key by mistake. */
  static importSecret(secret: string): Identity {
    return new Identity(decodeSecret(secret));
  }

  /** Also takes any Ed25519 seed, as 32 bytes or in hex. It cannot tell such a seed from an id. */
  static fromSecret(secret: string | Uint8Array): Identity {
    if (String(secret).toLowerCase().includes(SECRET_PREFIX)) return Identity.importSecret(String(secret));
    const digits = parseKey(isBytes(secret) ? bytesToHex(secret) : secret, "the secret");
    return new Identity(hexToBytes(digits));
  }

  /** Returns the private key with a prefix and a checksum. Save it to keep the mailbox. */
  exportSecret(): string {
    return encodeSecret(this.#seed);
  }

  /** The bare seed in 64 hex digits, as other libraries take it. */
  get secret(): string {
    return bytesToHex(this.#seed);
  }

  /** Keeps Vue from wrapping the identity in a proxy, through which private fields cannot be reached. */
  get [Symbol.toStringTag](): string {
    return "Identity";
  }

  /** @internal */
  static isProxy(identity: Identity): boolean {
    return !(#seed in identity);
  }

  /** @internal */
  sign(bytes: Uint8Array): Uint8Array {
    return ed25519.sign(bytes, this.#seed);
  }

  /** @internal Whether `meet` would have nothing to do. */
  knows(other: string): boolean {
    return this.#sharedKeys.get(other) !== undefined;
  }

  /**
   * @internal Agrees on the key for an id without blocking the thread, as `box` and `unbox` would for a new one.
   * Rejects with `invalid_argument` if the id is no key.
   */
  async meet(other: string): Promise<void> {
    if (this.#sharedKeys.use(other)) return;
    const agreeing = this.#agreeing.get(other) ?? this.#agree(other).finally(() => this.#agreeing.delete(other));
    this.#agreeing.set(other, agreeing);
    await agreeing;
  }

  /** @internal Returns a random nonce, followed by the box. */
  box(other: string, plaintext: Uint8Array): Uint8Array {
    const nonce = randomBytes(NONCE_BYTES);
    return concatBytes(nonce, xsalsa20poly1305(this.#sharedKey(other), nonce).encrypt(plaintext));
  }

  /** @internal Throws unless one of the two parties has made the box. */
  unbox(other: string, box: Uint8Array): Uint8Array {
    const nonce = new Uint8Array(box.subarray(0, NONCE_BYTES));
    return xsalsa20poly1305(this.#sharedKey(other), nonce).decrypt(box.subarray(NONCE_BYTES));
  }

  async #agree(other: string): Promise<void> {
    await timeSlice();
    this.#exchange ??= exchanger(ed25519.utils.toMontgomerySecret(this.#seed));
    this.#remember(other, await this.#exchange(toMontgomery(other)));
  }

  #sharedKey(other: string): Uint8Array {
    const known = this.#sharedKeys.use(other);
    if (known) return known;
    const secret = ed25519.utils.toMontgomerySecret(this.#seed);
    return this.#remember(other, x25519.getSharedSecret(secret, toMontgomery(other)));
  }

  /** Derives the key from the result of X25519, as `crypto_box_beforenm` does. */
  #remember(other: string, point: Uint8Array): Uint8Array {
    const key = new Uint8Array(32);
    hsalsa(u32(new TextEncoder().encode("expand 32-byte k")), u32(point), new Uint32Array(4), u32(key));
    this.#sharedKeys.set(other, key);
    return key;
  }
}

/** Returns the X25519 form of an id. */
function toMontgomery(id: string): Uint8Array {
  const publicKey = hexToBytes(id);
  if (!isPublicKey(publicKey)) throw invalid("the id is not an Ed25519 public key; check it for typing errors");
  return ed25519.utils.toMontgomery(publicKey);
}

export function parseIdentity(input: unknown): Identity {
  checkPlatform();
  if (input instanceof Identity && !Identity.isProxy(input)) return input;
  if (input instanceof Identity) throw invalid("the identity is wrapped in a Proxy; keep it out of reactive state");
  throw invalid("the identity must come from Identity.generate() or Identity.importSecret()");
}
