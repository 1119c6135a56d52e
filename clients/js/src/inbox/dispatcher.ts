/**
 * Runs the application's handlers one at a time, in the order of arrival, and until they pass.
 *
 * A sender whose job throws, or whose handler stalls, is *set aside*: its later jobs wait for that one, and the other
 * senders go on.
 */

import { type Report, WaystationError } from "../errors.js";
import { timeSlice } from "../slices.js";
import { backoff, type Timer } from "../time.js";

const LONGEST_BACKOFF_MS = 60_000;
/** Outside its handler, a job waits only for locks, stores and ciphers. They may be slow, but not for this long. */
const LONGEST_STEP_MS = 30_000;

/** A job that resolves with "later" is *postponed* with its sender's later ones, until `resumePostponed` is called. */
export type Work = () => Promise<"later" | void>;

/** Is thrown by a job that has failed in the library's own work, and not in a handler. */
export class OwnFailure extends WaystationError {}

/** The unfinished jobs of one sender, of which there is at least one. */
interface Lane {
  sender: string;
  jobs: { number: number; work: Work }[];
  failures: number;
  running?: Promise<void>;
  retry?: Timer;
}

export class Dispatcher {
  readonly #lanes = new Map<string, Lane>();
  /** The lanes whose first job may run, in the order of those jobs. */
  readonly #ready: Lane[] = [];
  readonly #postponed = new Set<Lane>();
  /** The lane whose job keeps all others waiting. */
  #turn?: Lane;
  /** The time that the job gets before its turn ends. */
  #allowedMs = 0;
  #turnEndsAt = 0;
  /** Fires no later than the turn ends. Quick jobs share it, because a timer for each step costs more than they do. */
  #stall?: { timer: Timer; firesAt: number };
  #progress = Promise.withResolvers<void>();
  #count = 0;
  #isStopped = false;

  /** `onIdle` is called when a job has ended or stalled, and no other may start. */
  constructor(private readonly stallMs: number, private readonly report: Report, private readonly onIdle: () => void) {}

  add(sender: string, work: Work): void {
    const lane = this.#lanes.get(sender) ?? { sender, jobs: [], failures: 0 };
    this.#lanes.set(sender, lane);
    if (lane.jobs.push({ number: this.#count++, work }) === 1) this.#schedule(lane);
    this.#next();
  }

  /** Runs a handler within the job of `sender`. Only here does the short timeout apply. */
  async timed<T>(sender: string, handler: () => T): Promise<Awaited<T>> {
    if (this.#turn?.sender === sender) this.#allow(this.stallMs);
    try {
      return await handler();
    } finally {
      if (this.#turn?.sender === sender) this.#allow(Math.max(this.stallMs, LONGEST_STEP_MS));
    }
  }

  /** Starts the running job's timeout anew, because the library has kept the device busy. */
  extendTurn(): void {
    if (this.#turn) this.#allow(this.#allowedMs);
  }

  resumePostponed(): void {
    for (const lane of this.#postponed) this.#schedule(lane);
    this.#postponed.clear();
    this.#next();
  }

  /** Waits for the jobs that are queued now, but not for retries. Returns whether all have passed or are postponed. */
  async drained(): Promise<boolean> {
    const count = this.#count;
    const isLeft = (lane: Lane): boolean => firstOf(lane) < count && !this.#postponed.has(lane);
    while (some(this.#lanes.values(), (lane) => isLeft(lane) && lane.failures === 0)) await this.#progress.promise;
    return !some(this.#lanes.values(), isLeft);
  }

  /** Starts no more jobs, and waits for those that run. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    clearTimeout(this.#stall?.timer);
    const lanes = [...this.#lanes.values()];
    for (const lane of lanes) clearTimeout(lane.retry);
    for (const lane of lanes) await lane.running;
  }

  #schedule(lane: Lane): void {
    let [low, high] = [0, this.#ready.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (firstOf(this.#ready[middle]!) < firstOf(lane)) low = middle + 1;
      else high = middle;
    }
    this.#ready.splice(low, 0, lane);
  }

  #next(): void {
    const lane = this.#turn || this.#isStopped ? undefined : this.#ready.shift();
    if (!lane) return;
    this.#turn = lane;
    this.#allow(Math.max(this.stallMs, LONGEST_STEP_MS));
    lane.running = this.#run(lane);
  }

  #allow(ms: number): void {
    this.#allowedMs = ms;
    this.#turnEndsAt = performance.now() + ms;
    if (this.#turnEndsAt < (this.#stall?.firesAt ?? Infinity)) this.#watch(ms);
  }

  #watch(ms: number): void {
    clearTimeout(this.#stall?.timer);
    if (this.#isStopped) return;
    const check = (): void => {
      const leftMs = this.#turnEndsAt - performance.now();
      this.#stall = undefined;
      if (this.#turn && leftMs > 0) this.#watch(leftMs);
      else if (this.#turn) this.#endTurn(this.#turn);
    };
    this.#stall = { timer: setTimeout(check, ms), firesAt: this.#turnEndsAt };
  }

  async #run(lane: Lane): Promise<void> {
    try {
      // The job also begins outside the caller's stack, as it would if it had to wait for its turn.
      await timeSlice();
      if (this.#isStopped) return;
      const outcome = await lane.jobs[0]!.work();
      lane.failures = 0;
      if (outcome !== "later") lane.jobs.shift();
      if (lane.jobs.length === 0) this.#lanes.delete(lane.sender);
      else if (outcome === "later") this.#postponed.add(lane);
      else this.#schedule(lane);
    } catch (cause) {
      if (this.#isStopped) return;
      this.report(cause instanceof OwnFailure ? cause : new WaystationError("handler_failed", undefined, cause));
      lane.retry = setTimeout(() => {
        this.#schedule(lane);
        this.#next();
      }, backoff(lane.failures++, LONGEST_BACKOFF_MS));
    }
    this.#endTurn(lane);
    this.#progress.resolve();
    this.#progress = Promise.withResolvers();
  }

  #endTurn(lane: Lane): void {
    if (this.#turn === lane) this.#turn = undefined;
    this.#next();
    if (!this.#turn) this.onIdle();
  }
}

function firstOf(lane: Lane): number {
  return lane.jobs[0]!.number;
}

function some(lanes: Iterable<Lane>, holds: (lane: Lane) => boolean): boolean {
  for (const lane of lanes) if (holds(lane)) return true;
  return false;
}
