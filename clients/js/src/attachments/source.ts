/** Reads a `Blob` or a stream in chunks of one size. */

import { isBytes } from "@noble/ciphers/utils.js";
import { invalid } from "../arguments.js";
import { WaystationError } from "../errors.js";
import type { AttachmentSource } from "../types.js";
import type { Task } from "./task.js";

type Read = () => Promise<{ done?: boolean; value?: unknown }>;

export class Source {
  /** Only a `Blob` can be read again. */
  readonly blob?: Blob & { name?: string };
  readonly size?: number;
  readonly #read?: Read;

  /** A stream is cancelled when the task ends. */
  constructor(input: AttachmentSource, size: number | undefined, private readonly task: Task) {
    if (size !== undefined && !(Number.isSafeInteger(size) && size >= 0)) throw invalid("size must be a whole number");
    const given = Object(input) as AttachmentSource;
    if ("getReader" in given) {
      if (given.locked) throw invalid("the stream is being read already");
      const reader = given.getReader();
      this.#read = readAhead(() => reader.read());
      task.onEnd((error) => void reader.cancel(error).catch(() => {}));
    } else if (Symbol.asyncIterator in given) {
      const iterator = given[Symbol.asyncIterator]();
      this.#read = readAhead(() => iterator.next());
      task.onEnd(() => void Promise.allSettled([iterator.return?.()]));
    } else if (typeof given.size === "number" && typeof given.slice === "function") {
      this.blob = given;
    } else {
      throw invalid("the file must be a Blob, a ReadableStream or an async iterable; wrap bytes in a Blob");
    }
    this.size = this.blob?.size ?? size;
  }

  /** Yields at least one chunk, of which only the last may be shorter. Throws `source_failed`. */
  async *chunks(chunkBytes: number): AsyncGenerator<Uint8Array> {
    let [chunk, filled, total] = [new Uint8Array(chunkBytes), 0, 0];
    for (let piece; (piece = await this.task.race(this.#next(total, chunkBytes))); ) {
      total += piece.length;
      if (total > (this.size ?? Infinity)) break;
      // A stream may reuse its buffer, so only the slices of a `Blob` need no copy.
      if (this.blob && filled === 0 && piece.length === chunkBytes) {
        yield piece;
        continue;
      }
      while (piece.length > 0) {
        const part = piece.subarray(0, chunkBytes - filled);
        chunk.set(part, filled);
        piece = piece.subarray(part.length);
        if ((filled += part.length) < chunkBytes) continue;
        yield chunk;
        [chunk, filled] = [new Uint8Array(chunkBytes), 0];
      }
    }
    if (total !== (this.size ?? total)) throw new WaystationError("source_failed", `its size is not ${this.size}`);
    if (filled > 0 || total === 0) yield chunk.subarray(0, filled);
  }

  async #next(offset: number, bytes: number): Promise<Uint8Array | undefined> {
    try {
      if (this.blob) {
        const piece = new Uint8Array(await this.blob.slice(offset, offset + bytes).arrayBuffer());
        return piece.length > 0 ? piece : undefined;
      }
      const { done, value } = await this.#read!();
      if (done) return undefined;
      if (isBytes(value)) return value;
      throw new Error("the stream must yield Uint8Arrays");
    } catch (cause) {
      throw new WaystationError("source_failed", undefined, cause);
    }
  }
}

/** Starts the first read at once, because a stream of Node that fails before it has a reader ends the process. */
function readAhead(read: Read): Read {
  const early = [read()];
  void Promise.allSettled(early);
  return () => early.pop() ?? read();
}
