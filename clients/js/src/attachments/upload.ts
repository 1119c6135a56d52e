/** Brings one file to the relay: it stores the chunks, and then the list of recipients. */

import { bytesToHex, concatBytes, hexToBytes } from "@noble/ciphers/utils.js";
import { primitives } from "../crypto/index.js";
import { asError, WaystationError } from "../errors.js";
import { checkLifetime, checkSize } from "../outbox/transfer.js";
import type { Records } from "../stores/records.js";
import { secondsUntil } from "../time.js";
import type { Channel } from "./channel.js";
import { type Checkpoint, keyOf, loadCheckpoints, newCheckpoint } from "./checkpoints.js";
import { CHUNK_BYTES, CHUNK_OVERHEAD, MAX_CHUNKS, pointerLength, sealFileChunk } from "./format.js";
import type { Description, Pointer } from "./format.js";
import type { Releases } from "./releases.js";
import type { Source } from "./source.js";
import { Task } from "./task.js";
import { MAX_IN_FLIGHT } from "./window.js";

/** The relay finishes no upload that began more than 20 hours ago, so a later start would hardly get through. */
const RESUMABLE_MS = 19 * 3_600_000;
const MAX_PASSES = 3;
/** A file that can be read again starts over if it has changed, or if the relay cannot find all its chunks. */
const STARTS_OVER = ["source_changed", "not_found", "unavailable"];

export interface UploadPlan {
  source: Source;
  description: Description;
  recipients: string[];
  resumeKey?: string;
  expiresAt?: number;
  progressed(sent: number): void;
}

export class Upload {
  #state: Checkpoint;

  constructor(
    readonly plan: UploadPlan,
    readonly task: Task,
    private readonly channel: Channel,
    private readonly releases: Releases,
    private readonly records: Records,
  ) {
    this.#state = newCheckpoint(plan.resumeKey, plan.expiresAt);
  }

  get state(): Readonly<Checkpoint> {
    return this.#state;
  }

  async run(): Promise<Pointer> {
    const { resumeKey, recipients, source } = this.plan;
    const saved = resumeKey ? await loadCheckpoints(this.records) : [];
    this.#state = saved.find((each) => each.resumeKey === resumeKey) ?? this.#state;
    this.task.endAt(this.#state.expiresAt, "expired");
    const isForOthers = (this.#state.recipients ?? recipients).join() !== recipients.join();
    if (isForOthers || Date.now() - this.#state.startedAt > RESUMABLE_MS) this.#discard();
    for (let passes = 1; ; passes++) {
      try {
        return await this.#transfer();
      } catch (cause) {
        const mayStartOver = source.blob && STARTS_OVER.includes(asError(cause, "platform").reason);
        if (!mayStartOver || passes === MAX_PASSES) throw cause;
        this.#discard();
      }
    }
  }

  /** Gives the upload up for good. */
  async cancel(): Promise<void> {
    this.#discard();
    await this.forget();
  }

  /** Saves the last confirmations, which would otherwise be written only with the next chunk. */
  async suspend(): Promise<void> {
    if (this.plan.resumeKey && this.#state.sent > 0) await this.records.put(keyOf(this.plan.resumeKey), this.#state);
  }

  async forget(): Promise<void> {
    if (this.plan.resumeKey) await this.records.delete(keyOf(this.plan.resumeKey));
  }

  #discard(): void {
    // If the withdrawal fails, the chunks expire.
    if (this.#state.sent > 0) this.releases.withdraw(this.#state.id).catch(() => {});
    this.#state = newCheckpoint(this.plan.resumeKey, this.#state.expiresAt);
  }

  async #save(task: Task): Promise<void> {
    if (task.error) throw task.error;
    if (this.plan.resumeKey) await this.records.put(keyOf(this.plan.resumeKey), this.#state);
  }

  async #transfer(): Promise<Pointer> {
    const [state, { description, recipients, source }] = [this.#state, this.plan];
    await this.#save(this.task);
    this.plan.progressed(0);
    const { limits, offer } = await this.channel.node(this.task);
    const chunkBytes = (state.chunkBytes ??= Math.min(CHUNK_BYTES.usual, limits.blobBytes - CHUNK_OVERHEAD));
    const maxBytes = Math.min(offer.attachmentBytes ?? Infinity, MAX_CHUNKS * chunkBytes);
    if (maxBytes === 0 || chunkBytes < CHUNK_BYTES.least) {
      throw new WaystationError("unsupported", "its settings allow no attachments");
    }
    checkFits(source.size ?? 0, maxBytes);
    const tooLarge = checkSize(pointerLength(description), { isPointer: true }, limits);
    if (tooLarge) throw tooLarge;
    const tooLong = checkLifetime(state.expiresAt, limits.attachmentTtlSecs);
    if (tooLong) throw tooLong;

    const size = await this.#step((pass) => this.#storeChunks(chunkBytes, maxBytes, pass));
    state.recipients = recipients;
    await this.#save(this.task);
    await this.#step((step) => this.#finish(step));
    this.task.waitsFor(undefined);
    return { ...description, id: state.id, key: state.key, size, chunkBytes };
  }

  /** Fails unless the relay has all chunks. */
  async #finish(step: Task): Promise<void> {
    const [{ id, sent, expiresAt }, { recipients }] = [this.#state, this.plan];
    // The chunks that the relay cannot reach may never come back.
    step.onStuck = (obstacle) => step.end(obstacle);
    const payload = { type: "AttachmentFinish", attachment_id: id, chunks: sent, recipient_ids: recipients };
    await this.channel.complete({ payload: { ...payload, ttl_secs: secondsUntil(expiresAt) } }, step);
  }

  /** Runs work whose failure ends only this pass over the file, since another may follow. */
  #step<T>(work: (step: Task) => Promise<T>): Promise<T> {
    const step = new Task(undefined, (obstacle) => this.task.waitsFor(obstacle));
    this.task.onEnd((error) => step.end(error));
    return step.race(work(step)).finally(() => step.end());
  }

  /** Reads the whole file, sends the chunks that are not stored yet, and returns its size. */
  async #storeChunks(chunkBytes: number, maxBytes: number, pass: Task): Promise<number> {
    const state = this.#state;
    const inFlight: Promise<void>[] = [];
    /** The chunks that wait for the proof that the file is still the same. */
    const held: { index: number; data: Uint8Array }[] = [];
    let [count, size, digest] = [0, 0, ""];
    for await (const data of this.plan.source.chunks(chunkBytes)) {
      checkFits((size += data.length), maxBytes);
      if (state.resumeKey) digest = bytesToHex(await primitives.hashSoon(concatBytes(hexToBytes(digest), data)));
      if (count >= state.stored) held.push({ index: count, data });
      if (++count < state.sent) continue;
      const hasChanged = count === state.sent ? digest !== state.digest : state.recipients !== undefined;
      if (hasChanged) throw new WaystationError("source_changed");
      Object.assign(state, { sent: count, digest });
      await this.#save(pass);
      for (const { index, data } of held.splice(0)) {
        const payload = { type: "AttachmentStore", attachment_id: state.id, ttl_secs: secondsUntil(state.expiresAt) };
        const request = { payload: { ...payload, index }, data: await sealFileChunk(state, index, data) };
        const [attempt, end] = [this.channel.attempt(request, pass), index * chunkBytes + data.length];
        // Only the oldest chunk is repeated, so a relay that refuses is not asked for each one in flight.
        const stored = Promise.resolve(inFlight.at(-1)).then(async () => {
          await this.channel.complete(request, pass, attempt);
          state.stored = index + 1;
          this.task.waitsFor(undefined);
          this.plan.progressed(end);
        });
        stored.catch((cause: unknown) => pass.end(asError(cause, "platform")));
        if (inFlight.push(stored) === MAX_IN_FLIGHT) await inFlight.shift();
      }
    }
    if (count < state.sent) throw new WaystationError("source_changed");
    if (inFlight.length === 0) this.plan.progressed(size);
    await inFlight.at(-1);
    return size;
  }
}

function checkFits(bytes: number, maxBytes: number): void {
  if (bytes > maxBytes) throw new WaystationError("too_large", `the relay takes files of up to ${maxBytes} bytes`);
}
