/**
 * A stream is the messages of one running client to one recipient. Their numbers are consecutive, so the recipient
 * remembers any number of them as one range. Streams have random ids, so tabs and restarts need no shared counter.
 */

import { bytesToHex } from "@noble/ciphers/utils.js";
import { nonce } from "./crypto/nonces.js";
import { Lru } from "./lru.js";

const MAX_STREAMS = 10_000;
/** "rcpt" and four zeros. A request that is part of the stream's id needs no field in a blob's format. */
const RECEIPT_MARK = "7263707400000000";
/** A stream that ends with these zeros begins at a multiple of 1,000, so its first messages can be missed too. */
const ROUND_MARK = "00000000";

export interface Position {
  stream: string;
  sequence: number;
}

export function messageId({ stream, sequence }: Position): string {
  return `${stream}-${sequence}`;
}

export function wantsReceipt({ stream }: Position): boolean {
  return stream.startsWith(RECEIPT_MARK);
}

/** Returns a lower bound for the number of earlier messages in a stream. */
export function countEarlier({ stream, sequence }: Position): number {
  return stream.endsWith(ROUND_MARK) ? sequence % 1000 : 0;
}

export class Numbering {
  readonly #next = new Lru<Position>(MAX_STREAMS);

  constructor(private readonly asksForReceipts = false) {}

  next(to: string): Position {
    // A stream that begins at the time in microseconds sorts behind those of earlier runs.
    const position = this.#next.get(to) ?? { stream: this.#newStream(), sequence: Date.now() * 1000 };
    this.#next.set(to, { ...position, sequence: position.sequence + 1 });
    return position;
  }

  #newStream(): string {
    const start = this.asksForReceipts ? RECEIPT_MARK + bytesToHex(nonce(4)) : bytesToHex(nonce(12));
    return start + ROUND_MARK;
  }
}
