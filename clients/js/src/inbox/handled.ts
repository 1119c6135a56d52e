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

  /** Runs `handle` unless the message is handled already, here or in another tab. It gets `Message.missing`. */
  once(message: Origin, handle: (missing: number) => Promise<void>): Promise<void> {
    return this.records.lock(message.from, async () => {
      await this.refresh(message);
      if (this.has(message)) return;
      await handle(this.#missingBefore(message));
      const ranges = this.#merge(keyOf(message), [[message.sequence, message.sequence + 1]]);
      const header: Header = { ranges, updatedAt: Date.now() };
      // If the store fails, the acknowledgment is the best protection against a duplicate, so it still follows.
      await this.records.put(keyOf(message), header).catch(this.report);
    });
  }

  #missingBefore(message: Origin): number {
    const next = this.nextOf(message);
    if (next !== undefined) return Math.max(0, message.sequence - next);
    // Without a store, an earlier client may have handled the beginning of the stream.
    return this.records.isPersistent ? countEarlier(message) : 0;
  }

  #merge(key: string, added: Ranges): Ranges {
    let ranges = this.#streams.get(key) ?? [];
    for (const [start, end] of added) ranges = withRange(ranges, start, end).slice(-MAX_RANGES);
    const evicted = this.#streams.set(key, ranges);
    if (evicted) void this.records.delete(evicted);
    return ranges;
  }
}

function keyOf({ from, stream }: Origin): string {
  return `${PREFIX}${from}.${stream}`;
}
