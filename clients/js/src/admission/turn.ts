/** Exchanges the token for TURN credentials, over HTTP. */

import { concatBytes } from "@noble/ciphers/utils.js";
import { mailboxUrlOf } from "../arguments.js";
import { relayError, WaystationError } from "../errors.js";
import { count, members, text } from "../json.js";
import { RetryTimes } from "../relay/retry-times.js";
import { fetchFromNode } from "../relay/socket.js";
import { within } from "../time.js";
import type { TurnCredentials } from "../types.js";
import { redact, type Token } from "./jwt.js";
import { concernsToken, type Tokens } from "./tokens.js";

const PATH = "/v1/turn-credentials";
const MAX_ANSWER_BYTES = 64 * 1024;

type Outcome = TurnCredentials | WaystationError;
type Fetch = (url: string, headers?: Record<string, string>) => Promise<Response>;

export class Turn {
  readonly #retryTimes = new RetryTimes();
  #asking?: Promise<TurnCredentials>;

  constructor(
    private readonly tokens: Tokens,
    private readonly timeoutMs: number,
    private readonly closed: AbortSignal,
  ) {}

  /** Calls that overlap share one answer, as when a group call opens many connections at once. */
  credentials(urls: string[]): Promise<TurnCredentials> {
    this.#asking ??= this.#askAll(urls).finally(() => (this.#asking = undefined));
    return this.#asking;
  }

  /** Tries each node in turn. If all fail, it rejects with the first refusal, which says more than a dead node. */
  async #askAll(urls: string[]): Promise<TurnCredentials> {
    const errors: WaystationError[] = [];
    for (const url of urls) {
      let outcome = await this.#ask(url);
      if (outcome instanceof WaystationError && concernsToken(outcome) && this.tokens.isRenewable) {
        this.tokens.failed(outcome);
        outcome = await this.#ask(url);
      }
      if (!(outcome instanceof WaystationError)) return outcome;
      errors.push(outcome);
    }
    throw errors.find(({ reason }) => reason !== "disconnected" && reason !== "unresponsive") ?? errors[0]!;
  }

  async #ask(url: string): Promise<Outcome> {
    if (this.#retryTimes.waitMs(url) > 0) return new WaystationError("unavailable", `${url} has asked for a pause`);
    const token = await this.tokens.current();
    const request = new AbortController();
    const fetchFrom: Fetch = async (target, headers) => {
      if (this.#retryTimes.waitMs(url) > 0) throw new Error("it has asked for a pause");
      const response = await fetchFromNode(target, this.timeoutMs, request.signal, headers);
      if (response.status === 503) this.#retryTimes.note(url, response.headers.get("Retry-After"));
      return response;
    };
    try {
      const outcome = await within(this.timeoutMs, find(url, token, fetchFrom), this.closed);
      return outcome === "timeout" ? new WaystationError("unresponsive", url) : outcome;
    } finally {
      request.abort();
    }
  }
}

/**
 * Asks below the WebSocket's path, which may be the prefix of a proxy. A node takes WebSockets at any path, though, so
 * the route may be further up. Another application may be there too, so the token follows only if a relay asks for it.
 */
async function find(url: string, token: Token | undefined, fetchFrom: Fetch): Promise<Outcome> {
  const [scheme, , ...parts] = mailboxUrlOf(url).replace(/^ws/, "http").replace(/\/*(\?.*)?$/, "").split("/");
  const base = (): string => `${scheme}//${parts.join("/")}`;
  const outcome = await get(base(), token, fetchFrom);
  while (!isFromRelay(outcome) && parts.length > 1) {
    parts.pop();
    if (isFromRelay(await get(base(), undefined, fetchFrom))) return get(base(), token, fetchFrom);
  }
  return outcome;
}

function isFromRelay(outcome: Outcome): boolean {
  return !(outcome instanceof WaystationError && ["disconnected", "refused"].includes(outcome.reason));
}

async function get(url: string, token: Token | undefined, fetchFrom: Fetch): Promise<Outcome> {
  const headers = token && { Authorization: `Bearer ${token.text}` };
  let response: Response;
  try {
    response = await fetchFrom(url + PATH, headers);
  } catch (cause) {
    return new WaystationError("disconnected", `${url}: ${redact(cause)}`);
  }
  const { iceServers, ttl, reason } = members(await readJson(response).catch(() => undefined));
  if (response.ok && Array.isArray(iceServers)) {
    return { iceServers: iceServers as TurnCredentials["iceServers"], ttl: count(ttl) ?? 0 };
  }
  if (text(reason)) return relayError(text(reason));
  return new WaystationError("refused", `${url} answered with ${response.status}, and without credentials`);
}

async function readJson(response: Response): Promise<unknown> {
  // React Native has no streams.
  const reader = response.body?.getReader?.();
  if (!reader) return response.json();
  let bytes: Uint8Array = new Uint8Array();
  for (let next = await reader.read(); !next.done; next = await reader.read()) {
    bytes = concatBytes(bytes, next.value);
    if (bytes.length > MAX_ANSWER_BYTES) throw new Error("the answer is too long");
  }
  return JSON.parse(new TextDecoder().decode(bytes));
}
