/** Converts between peers and mailboxes. An Ed25519 peer id contains its public key, which is the mailbox's id. */

import { isBytes } from "@noble/ciphers/utils.js";
import { invalid, parseKey } from "../arguments.js";
import { Identity } from "../identity.js";
import type { PeerId, PeerKey } from "./types.js";

const BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";
/** The identity multihash of a protobuf with an Ed25519 key begins with these bytes. */
const MULTIHASH = "002408011220";
const CID = `0172${MULTIHASH}`;
/** The specification allows a bare multihash, or a CID, whose first character gives its base. */
const FORMS = [
  { pattern: /^1(\w{51})$/, header: MULTIHASH, alphabet: BASE58 },
  { pattern: /^b(\w{64})$/, header: CID, alphabet: "abcdefghijklmnopqrstuvwxyz234567" },
  { pattern: /^k(\w{61})$/, header: CID, alphabet: "0123456789abcdefghijklmnopqrstuvwxyz" },
];

/** Returns the identity whose mailbox belongs to the peer with this private key. */
export function identityOf(privateKey: PeerKey): Identity {
  // libp2p appends the public key to the seed. A public key alone has 32 bytes, and must not be taken for a seed.
  if (privateKey?.type !== "Ed25519" || !isBytes(privateKey.raw) || privateKey.raw.length !== 64) {
    throw invalid('the key must be an Ed25519 private key, as from generateKeyPair("Ed25519")');
  }
  return Identity.fromSecret(privateKey.raw.subarray(0, 32));
}

/** Returns the id to which messages for a peer are sent. The error does not quote the input, which may be a secret. */
export function mailboxOf(peerId: PeerId | string): string {
  for (const { pattern, header, alphabet } of FORMS) {
    const digits = [...(pattern.exec(String(peerId).trim())?.[1] ?? "")].map((digit) => alphabet.indexOf(digit));
    const value = digits.reduce((sum, digit) => sum * BigInt(alphabet.length) + BigInt(digit), BigInt(0));
    const hex = value.toString(16).padStart(header.length + 64, "0");
    if (!digits.includes(-1) && hex.slice(0, -64) === header) return hex.slice(-64);
  }
  throw invalid("only an Ed25519 peer id, such as 12D3KooW…, has a mailbox; RSA, ECDSA and secp256k1 ids have none");
}

/** Returns the peer id that has the same key as a mailbox, such as the `from` of a message. */
export function peerIdOf(id: string): string {
  const base = BigInt(BASE58.length);
  let text = "";
  for (let rest = BigInt(`0x${MULTIHASH}${parseKey(id, "the id")}`); rest > 0; rest /= base) {
    text = BASE58.charAt(Number(rest % base)) + text;
  }
  // This digit stands for the leading zero byte.
  return `1${text}`;
}
