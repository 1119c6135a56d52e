/** Asks the application for tokens, and keeps the last one, so that reconnects put no load on its server. */

import { invalid } from "../arguments.js";
import { type Reason, WaystationError } from "../errors.js";
import type { RelayClock } from "../relay/clock.js";
import { reasonOf, within } from "../time.js";
import type { TokenSource } from "../types.js";
import { parseToken, redact, type Token } from "./jwt.js";

/** A token with less time left would hardly outlast the handshake. */
const MIN_REMAINING_MS = 5000;
/** The same token may pass later, when its time has come or the node has fetched its key. */
const TEMPORARY: Reason[] = ["token_not_yet_valid", "token_unknown_key"];

export function concernsToken({ reason }: WaystationError): boolean {
  return reason.startsWith("token_");
}

export class Tokens {
  readonly isRenewable: boolean;
  #cached?: Token;
  #asking?: Promise<Token | undefined>;

  constructor(
    private readonly source: TokenSource | undefined,
    private readonly clock: RelayClock,
    private readonly timeoutMs: number,
    private readonly closed: AbortSignal,
  ) {
    this.isRenewable = typeof source === "function";
    if (!this.isRenewable && typeof (source ?? "") !== "string") throw invalid("token must be a string or a function");
  }

  /** Returns the last token while it is valid, and asks for another one otherwise. */
  async current(): Promise<Token | undefined> {
    const isValid = this.#cached && this.#cached.expiresAt - this.clock.now() > MIN_REMAINING_MS;
    return isValid ? this.#cached : this.fresh();
  }

  /** Calls that overlap share one answer, because a provider may accept each refresh token only once. */
  fresh(): Promise<Token | undefined> {
    this.#asking ??= this.#ask().finally(() => (this.#asking = undefined));
    return this.#asking;
  }

  /** Forgets the last token if it has caused the error. */
  failed(error: WaystationError): void {
    if (concernsToken(error)) this.#cached = undefined;
  }

  /** Returns whether only another token would help, and there is no function to ask for one. */
  isPermanent(error: WaystationError): boolean {
    // Without a token, it is a libp2p peer's admission that has expired, and the application may have renewed it.
    if (!this.source && error.reason === "token_expired") return false;
    return !this.isRenewable && concernsToken(error) && !TEMPORARY.includes(error.reason);
  }

  async #ask(): Promise<Token | undefined> {
    if (this.closed.aborted) throw reasonOf(this.closed);
    const token = await within(this.timeoutMs, this.#call().then(parseToken), this.closed);
    if (token === "timeout") throw new WaystationError("token_failed", `it gave no answer in ${this.timeoutMs} ms`);
    this.#cached = token;
    return token;
  }

  async #call(): Promise<unknown> {
    const { source } = this;
    try {
      return typeof source === "function" ? await source() : source;
    } catch (cause) {
      // The cause is left out, because the errors of HTTP clients often hold the request with its credentials.
      throw new WaystationError("token_failed", redact(cause));
    }
  }
}
