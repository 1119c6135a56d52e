/** Keeps a connection to one of the nodes: chooses the next one, backs off, and corrects the clock. */

import { asError, type Reason, type WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { backoff, type Timer } from "../time.js";
import { Connection, type ConnectionEvents } from "./connection.js";
import { handshake } from "./protocol.js";
import { Watchdog } from "./watchdog.js";

const LONGEST_BACKOFF_MS = 15_000;
/** A shorter connection counts as a failure, so that a node which accepts clients and drops them is not hammered. */
const STABLE_MS = 5000;
/** The same node serves the next connection, because it is not at fault. */
const SAME_NODE: Reason[] = ["clock_skew", "inbox_full"];
const AT_ONCE: Reason[] = [...SAME_NODE, "draining"];
/** Trying the same node again would not help. */
const PERMANENT: Reason[] = ["invalid_argument", "invalid_proof", "not_owner", "noise_required"];

export interface DialerEvents extends Omit<ConnectionEvents, "ended"> {
  disconnected(error: WaystationError, nextUrl: string): void;
  /** Every node has refused this client for good. */
  gaveUp(error: WaystationError): void;
}

export class Dialer {
  readonly #watchdogs = new Map<string, Watchdog>();
  #connection?: Connection;
  #connectedAt = Infinity;
  #timer?: Timer;
  #turn = 0;
  #failures = 0;
  #permanentFailures = 0;
  #skippedBackoffs = 0;
  #clockOffsetMs = 0;
  #isStopped = false;

  constructor(
    private readonly urls: string[],
    private readonly identity: Identity,
    private readonly answerTimeoutMs: number,
    private readonly events: DialerEvents,
  ) {}

  get url(): string {
    return this.urls[this.#turn % this.urls.length]!;
  }

  dial(): void {
    if (this.#isStopped) return;
    const prove = (): object => handshake(this.identity, Date.now() + this.#clockOffsetMs);
    const watchdog = this.#watchdogs.get(this.url) ?? new Watchdog(this.answerTimeoutMs);
    this.#watchdogs.set(this.url, watchdog);
    try {
      this.#connection = new Connection(this.url, prove, watchdog, {
        ...this.events,
        connected: (connection, limits) => {
          this.#connectedAt = performance.now();
          this.events.connected(connection, limits);
        },
        ended: (error, serverTimeMs) => this.#redial(error, serverTimeMs),
      });
    } catch (cause) {
      // A browser throws if a page from https:// opens ws://.
      this.#redial(asError(cause, "invalid_argument"));
    }
  }

  stop(error: WaystationError): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#connection?.end(error);
  }

  #redial(error: WaystationError, serverTimeMs?: number): void {
    if (this.#isStopped) return;
    if (serverTimeMs !== undefined) this.#clockOffsetMs = serverTimeMs - Date.now();
    this.#permanentFailures = PERMANENT.includes(error.reason) ? this.#permanentFailures + 1 : 0;
    if (this.#permanentFailures >= this.urls.length) return this.events.gaveUp(error);

    if (performance.now() - this.#connectedAt >= STABLE_MS) this.#failures = this.#skippedBackoffs = 0;
    this.#connectedAt = Infinity;
    const atOnce = AT_ONCE.includes(error.reason) && this.#skippedBackoffs++ <= this.urls.length;
    if (!atOnce || !SAME_NODE.includes(error.reason)) this.#turn++;
    // The pause grows only after all nodes have had their turn.
    const pauseMs = atOnce ? 0 : backoff(Math.floor(this.#failures++ / this.urls.length), LONGEST_BACKOFF_MS);
    this.#timer = setTimeout(() => this.dial(), pauseMs);
    this.events.disconnected(error, this.url);
  }
}
