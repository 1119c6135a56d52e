/**
 * Keeps the messages for which the application's cipher has thrown. Its database may be busy, or the message may never
 * decrypt, and the exception does not say which. So they stay at the relay and are tried again, but later ones pass.
 */

import { backoff } from "../time.js";
import type { Assembly } from "./assembly.js";
import type { Job } from "./handlers.js";

const LONGEST_BACKOFF_MS = 5 * 60_000;
/** This is more than the number of the smallest blobs that fill a mailbox of the default size. */
const MAX_EVICTED = 100_000;

interface Sender {
  /** In the order of their turns. */
  messages: Map<Assembly, Job>;
  failures: number;
  retryAt: number;
  /** Whether a retry has begun and not ended. It may have decrypted a message, which cannot be done twice. */
  isBusy?: boolean;
}

export class Undecrypted {
  readonly #senders = new Map<string, Sender>();
  /** The keys of the messages that have made room for others, and that are ignored when they come again. */
  readonly evicted = new Set<string>();

  get senders(): string[] {
    return [...this.#senders.keys()];
  }

  add(message: Assembly, job: Job): void {
    const sender = this.#senders.get(message.first.from) ?? { messages: new Map(), failures: 0, retryAt: 0 };
    this.#senders.set(message.first.from, sender);
    sender.messages.set(message, job);
  }

  delete(message: Assembly): void {
    const { messages } = this.#senders.get(message.first.from) ?? {};
    if (messages?.delete(message) && messages.size === 0) this.#senders.delete(message.first.from);
  }

  blobOf(from: string): string | undefined {
    const [first] = this.#senders.get(from)?.messages.keys() ?? [];
    return first?.waitingBlob;
  }

  /** Returns the senders whose pause is over. Their next one begins when all their messages have been retried. */
  takeDue(): string[] {
    const due = [...this.#senders].filter(([, { retryAt }]) => retryAt <= performance.now());
    for (const [, sender] of due) sender.retryAt = Infinity;
    return due.map(([from]) => from);
  }

  /** Runs `attempt` for a sender's messages: for all, or only until one of them remains. */
  async retry(from: string, scope: "all" | "leading", attempt: (...job: [Assembly, Job]) => Promise<void>) {
    const sender = this.#senders.get(from);
    if (!sender) return;
    sender.isBusy = true;
    for (const [message, job] of sender.messages) {
      await attempt(message, job);
      if (scope === "leading" && sender.messages.has(message)) break;
    }
    sender.isBusy = false;
    if (scope === "all") sender.retryAt = performance.now() + backoff(++sender.failures, LONGEST_BACKOFF_MS);
  }

  /** Returns the messages that are to leave the inbox. The relay could not deliver those with spooled chunks again. */
  evict(): Assembly[] {
    const idle = [...this.#senders.values()].flatMap(({ messages, isBusy }) => (isBusy ? [] : [...messages.keys()]));
    const chosen = idle.filter(({ hasSpooled }) => !hasSpooled).slice(0, MAX_EVICTED - this.evicted.size);
    for (const { key } of chosen) this.evicted.add(key);
    return chosen;
  }
}
