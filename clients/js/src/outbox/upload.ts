/** Writes the frame that stores one chunk in one mailbox, or in many. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { type Chunk, PREFIX_BYTES, sealBody, sealChunk, sealPrefix } from "../blob.js";
import { WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { messageId } from "../numbering.js";
import type { Connection } from "../relay/connection.js";
import type { Answer, Limits } from "../relay/protocol.js";
import { secondsUntil } from "../time.js";
import { checkLifetime, checkSize, chunkBytesOf, type Terms, type Transfer } from "./transfer.js";

/** This is the relay's limit. */
const MAX_COPIES = 128;
/** A copy takes its prefix, and less than 200 bytes of JSON. */
const COPY_BYTES = PREFIX_BYTES + 200;

export interface Copy {
  to: string;
  chunk: Chunk;
  chain: "start" | "continue";
}

/** Returns the reason if this node can never take the rest of the transfer. */
export function checkTransfer(transfer: Transfer, limits: Limits): WaystationError | undefined {
  const { terms } = transfer.message;
  if (transfer.isWithdrawn) return undefined;
  // After the device has slept, the send's timer is late.
  if (terms.expiresAt && terms.expiresAt <= Date.now()) return new WaystationError("expired");
  if (terms.deadline && terms.deadline <= Date.now()) return new WaystationError("timeout");
  const tooLong = checkLifetime(terms.expiresAt, limits.blobTtlSecs);
  return tooLong ?? checkSize(transfer.total - transfer.sent, terms, limits);
}

/** Returns how many recipients can get the transfer's next chunk with one frame. */
export function copiesPerFrame({ message, total, offset }: Transfer, limits: Limits): number {
  if (!message.terms.isShared) return 1;
  const room = limits.blobBytes - Math.min(total - offset, chunkBytesOf(message.terms, limits));
  return Math.max(1, Math.min(MAX_COPIES, Math.floor(room / COPY_BYTES)));
}

/** Resolves with the answers to the copies, which must all have the same data. */
export function upload(connection: Connection, identity: Identity, terms: Terms, copies: Copy[]): Promise<Answer[]> {
  // A repeated chunk has the same id in either format, so the relay stores it once.
  const ids = copies.map(({ chunk }) => `${messageId(chunk)}-${chunk.offset}-${chunk.data.length}`);
  const options = {
    ttl_secs: secondsUntil(terms.expiresAt),
    wake: terms.isQuiet ? false : undefined,
  };
  const first = copies[0]!;
  if (copies.length === 1) {
    const payload = { type: "EncryptedUpdate", recipient_id: first.to, chain: first.chain, ...options };
    return connection.put(ids, payload, sealChunk(identity, first.to, first.chunk));
  }
  const body = sealBody(first.chunk.data);
  const prefixes = copies.map(({ to, chunk }) => sealPrefix(identity, to, chunk, body));
  const recipients = copies.map(({ to, chain }, index) => ({ recipient_id: to, message_id: ids[index], chain }));
  const payload = { type: "MulticastUpdate", recipients, prefix_bytes: PREFIX_BYTES, ...options };
  return connection.put(ids, payload, concatBytes(...prefixes, body.ciphertext));
}
