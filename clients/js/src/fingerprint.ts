import { bytesToHex } from "@noble/ciphers/utils.js";
import { sha256 } from "@noble/hashes/sha2.js";
import { invalid, parseKey } from "./arguments.js";

const DIGITS_PER_USER = 30;

/**
 * Returns twelve groups of five digits, which two users compare to be sure that they have the same ids. A user with
 * several devices passes all of them. The order of the users and of their ids does not matter.
 */
export function fingerprint(one: string | readonly string[], other: string | readonly string[]): string {
  // Each user has a half, so that somebody in the middle needs a second preimage, and not just a collision.
  return [digitsOf(one), digitsOf(other)].sort().join("").replace(/\d{5}(?!$)/g, "$& ");
}

function digitsOf(devices: string | readonly string[]): string {
  const ids = [...new Set([devices].flat().map((id) => parseKey(id, "an id")))].sort();
  if (ids.length === 0) throw invalid("each user needs at least one id");
  const digest = sha256(new TextEncoder().encode(`waystation fingerprint ${ids.join("")}`));
  return BigInt(`0x${bytesToHex(digest)}`).toString().slice(-DIGITS_PER_USER);
}
