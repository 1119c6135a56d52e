/** Remembers which messages the application has handled. Beyond its bounds it risks a duplicate, and never a loss. */

import type { Report } from "../errors.js";
import { Lru } from "../lru.js";
import { countEarlier, type Position } from "../numbering.js";
import type { Records } from "../stores/records.js";
import { covers, type Ranges, withRange } from "./ranges.js";

const PREFIX = "handled.";
export const MAX_STREAMS = 10_000;
const MAX_RANGES = 128;

export type Origin = Position & { from: string };

interface Header {
  ranges: Ranges;
  updatedAt: number;
}

export class Handled {
  readonly #streams = new Lru<Ranges>(MAX_STREAMS);

  constructor(private readonly records: Records, private readonly report: Report) {}

  async restore(prefix = PREFIX): Promise<void> {
    const saved = await this.records.list<Header>(prefix);
    saved.sort((a, b) => a.header.updatedAt - b.header.updatedAt);
    for (const { key, header } of saved) this.#merge(key, header.ranges);
  }

  /** Learns what other tabs have handled of the message's stream. */
  async refresh(message: Origin): Promise<void> {
    if (this.records.isShared) await this.restore(keyOf(message));
  }

  has(message: Origin): boolean {
    return covers(this.#streams.get(keyOf(message)) ?? [], message.sequence, message.sequence + 1);
  }

  /** Returns the number after the highest one that is handled in the message's stream. */
  nextOf(message: Origin): number | undefined {
    return this.#streams.get(keyOf(message))?.at(-1)?.[1];
  }

  /** Returns `Message.missing`. */
  missingBefore(message: Origin): number {
    const next = this.nextOf(message);
    if (next !== undefined) return Math.max(0, message.sequence - next);
    // Without a store, an earlier client may have handled the beginning of the stream.
    return this.records.isPersistent ? countEarlier(message) : 0;
  }

  /** The store learns of the message only through `save`. */
  add(message: Origin): void {
    this.#merge(keyOf(message), [[message.sequence, message.sequence + 1]]);
  }

  /** Writes the records of these messages' streams, all at once. It only reports a failure. */
  async save(messages: Origin[]): Promise<void> {
    await Promise.all([...new Set(messages.map(keyOf))].map((key) => {
      const header: Header = { ranges: this.#streams.get(key) ?? [], updatedAt: Date.now() };
      return this.records.put(key, header).catch(this.report);
    }));
  }

  #merge(key: string, added: Ranges): void {
    let ranges = this.#streams.get(key) ?? [];
    for (const [start, end] of added) ranges = withRange(ranges, start, end).slice(-MAX_RANGES);
    const evicted = this.#streams.set(key, ranges);
    if (evicted) void this.records.delete(evicted);
  }
}

function keyOf({ from, stream }: Origin): string {
  return `${PREFIX}${from}.${stream}`;
}
