/** The primitives for Node, which are libsodium's and OpenSSL's. They are several times faster than noble. */

import { isPublicKey } from "./portable.js";
import { KEY_BYTES, type KeyPair, NONCE_BYTES, type Primitives, TAG_BYTES } from "./types.js";

const SIGNATURE_BYTES = 64;

/** Each function of the package `sodium-native` writes its result into its first arguments. */
type Write = (...buffers: Uint8Array[]) => void;
type Check = (...buffers: Uint8Array[]) => boolean;

interface Sodium {
  crypto_box_beforenm: Write;
  crypto_secretbox_easy: Write;
  crypto_secretbox_open_easy: Check;
  crypto_sign_detached: Write;
  crypto_sign_ed25519_pk_to_curve25519: Write;
  crypto_sign_ed25519_sk_to_curve25519: Write;
  crypto_sign_seed_keypair: Write;
  crypto_sign_verify_detached: Check;
}

/** Returns `undefined` outside Node, and if the optional package is missing, or does not work on this system. */
export function loadNative(): Primitives | undefined {
  const { process } = globalThis;
  // Bun and Deno pass for Node. Deno would ask its user for further permissions.
  if (!process?.getBuiltinModule || process.versions.bun || process.versions.deno) return undefined;
  try {
    // A bundler must not see the package. This file cannot use `import.meta`, which React Native and Jest refuse.
    const [thisFile] = process.getBuiltinModule("node:util").getCallSites(1, { sourceMap: false });
    const require = process.getBuiltinModule("node:module").createRequire(thisFile!.scriptName);
    const { hash } = process.getBuiltinModule("node:crypto");
    const native = primitivesOf(require("sodium-native") as Sodium, (bytes) => hash("sha256", bytes, "buffer"));
    return works(native) ? native : undefined;
  } catch {
    return undefined;
  }
}

/** Calls each function once. The package may be the application's own, and lacks one of them before release 5.3. */
function works(native: Primitives): boolean {
  const data = new Uint8Array(KEY_BYTES).fill(1);
  const nonce = new Uint8Array(NONCE_BYTES);
  const keys = native.keyPair(data);
  const key = keys.agree(keys.publicKey);
  if (!key?.some((byte) => byte !== 0)) return false;
  const opened = native.unbox(key, nonce, native.box(key, nonce, data, 0).subarray(NONCE_BYTES));
  return opened?.join() === data.join() && native.verifier(keys.publicKey)(keys.sign(data), data) === true;
}

function primitivesOf(sodium: Sodium, hash: Primitives["hash"]): Primitives {
  return {
    keyPair: (seed) => keyPair(sodium, seed),
    verifier(publicKey) {
      if (!toMontgomery(sodium, publicKey)) return () => false;
      return (signature, message) => sodium.crypto_sign_verify_detached(signature, message, publicKey);
    },
    hash,
    hashSoon: hash,
    box(key, nonce, data, room) {
      const result = new Uint8Array(room + NONCE_BYTES + TAG_BYTES + data.length);
      result.set(nonce, room);
      sodium.crypto_secretbox_easy(result.subarray(room + NONCE_BYTES), data, nonce, key);
      return result;
    },
    unbox(key, nonce, box) {
      if (box.length < TAG_BYTES) return undefined;
      const data = new Uint8Array(box.length - TAG_BYTES);
      return sodium.crypto_secretbox_open_easy(data, box, nonce, key) ? data : undefined;
    },
  };
}

function keyPair(sodium: Sodium, seed: Uint8Array): KeyPair {
  const [publicKey, secretKey] = [new Uint8Array(KEY_BYTES), new Uint8Array(2 * KEY_BYTES)];
  sodium.crypto_sign_seed_keypair(publicKey, secretKey, seed);
  const secret = new Uint8Array(KEY_BYTES);
  sodium.crypto_sign_ed25519_sk_to_curve25519(secret, secretKey);

  function sign(message: Uint8Array): Uint8Array {
    const signature = new Uint8Array(SIGNATURE_BYTES);
    sodium.crypto_sign_detached(signature, message, secretKey);
    return signature;
  }

  function agree(otherKey: Uint8Array): Uint8Array | undefined {
    const [other, key] = [toMontgomery(sodium, otherKey), new Uint8Array(KEY_BYTES)];
    if (other) sodium.crypto_box_beforenm(key, other, secret);
    return other && key;
  }

  return { publicKey, sign, signSoon: sign, agree, agreeSoon: agree };
}

/** Returns the X25519 form of an Ed25519 key, or `undefined` if no seed yields that key. */
function toMontgomery(sodium: Sodium, publicKey: Uint8Array): Uint8Array | undefined {
  const converted = new Uint8Array(KEY_BYTES);
  try {
    sodium.crypto_sign_ed25519_pk_to_curve25519(converted, publicKey);
    return converted;
  } catch (cause) {
    // The add-on throws for a wrong key as it does for any other failure.
    if (isPublicKey(publicKey)) throw cause;
    return undefined;
  }
}
