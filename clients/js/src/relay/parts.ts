/** Joins the parts of large blobs, and keeps the last unfinished one for the next connection. */

import { concatBytes } from "@noble/ciphers/utils.js";
import type { Delivery, Part } from "./protocol.js";

/** No relay stores a larger blob, or needs more parts for it. */
const MAX_BLOB_BYTES = 16 * 1024 * 1024;
const MAX_PARTS = 1024;

interface Unfinished {
  readonly id: string;
  readonly bytes: number;
  readonly parts: readonly Uint8Array[];
}

export class Parts {
  #current?: Unfinished;
  /** The start that the last handshake has claimed to have. Other blobs may come before its rest. */
  #resumed?: Unfinished;

  /** Returns the members for a handshake. */
  resume(): { parts: true; resume_id?: string; resume_offset?: number } {
    this.#resumed = this.#current;
    return { parts: true, resume_id: this.#resumed?.id, resume_offset: this.#resumed?.bytes };
  }

  /** Returns the blob once it is whole. Throws if the part does not continue one. */
  add({ id, claimedSender, offset, total, data }: Part): Delivery | undefined {
    const starts = [{ id, bytes: 0, parts: [] }, this.#current, this.#resumed];
    const start = starts.find((each) => each?.id === id && each.bytes === offset);
    const bytes = offset + data.length;
    this.#current = undefined;
    if (!start || start.parts.length === MAX_PARTS || bytes > total || total > MAX_BLOB_BYTES) {
      throw new Error("a part does not fit its blob");
    }
    if (bytes === total) return { type: "delivery", id, claimedSender, data: concatBytes(...start.parts, data) };
    this.#current = { id, bytes, parts: [...start.parts, data] };
    return undefined;
  }
}
