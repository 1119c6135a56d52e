/**
 * Hands each message to the application once, and waits for the store once for a *run* of messages.
 *
 * The acknowledgments of a run wait until it is recorded, and so do the handlers of the next one. A crash therefore
 * loses nothing, and repeats one run at most.
 */

import type { Records } from "../stores/records.js";
import type { Timer } from "../time.js";
import { Claims } from "./claims.js";
import type { Handled, Origin } from "./handled.js";

const MAX_RUN_MS = 50;
const MAX_RUN_MESSAGES = 128;
/** Beyond this number, the claims follow the length of the runs, so that slow handlers waste few of them. */
const MIN_CLAIMED_AHEAD = 8;

/** Gets `Message.missing`. */
type Handle = (missing: number) => Promise<void>;
/** Must not reject. */
type Release = () => Promise<void>;

interface Run {
  endsAt: number;
  timer: Timer;
  messages: Origin[];
  releases: Release[];
}

export class Runs {
  readonly #claims?: Claims;
  /** Oldest first, up to the current one. */
  readonly #unrecorded: Run[] = [];
  #current?: Run;
  #lastLength = 0;
  /** Is set while the store is being written. */
  #recording?: Promise<void>;
  #released = Promise.resolve();

  /** `waiting` lists the messages whose turns are to come, in their order. */
  constructor(
    private readonly handled: Handled,
    private readonly records: Records,
    private readonly waiting: () => Iterable<Origin>,
  ) {
    // A claim begins a run, whose end frees it, so two tabs cannot wait for each other's locks for ever.
    if (records.isShared) this.#claims = new Claims(records, handled, () => this.#begin());
  }

  /** Whether the message is handled and the store knows that, so that a duplicate may be acknowledged. */
  hasRecorded(message: Origin): boolean {
    const isIn = ({ messages }: Run): boolean => messages.some((other) => isSame(message, other));
    return this.handled.has(message) && !this.#unrecorded.some(isIn);
  }

  /** Runs `handle` unless the message is handled already, here or in another tab. */
  async once(message: Origin, handle: Handle): Promise<void> {
    if (!this.records.hasStore) return this.#handle(message, handle);
    let run: Run | undefined;
    const inRun = async (): Promise<void> => {
      while (this.#recording) await this.#recording;
      run = this.#begin();
      await this.#handle(message, handle);
    };
    try {
      if (this.#claims?.covers(message) === false) this.#claimAhead(this.#claims, message);
      await (this.#claims?.use(message, inRun) ?? inRun());
    } finally {
      // A handler that has outlasted its run is recorded at once. The timer of a hidden tab may be late.
      const current = this.#begin();
      const isOver = current.messages.length >= MAX_RUN_MESSAGES || performance.now() >= current.endsAt;
      if (current !== run || isOver) void this.end();
    }
  }

  /** Calls `release` as soon as all messages that have been handled are recorded. */
  whenRecorded(release: Release): Promise<void> | void {
    const last = this.#unrecorded.at(-1);
    if (!last) return release();
    last.releases.push(release);
  }

  /** Ends the current run early. Resolves when all messages that have been handled are recorded and released. */
  end(): Promise<void> {
    const run = this.#current;
    if (!run) return this.#released;
    this.#current = undefined;
    this.#lastLength = run.releases.length;
    clearTimeout(run.timer);
    const unlock = this.#claims?.takeIdle();
    const recording = (this.#recording = this.#record(run, this.#recording));
    const releasing = recording.then(() => {
      if (this.#recording === recording) this.#recording = undefined;
      this.#unrecorded.shift();
      unlock?.();
      return Promise.all(run.releases.map((release) => release()));
    });
    return (this.#released = Promise.all([this.#released, releasing]).then(() => {}));
  }

  #begin(): Run {
    if (this.#current) return this.#current;
    const timer = setTimeout(() => void this.end(), MAX_RUN_MS);
    this.#current = { endsAt: performance.now() + MAX_RUN_MS, timer, messages: [], releases: [] };
    this.#unrecorded.push(this.#current);
    return this.#current;
  }

  async #handle(message: Origin, handle: Handle): Promise<void> {
    if (this.handled.has(message)) return;
    await handle(this.handled.missingBefore(message));
    this.handled.add(message);
    if (this.records.hasStore) this.#begin().messages.push(message);
  }

  /** If the store fails, the acknowledgments are the best protection against duplicates, so they still follow. */
  async #record({ messages }: Run, previous?: Promise<void>): Promise<void> {
    await previous;
    await this.handled.save(messages);
  }

  /** Asks for the next messages' locks and records together with those of this one. */
  #claimAhead(claims: Claims, message: Origin): void {
    claims.prepare(message);
    let count = Math.max(MIN_CLAIMED_AHEAD, 2 * this.#lastLength, 2 * (this.#current?.releases.length ?? 0));
    for (const next of this.waiting()) {
      if (count-- === 0) return;
      claims.prepare(next);
    }
  }
}

function isSame(one: Origin, other: Origin): boolean {
  return one.sequence === other.sequence && one.stream === other.stream && one.from === other.from;
}
