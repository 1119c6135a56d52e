/**
 * Asks `isBlocked` at a sender's turn, and lets a verdict that destroys mail stand only on complete knowledge.
 *
 * Any message that is not handled yet may be the one that lets the sender in, even one that the relay cannot reach at
 * the moment. The sender's messages are therefore *postponed*, and stay at the relay. Their turns are *settled* once
 * the relay has delivered all that was stored before they arrived, and the application has handled it. Only the answer
 * that `isBlocked` gives after that counts.
 */

import type { Reason } from "../errors.js";
import type { RefusedSenders } from "../refused-senders.js";
import { backoff } from "../time.js";
import type { Options, Verdict } from "../types.js";
import type { Dispatcher } from "./dispatcher.js";

const LONGEST_BACKOFF_MS = 15_000;

/** The inbox's knowledge. Both calls wait, and resolve with the reason if something is missing. */
export interface Backlog {
  /** Waits until the relay has delivered all that it has stored so far. */
  delivered(): Promise<Reason | undefined>;
  /** Waits until the application has handled all that has arrived, except for the postponed messages. */
  handled(): Promise<Reason | undefined>;
}

export class Verdicts {
  readonly #postponed = new Set<string>();
  #turns = 0;
  #settledTurns = 0;
  /** Whether the application has had a message since the postponed senders were last asked about. */
  #hasNews = false;
  #hasLetIn = false;
  #round: Promise<Reason | undefined> = Promise.resolve(undefined);
  #nextRoundAt = 0;
  #failures = 0;

  constructor(
    private readonly options: Options,
    private readonly dispatcher: Dispatcher,
    private readonly backlog: Backlog,
    private readonly refused: RefusedSenders,
  ) {}

  isPostponed(sender: string): boolean {
    return this.#postponed.has(sender);
  }

  /**
   * A blocked sender's blobs are deleted, so no other value counts than the two that say so. An exception is no
   * verdict, and is passed on.
   */
  async ask(sender: string): Promise<Verdict> {
    const verdict = await this.options.isBlocked?.(sender);
    return verdict === "refuse" ? verdict : verdict === true;
  }

  /** Runs `work` with the verdict that stands. `blobId` names one of the sender's blobs, in case it is refused. */
  inTurn(sender: string, blobId: () => string | undefined, work: (isBlocked: boolean) => Promise<void> | void): void {
    const turn = this.#turns++;
    this.dispatcher.add(sender, async () => {
      const isSettled = turn < this.#settledTurns;
      const verdict = await this.ask(sender);
      if (verdict && !isSettled) {
        this.#postponed.add(sender);
        return "later";
      }
      if (this.#postponed.delete(sender) && !verdict) this.#hasLetIn = true;
      this.refused.follow(sender, verdict, blobId());
      await work(verdict !== false);
      this.#hasNews ||= !verdict;
    });
  }

  /** Is called every second, so that postponed messages go on as soon as they may. */
  poll(): void {
    if (this.#postponed.size === 0) return;
    if (this.#hasNews) this.#askAgain();
    if (performance.now() >= this.#nextRoundAt) void this.settle();
  }

  /** Tries to decide about the postponed messages, and resolves with the reason if that is not possible yet. */
  settle(): Promise<Reason | undefined> {
    this.#nextRoundAt = Infinity;
    return (this.#round = this.#round.then(async () => {
      const reason = this.#postponed.size > 0 ? await this.#settle() : undefined;
      this.#failures = reason ? this.#failures + 1 : 0;
      this.#nextRoundAt = performance.now() + backoff(this.#failures, LONGEST_BACKOFF_MS);
      return reason;
    }));
  }

  async #settle(): Promise<Reason | undefined> {
    const turns = this.#turns;
    const gap = await this.backlog.delivered();
    await this.backlog.handled();
    let unhandled: Reason | undefined;
    // A sender who is let in may introduce another. The user may also have changed the list.
    do {
      this.#hasLetIn = false;
      this.#askAgain();
      unhandled = await this.backlog.handled();
    } while (this.#hasLetIn);
    if (unhandled || this.#postponed.size === 0) return unhandled;
    if (gap) return gap;
    this.#settledTurns = turns;
    this.#askAgain();
    return this.backlog.handled();
  }

  #askAgain(): void {
    this.#hasNews = false;
    this.dispatcher.resumePostponed();
  }
}
