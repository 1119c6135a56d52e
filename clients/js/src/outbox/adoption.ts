/**
 * Finds saved sends that no running client works on, such as those of a closed tab.
 *
 * A client whose sends take long lists them in a lease, so the usual quick ones cost no further write. A wrong guess
 * only sends a message twice, and the relay or the recipient drops the duplicate.
 */

import { bytesToHex, randomBytes } from "@noble/ciphers/utils.js";
import type { Report } from "../errors.js";
import type { Records } from "../stores/records.js";
import type { Timer } from "../time.js";
import type { Outbox } from "./outbox.js";
import { savedKeys } from "./saved.js";

const PREFIX = "lease.";
const ROUND_MS = 2000;
const LEASE_MS = 10_000;
/** A send is leased in the second round that sees it, and is adopted no sooner than in the fourth. */
const ROUNDS = { lease: 2, adopt: 4 };

interface Lease {
  keys: string[];
  writtenAt: number;
}

/** The last writes of this program's closing clients, by identity. A framework makes the next client at once. */
const closing = new Map<string, Promise<unknown>>();

export function handOver(id: string, saved: Promise<unknown>): void {
  const all = Promise.all([closing.get(id), saved]).finally(() => closing.get(id) === all && closing.delete(id));
  closing.set(id, all);
}

export async function handedOver(id: string): Promise<void> {
  await closing.get(id);
}

export class Adoption {
  readonly #key = PREFIX + bytesToHex(randomBytes(8));
  /** The number of rounds in a row that have seen each saved send. */
  #rounds = new Map<string, number>();
  #lease?: Lease;
  #timer?: Timer;
  #isStopped = false;

  constructor(private readonly outbox: Outbox, private readonly records: Records, private readonly report: Report) {}

  start(): void {
    if (this.#isStopped || !this.records.isShared) return;
    this.#timer = setTimeout(() => void this.#round().catch(this.report).then(() => this.start()), ROUND_MS);
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    return this.#renew([]);
  }

  async #round(): Promise<void> {
    const saved = await savedKeys(this.records);
    if (this.#isStopped) return;
    this.#rounds = new Map(saved.map((key) => [key, (this.#rounds.get(key) ?? 0) + 1]));
    const own = new Set(this.outbox.keys);
    const seenFor = (rounds: number): string[] => saved.filter((key) => this.#rounds.get(key)! >= rounds);
    await this.#renew(seenFor(ROUNDS.lease).filter((key) => own.has(key)));

    const stranded = new Set(seenFor(ROUNDS.adopt).filter((key) => !own.has(key)));
    for (const { key, header } of await this.records.list<Lease>(PREFIX)) {
      if (ageOf(header) > LEASE_MS) await this.records.delete(key);
      else for (const leased of header.keys) stranded.delete(leased);
    }
    if (stranded.size > 0 && !this.#isStopped) await this.outbox.adopt((key) => stranded.has(key));
  }

  async #renew(keys: string[]): Promise<void> {
    const last = this.#lease;
    if (last && ageOf(last) < LEASE_MS / 2 && last.keys.join() === keys.join()) return;
    this.#lease = keys.length > 0 ? { keys, writtenAt: Date.now() } : undefined;
    if (this.#lease) await this.records.put(this.#key, this.#lease);
    else if (last) await this.records.delete(this.#key);
  }
}

/** The clock may have been set back. */
function ageOf({ writtenAt }: Lease): number {
  return Math.abs(Date.now() - writtenAt);
}
