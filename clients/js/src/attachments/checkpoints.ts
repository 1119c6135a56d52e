/** The records from which uploads go on after a restart. They have the keys and the position, but not the file. */

import { bytesToHex } from "@noble/ciphers/utils.js";
import { sha256 } from "@noble/hashes/sha2.js";
import type { Records } from "../stores/records.js";
import { DAY_MS } from "../time.js";
import { type Keys, newKeys } from "./format.js";

const PREFIX = "upload.";
const KEPT_MS = 30 * DAY_MS;

export interface Checkpoint extends Keys {
  resumeKey?: string;
  startedAt: number;
  expiresAt?: number;
  chunkBytes?: number;
  /** The number of chunks that the relay has confirmed without a gap. */
  stored: number;
  /** The number of chunks that the relay may have. It keeps the first version of each, so they must not change. */
  sent: number;
  /** A hash chain over the contents of the sent chunks. */
  digest: string;
  /** The list with which the upload may have been finished, and which the relay would keep too. */
  recipients?: string[];
}

export function newCheckpoint(resumeKey?: string, expiresAt?: number): Checkpoint {
  return { ...newKeys(), resumeKey, expiresAt, startedAt: Date.now(), stored: 0, sent: 0, digest: "" };
}

export function keyOf(resumeKey: string): string {
  return PREFIX + bytesToHex(sha256(new TextEncoder().encode(resumeKey)));
}

/** Returns the checkpoints, oldest first, and deletes those for which the application has never come back. */
export async function loadCheckpoints(records: Records): Promise<Checkpoint[]> {
  const kept = [];
  for (const { key, header } of await records.list<Checkpoint>(PREFIX)) {
    if (Date.now() - header.startedAt > KEPT_MS) await records.delete(key);
    else kept.push(header);
  }
  return kept.sort((a, b) => a.startedAt - b.startedAt);
}
