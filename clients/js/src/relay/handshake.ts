/**
 * Proves the key, without signing anything that a server could keep for later.
 *
 * The nonce of the first handshake asks for a challenge, so a node never accepts it as a proof, and ignores its time.
 */

import { bytesToHex, concatBytes, createView, hexToBytes, randomBytes } from "@noble/ciphers/utils.js";
import type { Identity } from "../identity.js";
import { FEATURES } from "./protocol.js";

/** The client's wishes for a session. */
export interface Preferences {
  suppress_presence: boolean;
  send_only: boolean;
  /** The ids of blobs that need not be delivered again. */
  held?: string[];
}

export function firstHandshake(identity: Identity, preferences: Preferences): object {
  const nonce = randomBytes(32);
  nonce.set(new TextEncoder().encode("challenge"));
  const timestamp = Math.floor(Date.now() / 1000);
  const signed = concatBytes(nonce, new Uint8Array(8));
  createView(signed).setBigUint64(nonce.length, BigInt(timestamp));
  const proof = { identity_public_key: identity.id, nonce: bytesToHex(nonce), timestamp };
  return { ...handshake(identity, signed, { ...preferences, held: undefined }), ...proof };
}

export function response(identity: Identity, challenge: string, preferences: Preferences): object {
  const signed = concatBytes(new TextEncoder().encode("waystation mailbox challenge"), hexToBytes(challenge));
  return handshake(identity, signed, preferences);
}

/**
 * Suffices where libp2p has proven the key. No challenge follows it. With `to_keys`, the relay keeps each blob for the
 * recipient's key, even if that key has never connected.
 */
export function unsigned(identity: Identity, preferences: Preferences): object {
  return { type: "Handshake", features: FEATURES, client_id: identity.id, to_keys: true, ...preferences };
}

function handshake(identity: Identity, signed: Uint8Array, preferences: Preferences): object {
  return { ...unsigned(identity, preferences), signature: bytesToHex(identity.sign(signed)) };
}
