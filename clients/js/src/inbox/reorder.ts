/**
 * Restores the order of a sender whose messages come from several regions, of which the nearest delivers first.
 *
 * A message with a gap before it is *held*, together with its sender's later ones, until the gap is filled or the relay
 * has delivered all that it can reach. Most gaps are never filled, because their messages have expired or an earlier
 * client has had them. The relay then says so at once, so the other senders *pause* for a moment to keep their places.
 */

import { Lru } from "../lru.js";
import { countEarlier } from "../numbering.js";
import { type Timer } from "../time.js";
import { type Handled, MAX_STREAMS, type Origin } from "./handled.js";

/** A node that is silent for this long is waiting for another region. */
const PAUSE_MS = 100;

export interface Relay {
  isConnected(): boolean;
  /** Has the relay deliver all that it has stored so far. Resolves with `false` if it could not be asked. */
  search(): Promise<boolean>;
}

interface Entry {
  message: Origin;
  /** The place in the order of arrival. A message that is sorted in shares the place of the one behind it. */
  place: number;
  dispatch(): void;
}

export class ReorderBuffer {
  readonly #held = new Map<string, Entry[]>();
  /** For each stream, the number after the highest that was dispatched. */
  readonly #next = new Lru<number>(MAX_STREAMS);
  #places = 0;
  #pause?: { timer: Timer; endsBy: number };
  #timeout?: Timer;
  #progress = Promise.withResolvers<void>();
  #isSearching = false;

  constructor(
    private readonly limits: { answerTimeoutMs: number; stallTimeoutMs: number },
    private readonly handled: Handled,
    private readonly relay: Relay,
  ) {}

  /** Calls `dispatch` when it is the message's turn, which is usually at once. */
  add(message: Origin, dispatch: () => void): void {
    const [wasEmpty, queue] = [this.#held.size === 0, this.#held.get(message.from) ?? []];
    const index = indexFor(message, queue);
    queue.splice(index, 0, { message, place: queue[index]?.place ?? this.#places++, dispatch });
    this.#held.set(message.from, queue);
    if (!this.#pause) this.#release([message.from]);
    if (wasEmpty && this.#held.size > 0) {
      this.#pauseUntil(performance.now() + this.limits.stallTimeoutMs);
      this.#restartTimeout();
    }
    void this.search();
  }

  /** Notes a chunk of the first backlog. While they keep coming, the pause lasts, and a gap may be closing. */
  extend(chunk: Origin): void {
    if (this.#pause) this.#pauseUntil(this.#pause.endsBy);
    const first = this.#held.get(chunk.from)?.[0]?.message;
    if (first?.stream === chunk.stream && chunk.sequence < first.sequence) this.#restartTimeout();
  }

  /** Asks the relay about the gaps. One search covers all messages that have arrived before it. */
  async search(): Promise<void> {
    if (this.#isSearching) return;
    this.#isSearching = true;
    while (this.#held.size > 0) {
      const places = this.#places;
      if (!(await this.relay.search())) break;
      this.flush(places);
    }
    this.#isSearching = false;
  }

  /** Ends the pause, and gives up the gaps of the messages before a place. */
  flush(before = this.#places): void {
    clearTimeout(this.#pause?.timer);
    this.#pause = undefined;
    this.#release([...this.#held.keys()], before);
  }

  /** Waits until the messages that have arrived so far are dispatched. */
  async drained(): Promise<void> {
    const places = this.#places;
    while ([...this.#held.values()].some(([first]) => first!.place < places)) await this.#progress.promise;
  }

  stop(): void {
    clearTimeout(this.#pause?.timer);
    clearTimeout(this.#timeout);
    this.#held.clear();
  }

  #release(senders: string[], before = 0): void {
    const released = senders.flatMap((sender) => {
      const queue = this.#held.get(sender)!;
      let count = 0;
      while (count < queue.length && this.#passes(queue[count]!, before)) count++;
      if (count === queue.length) this.#held.delete(sender);
      return queue.splice(0, count);
    });
    for (const entry of released.sort((a, b) => a.place - b.place)) entry.dispatch();
    if (this.#held.size === 0) clearTimeout(this.#timeout);
    this.#progress.resolve();
    this.#progress = Promise.withResolvers();
  }

  /** Returns whether the message may be dispatched, and if so counts it as dispatched. */
  #passes({ message, place }: Entry, before: number): boolean {
    const key = `${message.from}.${message.stream}`;
    const known = Math.max(this.#next.get(key) ?? 0, this.handled.nextOf(message) ?? 0);
    const hasGap = known > 0 ? message.sequence > known : countEarlier(message) > 0;
    if (hasGap && place >= before) return false;
    this.#next.set(key, Math.max(known, message.sequence + 1));
    return true;
  }

  #pauseUntil(endsBy: number): void {
    clearTimeout(this.#pause?.timer);
    const leftMs = endsBy - performance.now();
    if (leftMs <= 0) return this.flush(0);
    this.#pause = { timer: setTimeout(() => this.flush(0), Math.min(PAUSE_MS, leftMs)), endsBy };
  }

  /** On a slow line, a short visit may never see the end of the backlog, and must still get on. */
  #restartTimeout(): void {
    const places = this.#places;
    clearTimeout(this.#timeout);
    if (this.#held.size === 0) return;
    this.#timeout = setTimeout(() => {
      if (this.relay.isConnected()) this.flush(places);
      this.#restartTimeout();
    }, this.limits.answerTimeoutMs);
  }
}

/** Streams have unrelated numbers, so a message passes only the later ones of its own, and what came after those. */
function indexFor({ stream, sequence }: Origin, queue: Entry[]): number {
  let index = queue.length;
  for (let at = queue.length - 1; at >= 0; at--) {
    const other = queue[at]!.message;
    if (other.stream !== stream) continue;
    if (other.sequence <= sequence) break;
    index = at;
  }
  return index;
}
