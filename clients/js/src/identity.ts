/** All use of keys: Ed25519 signatures for the relay, and NaCl's `crypto_box` between clients. */

import { bytesToHex, hexToBytes, isBytes, randomBytes } from "@noble/ciphers/utils.js";
import { invalid, parseKey, SECRET_PREFIX } from "./arguments.js";
import { type Bytes, KEY_BYTES, type KeyPair, NONCE_BYTES, primitives, TAG_BYTES } from "./crypto/index.js";
import { nonce } from "./crypto/nonces.js";
import { InvalidData } from "./errors.js";
import { Lru } from "./lru.js";
import { checkPlatform } from "./platform.js";
import { decodeSecret, encodeSecret } from "./secret.js";
import { timeSlice } from "./slices.js";

export const BOX_OVERHEAD = NONCE_BYTES + TAG_BYTES;

/** A key agreement costs far more than the encryption of a small message, so its result is cached. */
const CACHED_KEYS = 10_000;

/** A key pair, and thereby a mailbox. Logging it or converting it to JSON shows only the id. */
export class Identity {
  /** The public key in 64 hex digits, which is all that a sender needs. */
  readonly id: string;
  readonly #seed: Uint8Array;
  readonly #keys: KeyPair;
  readonly #sharedKeys = new Lru<Uint8Array>(CACHED_KEYS);
  readonly #agreeing = new Map<string, Promise<void>>();

  private constructor(seed: Uint8Array) {
    this.#seed = seed;
    this.#keys = primitives.keyPair(seed);
    this.id = bytesToHex(this.#keys.publicKey);
  }

  static generate(): Identity {
    checkPlatform();
    return new Identity(randomBytes(KEY_BYTES));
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
    return this.#keys.sign(bytes);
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

  /** @internal Returns `room` zeros for a header, a random nonce, and the box. */
  box(other: string, plaintext: Uint8Array, room = 0): Bytes {
    return primitives.box(required(this.#sharedKey(other)), nonce(NONCE_BYTES), plaintext, room);
  }

  /** @internal Throws `InvalidData` unless one of the two parties has made the box. */
  unbox(other: string, box: Uint8Array): Bytes {
    const nonce = box.subarray(0, NONCE_BYTES);
    const key = this.#sharedKey(other);
    const opened = key && primitives.unbox(key, nonce, box.subarray(NONCE_BYTES));
    if (!opened) throw new InvalidData("it was not encrypted for this key, or has been altered");
    return opened;
  }

  async #agree(other: string): Promise<void> {
    await timeSlice();
    this.#sharedKeys.set(other, required(await this.#keys.agreeSoon(hexToBytes(other))));
  }

  /** Returns `undefined` if the id is no key. */
  #sharedKey(other: string): Uint8Array | undefined {
    const known = this.#sharedKeys.use(other);
    if (known) return known;
    const agreed = this.#keys.agree(hexToBytes(other));
    if (agreed) this.#sharedKeys.set(other, agreed);
    return agreed;
  }
}

function required(sharedKey?: Uint8Array): Uint8Array {
  if (!sharedKey) throw invalid("the id is not an Ed25519 public key; check it for typing errors");
  return sharedKey;
}

export function parseIdentity(input: unknown): Identity {
  checkPlatform();
  if (input instanceof Identity && !Identity.isProxy(input)) return input;
  if (input instanceof Identity) throw invalid("the identity is wrapped in a Proxy; keep it out of reactive state");
  throw invalid("the identity must come from Identity.generate() or Identity.importSecret()");
}
