/** Fetches a file at most one window ahead of its reader, and checks each chunk before it is passed on. */

import { asError, WaystationError } from "../errors.js";
import type { Attempt, Channel, Request } from "./channel.js";
import { CHUNK_OVERHEAD, chunkLength, countChunks, openFileChunk, type Pointer } from "./format.js";
import type { Task } from "./task.js";
import { MAX_IN_FLIGHT } from "./window.js";

export interface DownloadPlan {
  owner: string;
  pointer: Pointer;
  offset: number;
  progressed(received: number): void;
}

export function download(plan: DownloadPlan, task: Task, channel: Channel): ReadableStream<Uint8Array<ArrayBuffer>> {
  if (!globalThis.ReadableStream) throw new WaystationError("platform", "load a polyfill for ReadableStream");
  const pieces = fetchPieces(plan, task, channel);
  return new ReadableStream({
    async pull(controller) {
      try {
        const { done, value } = await task.race(pieces.next());
        if (!done) return controller.enqueue(value);
        controller.close();
        task.end();
      } catch (cause) {
        const error = asError(cause, "platform");
        task.end(error);
        throw error;
      }
    },
    cancel: () => task.end(),
  }, { highWaterMark: 0 });
}

async function* fetchPieces(plan: DownloadPlan, task: Task, channel: Channel) {
  const { owner, pointer, offset } = plan;
  if (offset > 0 && offset === pointer.size) return;
  const request = (index: number): Request => ({
    payload: { type: "AttachmentFetch", owner_id: owner, attachment_id: pointer.id, index },
    answerBytes: chunkLength(pointer, index) + CHUNK_OVERHEAD,
  });
  const count = countChunks(pointer);
  const ahead: Promise<Attempt>[] = [];
  for (let index = Math.floor(offset / pointer.chunkBytes); index < count; index++) {
    while (ahead.length < Math.min(MAX_IN_FLIGHT, count - index)) {
      ahead.push(channel.attempt(request(index + ahead.length), task));
    }
    const data = await openFileChunk(pointer, index, await channel.complete(request(index), task, ahead.shift()));
    const start = index * pointer.chunkBytes;
    plan.progressed(start + data.length);
    yield data.subarray(Math.max(0, offset - start));
  }
}
