/** On a stream, each message has its length in front, as an unsigned varint. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { MAX_FRAME_BYTES } from "../relay/protocol.js";

const MAX_LENGTH_BYTES = 4;

export function withLength(message: Uint8Array): Uint8Array {
  const prefix = [];
  let rest = message.length;
  for (; rest >= 0x80; rest >>>= 7) prefix.push((rest & 0x7f) | 0x80);
  return concatBytes(Uint8Array.of(...prefix, rest), message);
}

export class MessageReader {
  #length = 0;
  #lengthBytes = 0;
  #message?: Uint8Array<ArrayBuffer>;
  #filled = 0;

  /** Yields the messages that these bytes complete. Throws at a length that no relay sends. */
  *read(bytes: Uint8Array): Generator<ArrayBuffer> {
    for (let at = 0; at < bytes.length; ) {
      this.#message ??= this.#readLength(bytes[at++]!);
      if (!this.#message) continue;
      const part = bytes.subarray(at, at + this.#length - this.#filled);
      this.#message.set(part, this.#filled);
      this.#filled += part.length;
      at += part.length;
      if (this.#filled < this.#length) return;
      const { buffer } = this.#message;
      this.#message = undefined;
      this.#length = this.#lengthBytes = this.#filled = 0;
      yield buffer;
    }
  }

  /** Returns room for the message if this byte is the last of its length. */
  #readLength(byte: number): Uint8Array<ArrayBuffer> | undefined {
    this.#length |= (byte & 0x7f) << (7 * this.#lengthBytes++);
    if (this.#length > MAX_FRAME_BYTES || this.#lengthBytes > MAX_LENGTH_BYTES) {
      throw new Error("a message is too long");
    }
    return byte < 0x80 ? new Uint8Array(this.#length) : undefined;
  }
}
