/** Collects the ids of handled messages, so that one receipt confirms all that a sender has sent in a burst. */

import type { Timer } from "../time.js";

const DELAY_MS = 500;
const MAX_IDS = 256;
const ID = /^[0-9a-f]{32}-\d{1,16}$/;

export class Receipts {
  readonly #bySender = new Map<string, string[]>();
  #timer?: Timer;

  constructor(private readonly send: (to: string, data: Uint8Array) => void) {}

  add(sender: string, id: string): void {
    const ids = this.#bySender.get(sender) ?? [];
    this.#bySender.set(sender, ids);
    this.#timer ??= setTimeout(() => this.flush(), DELAY_MS);
    if (ids.push(id) === MAX_IDS) this.flush();
  }

  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    for (const [to, ids] of this.#bySender) this.send(to, new TextEncoder().encode(ids.join(" ")));
    this.#bySender.clear();
  }
}

export function parseReceipt(data: Uint8Array): string[] {
  return new TextDecoder().decode(data).split(" ", MAX_IDS).filter((id) => ID.test(id));
}
