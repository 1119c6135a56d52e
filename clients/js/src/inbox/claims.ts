/**
 * Keeps the tabs that share a store from handling the same message. A *claim* is a sender's lock, together with the
 * knowledge of what other tabs have handled of that sender's streams. It serves a whole run of messages.
 */

import type { Records } from "../stores/records.js";
import type { Handled, Origin } from "./handled.js";

interface Claim {
  locked: Promise<void>;
  unlock: () => void;
  /** For each stream, the read of its record, which follows the lock. */
  reads: Map<string, Promise<void>>;
  /** Whether the lock is held, and a read has ended. */
  isReady: boolean;
  users: number;
}

export class Claims {
  readonly #claims = new Map<string, Claim>();

  /** Other tabs may be waiting from each call of `onReady` on, so `takeIdle` has to follow soon. */
  constructor(
    private readonly records: Records,
    private readonly handled: Handled,
    private readonly onReady: () => void,
  ) {}

  covers({ from, stream }: Origin): boolean {
    return this.#claims.get(from)?.reads.has(stream) ?? false;
  }

  /** Begins to claim a message, unless that has happened. Only `use` reports a failure. */
  prepare(message: Origin): void {
    const claim = this.#claims.get(message.from) ?? this.#lock(message.from);
    if (claim.reads.has(message.stream)) return;
    const reading = claim.locked.then(async () => {
      await this.handled.refresh(message);
      claim.isReady = true;
      this.onReady();
    });
    reading.catch(() => {});
    claim.reads.set(message.stream, reading);
  }

  /** Runs `work` while no other tab handles a message of this sender. */
  async use(message: Origin, work: () => Promise<void>): Promise<void> {
    this.prepare(message);
    const claim = this.#claims.get(message.from)!;
    claim.users++;
    try {
      await claim.reads.get(message.stream);
      await work();
    } finally {
      claim.users--;
    }
  }

  /** Ends the claims that are not in use, and returns a function that frees their locks. */
  takeIdle(): () => void {
    const idle = [...this.#claims].filter(([, { isReady, users }]) => isReady && users === 0);
    for (const [sender] of idle) this.#claims.delete(sender);
    return () => idle.forEach(([, { unlock }]) => unlock());
  }

  #lock(sender: string): Claim {
    const { promise, resolve: unlock } = Promise.withResolvers<void>();
    const claim = { locked: this.records.lock(sender, promise), unlock, reads: new Map(), isReady: false, users: 0 };
    claim.locked.catch(() => this.#claims.delete(sender));
    this.#claims.set(sender, claim);
    return claim;
  }
}
