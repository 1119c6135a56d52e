/** Keeps a connection to one of the nodes: chooses the next one, backs off, brings a token, and corrects the clock. */

import { redact, type Token } from "../admission/jwt.js";
import { Renewal } from "../admission/renewal.js";
import type { Tokens } from "../admission/tokens.js";
import { asError, type Reason, type Report, WaystationError } from "../errors.js";
import type { Identity } from "../identity.js";
import { backoff, type Timer } from "../time.js";
import type { RelayClock } from "./clock.js";
import { Connection, type ConnectionEvents } from "./connection.js";
import { firstHandshake, type Preferences, response, unsigned } from "./handshake.js";
import { Parts } from "./parts.js";
import { RetryTimes } from "./retry-times.js";
import type { Sockets } from "./socket.js";
import { Watchdog } from "./watchdog.js";

const LONGEST_BACKOFF_MS = 15_000;
/** A shorter connection counts as a failure, so that a node which accepts clients and drops them is not hammered. */
const STABLE_MS = 5000;
/** The same node serves the next connection, because it is not at fault. */
const SAME_NODE: Reason[] = ["inbox_full", "token_expired"];
const AT_ONCE: Reason[] = [...SAME_NODE, "draining"];
const BAD_LINE: Reason[] = ["disconnected", "unresponsive"];
/** Trying the same node again would not help. */
const PERMANENT: Reason[] = ["invalid_argument", "invalid_proof", "not_owner", "noise_required"];

export interface DialerEvents extends Omit<ConnectionEvents, "ended"> {
  /** Is awaited before each attempt. */
  prepare(): Promise<unknown>;
  preferences(): Preferences;
  disconnected(error: WaystationError, nextUrl: string): void;
  /** Every node has refused this client for good. */
  gaveUp(error: WaystationError): void;
  renewalFailed: Report;
}

export class Dialer {
  readonly #watchdogs = new Map<string, Watchdog>();
  readonly #parts = new Parts();
  readonly #retryTimes = new RetryTimes();
  #sockets!: Sockets;
  #connection?: Connection;
  #renewal?: Renewal;
  #connectedAt = Infinity;
  #timer?: Timer;
  #turn = 0;
  #failures = 0;
  #permanentFailures = 0;
  #skippedBackoffs = 0;
  #isStopped = false;

  constructor(
    readonly urls: string[],
    private readonly identity: Identity,
    private readonly tokens: Tokens,
    private readonly clock: RelayClock,
    private readonly answerTimeoutMs: number,
    private readonly events: DialerEvents,
  ) {}

  get url(): string {
    return this.urls[this.#turn % this.urls.length]!;
  }

  start(sockets: Sockets): void {
    if (this.#isStopped) return;
    this.#sockets = sockets;
    globalThis.addEventListener?.("online", this.#wake);
    globalThis.document?.addEventListener?.("visibilitychange", this.#wake);
    this.#dial();
  }

  stop(error: WaystationError): void {
    this.#isStopped = true;
    globalThis.removeEventListener?.("online", this.#wake);
    globalThis.document?.removeEventListener?.("visibilitychange", this.#wake);
    clearTimeout(this.#timer);
    this.#connection?.end(error);
  }

  /** The network has changed, or the user is back, so this is the moment to have a connection that works. */
  readonly #wake = ({ type }: Event): void => {
    if (type === "visibilitychange" && document.hidden) return;
    this.#connection?.doubt();
    if (this.#timer !== undefined && this.#retryTimes.waitMs(this.url) === 0) this.#dial();
  };

  #dial(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    Promise.all([this.tokens.current(), this.events.prepare()]).then(
      ([token]) => this.#open(token),
      (cause: unknown) => this.#redial(asError(cause, "platform")),
    );
  }

  #open(token: Token | undefined): void {
    if (this.#isStopped) return;
    const prove = (challenge?: string): object => {
      const preferences = this.events.preferences();
      if (challenge) return { ...response(this.identity, challenge, preferences), ...this.#parts.resume() };
      if (!this.#sockets.areProven(this.url)) return firstHandshake(this.identity, preferences);
      return { ...unsigned(this.identity, preferences), ...this.#parts.resume() };
    };
    const watchdog = this.#watchdogs.get(this.url) ?? new Watchdog(this.answerTimeoutMs);
    this.#watchdogs.set(this.url, watchdog);
    try {
      const socket = this.#sockets.open(this.url, token?.text, (status, retryAfter) => {
        this.#retryTimes.note(this.url, retryAfter);
        const detail = `${this.url}: Unexpected server response: ${status}`;
        this.#connection?.end(new WaystationError("disconnected", detail));
      });
      this.#connection = new Connection(this.url, socket, prove, watchdog, this.#parts, {
        ...this.events,
        connected: (connection, limits) => {
          this.#admitted(connection, token);
          this.events.connected(connection, limits);
        },
        ended: (error) => this.#redial(error),
      });
    } catch (cause) {
      // A browser throws if a page from https:// opens ws://. Its error may quote the URL with the token.
      this.#redial(new WaystationError("invalid_argument", redact(cause)));
    }
  }

  #admitted(connection: Connection, token: Token | undefined): void {
    const { serverTimeMs, takesTokens } = connection.offer;
    this.#connectedAt = performance.now();
    this.#permanentFailures = 0;
    if (serverTimeMs !== undefined) this.clock.set(serverTimeMs);
    if (!token || !takesTokens || !this.tokens.isRenewable) return;
    this.#renewal = new Renewal(this.tokens, this.clock, (text) => connection.renew(text), this.events.renewalFailed);
    this.#renewal.start(token);
  }

  #redial(error: WaystationError): void {
    this.#renewal?.stop();
    if (this.#isStopped) return;
    this.tokens.failed(error);
    const isPermanent = PERMANENT.includes(error.reason) || this.tokens.isPermanent(error);
    this.#permanentFailures = isPermanent ? this.#permanentFailures + 1 : 0;
    if (this.#permanentFailures >= this.urls.length) return this.events.gaveUp(error);

    if (performance.now() - this.#connectedAt >= STABLE_MS) this.#failures = this.#skippedBackoffs = 0;
    // A line that keeps breaking is still worth using while a file gets on.
    if (this.#connection?.hasProgressed && BAD_LINE.includes(error.reason)) this.#failures = 0;
    this.#connectedAt = Infinity;
    const atOnce = !isPermanent && AT_ONCE.includes(error.reason) && this.#skippedBackoffs++ <= this.urls.length;
    if (!atOnce || !SAME_NODE.includes(error.reason)) this.#turn++;
    // A node that has asked for a pause is passed over, unless the count of permanent failures needs its answer.
    const waits = this.urls.map((url) => this.#retryTimes.waitMs(url));
    while (!isPermanent && waits[this.#turn % waits.length]! > Math.min(...waits)) this.#turn++;
    // The pause grows only after all nodes have had their turn.
    const pauseMs = atOnce ? 0 : backoff(Math.floor(this.#failures++ / this.urls.length), LONGEST_BACKOFF_MS);
    this.#timer = setTimeout(() => this.#dial(), this.#retryTimes.waitMs(this.url) + pauseMs);
    this.events.disconnected(error, this.url);
  }
}
