/**
 * Decides when a connection without open requests sends a ping.
 *
 * A ping and its answer take about 400 bytes with TLS, and the relay's own pings already keep routers and proxies from
 * forgetting the connection. So pings are quick only while the client waits for something, or doubts the connection.
 */

const QUICK_MS = 10_000;
/** This is just below a multiple of the relay's 42 seconds, so that it takes the place of one of the relay's pings. */
const IDLE_MS = 205_000;
/** A WebSocket ping just before each of the relay's takes fewer packets than pings from both sides in turn. */
const WEBSOCKET_PING_MS = 40_500;
/** The timers of a hidden tab may be a minute late. */
const IDLE_MARGIN_MS = 90_000;
/** A WebSocket ping has long been unanswered by then. */
const SILENCE_MS = 60_000;

export class Heartbeat {
  readonly tickMs: number;
  readonly #quickMs: number;
  readonly #idleMs: number;
  #sinceAnswerMs = 0;
  #sinceSentMs = 0;
  #silentMs = 0;
  #isInDoubt = false;

  constructor(answerTimeoutMs: number, idleTimeoutMs: number, readonly usesWebSocketPings: boolean) {
    this.#quickMs = Math.min(QUICK_MS, answerTimeoutMs, idleTimeoutMs / 3);
    const latestMs = Math.max(idleTimeoutMs / 2, idleTimeoutMs - IDLE_MARGIN_MS);
    this.#idleMs = Math.min(usesWebSocketPings ? WEBSOCKET_PING_MS : IDLE_MS, latestMs);
    this.tickMs = this.#quickMs / 10;
  }

  answered(): void {
    this.#sinceAnswerMs = 0;
    this.#sinceSentMs = 0;
    this.#silentMs = 0;
    this.#isInDoubt = false;
  }

  /** Makes the next ping a quick one. */
  doubt(): void {
    this.#isInDoubt = true;
  }

  /** `isSilent` says that not even a WebSocket ping or pong has arrived, which a browser cannot tell. */
  passed(elapsedMs: number, isSilent: boolean): void {
    // The device has slept, or the tab was frozen, and the connection may not have survived that.
    if (elapsedMs > this.tickMs + SILENCE_MS) this.doubt();
    this.#sinceAnswerMs += elapsedMs;
    this.#sinceSentMs += elapsedMs;
    this.#silentMs = isSilent ? this.#silentMs + elapsedMs : 0;
  }

  /** Whether the node has to prove that it still answers. */
  isProbeDue(isWaiting: boolean): boolean {
    const isQuick = isWaiting || this.#isInDoubt;
    return (isQuick && this.#sinceAnswerMs >= this.#quickMs) || this.#silentMs >= SILENCE_MS;
  }

  /** Returns whether the client has to send something now, so that the relay does not close the connection as idle. */
  takeKeepAlive(): boolean {
    if (this.#sinceSentMs < this.#idleMs) return false;
    this.#sinceSentMs = 0;
    return true;
  }
}
