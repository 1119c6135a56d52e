/** The saved form of a secret. Its prefix tells it from an id, and its checksum catches typing errors. */

import { bytesToHex, hexToBytes } from "@noble/ciphers/utils.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { invalid, SECRET_PREFIX } from "./arguments.js";

export function encodeSecret(seed: Uint8Array): string {
  return `${SECRET_PREFIX}${bytesToHex(seed)}${bytesToHex(sha256(seed).subarray(0, 4))}`;
}

/** Takes quotes, white space and either case. Errors never quote the input. */
export function decodeSecret(input: unknown): Uint8Array {
  const text = String(input).replace(/[\s"']/g, "").toLowerCase();
  if (!text.startsWith(SECRET_PREFIX)) throw invalid(`the secret must begin with ${SECRET_PREFIX}; is this an id?`);
  const seed = hexToBytes(/[0-9a-f]{64}/.exec(text)?.[0] ?? "");
  if (seed.length > 0 && encodeSecret(seed) === text) return seed;
  throw invalid("the secret is incomplete, or has a typing error");
}
