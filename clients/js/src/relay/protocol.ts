/** The mailbox protocol with the extensions `answers` and `raw`. Nothing that a node sends is trusted to be valid. */

import { CHUNK_BYTES, CHUNK_OVERHEAD } from "../attachments/format.js";
import { BLOB_OVERHEAD, MAX_CHUNK_BYTES } from "../blob.js";
import { decodeFrame, encodeFrame, headerBytesOf } from "../frame.js";
import { count, members, text } from "../json.js";
import type { RefusedSender } from "../types.js";

export const FEATURES = ["answers", "raw"];
/** The newest feature that the library relies on. Every node has it since 0.6.0, and then also has all the others. */
const REQUIRED_FEATURE = "to_keys";
export const LONGEST_RETRY_AFTER_MS = 300_000;
const TEMPORARY = ["node_full", "unavailable", "rate_limited", "mailbox_full", "sender_share"];

/** This is twice the largest blob that a relay stores. */
export const MAX_FRAME_BYTES = 32 * 1024 * 1024;
/** Parsed JSON takes many times the memory of its text. The longest that the library needs lists refused senders. */
const MAX_HEADER_BYTES = 512 * 1024;
/** The inbox counts a fixed amount for all that it keeps beside a blob's data, so these bound that. */
const MAX_KEPT = { id: 128, sender: 512, header: 1024 };

/** A chunk counts against quotas with this many bytes beyond its data. The relay adds 512 to each blob. */
export const QUOTA_OVERHEAD = BLOB_OVERHEAD + 512;

export interface Limits {
  /** The bytes that fit into a frame beside its envelope. */
  blobBytes: number;
  /** The data in one chunk. */
  chunkBytes: number;
  messagesPerMinute: number;
  /** One sender's room in one mailbox. */
  shareBytes: number;
  shareBlobs: number;
  idleTimeoutMs: number;
  /** The longest lifetimes that the relay grants. */
  blobTtlSecs: number;
  attachmentTtlSecs: number;
}

/** The optional parts of a node's handshake. */
export interface Offer {
  serverTimeMs?: number;
  /** Whether a token has admitted the connection. Only then does the node take a new one. */
  takesTokens?: boolean;
  /** The size of the largest attachment. */
  attachmentBytes?: number;
  hasPush?: boolean;
  /** The public VAPID key, in Base64 for URLs. */
  pushKey?: string;
}

export interface Delivery {
  type: "delivery";
  id: string;
  claimedSender: string;
  data: Uint8Array;
}

export interface Part extends Omit<Delivery, "type"> {
  type: "part";
  offset: number;
  total: number;
}

export interface Refusal {
  type: "refusal";
  id: string;
  reason: string;
  retryAfterMs?: number;
}

export type Answer = Refusal | { type: "success"; id: string; senders?: RefusedSender[]; data?: Uint8Array };

export type Incoming =
  | Answer
  | Delivery
  | Part
  | { type: "handshake"; isOutdated: boolean; storeId: string; limits: Limits; offer: Offer }
  | { type: "challenge"; challenge: string }
  | { type: "caughtUp"; complete: boolean; reason: string }
  | { type: "close"; code: number; reason: string }
  | { type: "other" };

export function isTemporary({ reason, retryAfterMs }: Refusal): boolean {
  return retryAfterMs !== undefined || TEMPORARY.includes(reason);
}

/** Returns the time until which the node wants no further request, or zero. */
export function retryTime(answer?: Answer): number {
  const isLimited = answer?.type === "refusal" && answer.reason === "rate_limited";
  return isLimited ? performance.now() + (answer.retryAfterMs ?? 0) : 0;
}

export function encodeRequest(id: string, payload: object, data?: Uint8Array): Uint8Array {
  return encodeFrame({ version: 1, message_id: id, timestamp: Math.floor(Date.now() / 1000), payload }, data);
}

/** Throws if the bytes are not a frame. Receipts, unknown types and overlong JSON are "other". */
export function parseIncoming(frame: Uint8Array): Incoming {
  const headerBytes = headerBytesOf(frame);
  if (frame.length > MAX_FRAME_BYTES) throw new Error("a frame is too long");
  if (headerBytes > MAX_HEADER_BYTES) return { type: "other" };
  const { header, data } = decodeFrame(frame);
  const id = text(members(header).message_id);
  const payload = members(members(header).payload);
  switch (payload.type) {
    case "HandshakeAck":
      return parseHandshake(payload);
    case "Challenge":
      // With a shorter challenge, the response could be as long as a nonce and a time.
      if (!/^[0-9a-f]{64}$/.test(text(payload.challenge))) throw new Error("the challenge is not 64 hex digits");
      return { type: "challenge", challenge: text(payload.challenge) };
    case "EncryptedUpdate":
      return { type: "delivery", ...parseBlob(id, payload, data, headerBytes) };
    case "BlobPart": {
      const [offset = 0, total = 0] = [count(payload.offset), count(payload.total)];
      return { type: "part", ...parseBlob(id, payload, data, headerBytes), offset, total };
    }
    case "Acknowledgment":
      return parseAcknowledgment(payload);
    case "Pong":
      return { type: "success", id };
    case "AttachmentChunk":
      // The file's owner may have stored such a chunk, so it fails the download, and not the connection.
      if (frame.length > CHUNK_BYTES.most + CHUNK_OVERHEAD + MAX_KEPT.header) return { type: "success", id };
      return { type: "success", id, data };
    case "RefusedSenders":
      return { type: "success", id, senders: Array.isArray(payload.senders) ? payload.senders.map(parseRefused) : [] };
    case "CaughtUp":
      return { type: "caughtUp", complete: payload.complete === true, reason: text(payload.reason) };
    case "Close":
      return { type: "close", code: count(payload.code) ?? 0, reason: text(payload.reason) };
    default:
      return { type: "other" };
  }
}

function parseBlob(id: string, payload: Record<string, unknown>, data: Uint8Array, headerBytes: number) {
  if (id.length > MAX_KEPT.id) throw new Error("the id of a blob is too long");
  const sender = text(payload.sender_id);
  const claimedSender = sender.length > MAX_KEPT.sender ? "" : sender;
  // The data is a view, which keeps its whole frame in memory.
  return { id, claimedSender, data: headerBytes > MAX_KEPT.header ? new Uint8Array(data) : data };
}

function parseHandshake(payload: Record<string, unknown>): Incoming {
  const offered = Array.isArray(payload.features) ? payload.features : [];
  return {
    type: "handshake",
    isOutdated: !offered.includes(REQUIRED_FEATURE),
    storeId: text(payload.store_id),
    limits: parseLimits(members(payload.limits)),
    offer: {
      serverTimeMs: count(payload.server_time_ms),
      takesTokens: offered.includes("token"),
      attachmentBytes: count(members(payload.limits).attachment_bytes),
      hasPush: offered.includes("push"),
      pushKey: text(payload.push_key) || undefined,
    },
  };
}

function parseAcknowledgment(payload: Record<string, unknown>): Incoming {
  const id = text(payload.message_id);
  if (payload.status === "Stored") return { type: "success", id };
  if (payload.status !== "Failed") return { type: "other" };
  const retryAfterMs = count(payload.retry_after_ms);
  return {
    type: "refusal",
    id,
    reason: text(payload.reason),
    retryAfterMs: retryAfterMs && Math.min(retryAfterMs, LONGEST_RETRY_AFTER_MS),
  };
}

function parseRefused(entry: unknown): RefusedSender {
  const { id, sender_id: sender, since_ms: since, muted } = members(entry);
  return { id: text(id), sender: text(sender) || undefined, since: count(since) ?? 0, isMuted: muted === true };
}

function parseLimits(limits: Record<string, unknown>): Limits {
  const limit = (name: string): number => count(limits[name]) ?? Number.MAX_SAFE_INTEGER;
  return {
    blobBytes: Math.max(1, limit("blob_bytes")),
    chunkBytes: Math.max(1, Math.min(MAX_CHUNK_BYTES, limit("blob_bytes") - BLOB_OVERHEAD)),
    messagesPerMinute: Math.max(1, limit("messages_per_minute")),
    shareBytes: Math.min(limit("sender_bytes"), limit("mailbox_bytes")),
    shareBlobs: Math.min(limit("sender_blobs"), limit("mailbox_blobs")),
    idleTimeoutMs: Math.max(1000, limit("idle_timeout_ms")),
    blobTtlSecs: limit("blob_ttl_secs"),
    attachmentTtlSecs: Math.min(limit("blob_ttl_secs"), limit("attachment_ttl_secs")),
  };
}
