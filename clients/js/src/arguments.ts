/** Accepts arguments as people type them, or says what is wrong with them. */

import { isBytes } from "@noble/ciphers/utils.js";
import { WaystationError } from "./errors.js";
import type { Transport } from "./types.js";

export const SECRET_PREFIX = "waystation-secret-";

export function invalid(detail: string): WaystationError {
  return new WaystationError("invalid_argument", detail);
}

/** Returns 64 hex digits in lower case. The error does not quote the input, which may be a secret. */
export function parseKey(input: unknown, name: string): string {
  if (typeof input !== "string") throw invalid(`${name} must be a string of 64 hex digits, but is ${typeof input}`);
  const digits = input.replace(/\s/g, "").toLowerCase();
  if (digits.includes(SECRET_PREFIX)) throw invalid(`${name} is a secret, which must not be given to anybody`);
  if (digits.startsWith("12d3koo")) throw invalid(`${name} is a peer id; convert it with mailboxOf`);
  if (digits.length !== 64) throw invalid(`${name} must have 64 hex digits, but has ${digits.length} characters`);
  if (/[^0-9a-f]/.test(digits)) throw invalid(`${name} has characters that are not hex digits`);
  return digits;
}

/** Checks only the form, because it takes long to find out whether the id is a key; see `Identity.meet`. */
export function parseRecipient(input: unknown): string {
  return parseKey(input, "the recipient's id");
}

export function isMultiaddr(address: string): boolean {
  return /^\/\w/.test(address);
}

/** Returns a multiaddr or a WebSocket URL. */
export function parseAddress(input: unknown, transport?: Transport): string {
  const text = String(input).trim();
  if (!isMultiaddr(text) || text.includes("?")) return parseUrl(text);
  if (typeof transport?.parse === "function") return transport.parse(text);
  throw invalid(`"${text}" must begin with ws:// or wss://, unless the option transport is a libp2pTransport`);
}

/** Returns a WebSocket URL. A missing scheme is an error, because a guess could go without TLS. */
export function parseUrl(input: unknown): string {
  const text = String(input).trim();
  // States and errors show URLs, so a token must not be part of one.
  if (/[?&]access_token=/.test(text)) throw invalid("a URL has an access_token; pass it as the option token");
  if (/^\w+:\/\/[^/?#]*@/.test(text)) throw invalid("a URL must not have a user name or password");
  if (!/^(ws|http)s?:\/\//i.test(text)) throw invalid(`"${text}" must begin with ws://, wss://, http:// or https://`);
  try {
    // `URL` would take the start of the path for the host.
    if (/^\w+:\/\/[/\\]/.test(text)) throw new Error("the host is missing");
    // React Native's URL cannot set its protocol, and finds the origin only after http or https.
    const { href, origin } = new URL(text.replace(/^(ws|http)/i, "http").replace(/#.*/s, ""));
    return (href === `${origin}/` ? origin : href).replace(/^http/, "ws");
  } catch {
    throw invalid(`"${text}" has no valid host and port`);
  }
}

/**
 * Returns the WebSocket that a result of `parseUrl` stands for. Its path ends with a slash, because a proxy may forward
 * only what is below its prefix. A relay's routes for vaults and agents stand for that relay.
 */
export function mailboxUrlOf(url: string): string {
  const [, origin = "", path = "", query = ""] = /^(\w+:\/\/[^/?]*)([^?]*)\??(.*)$/s.exec(url) ?? [];
  const prefix = path.replace(/\/*$/, "").replace(/\/+ws(-client)?$/, "");
  return `${origin}${prefix}/${query && `?${query}`}`;
}

/** Returns a copy, so that the caller may reuse its buffer. */
export function parseContents(input: unknown): Uint8Array<ArrayBuffer> {
  if (typeof input === "string") return new TextEncoder().encode(input);
  if (isBytes(input)) return new Uint8Array(input);
  if (input instanceof ArrayBuffer) return new Uint8Array(input.slice(0));
  throw invalid("contents must be a string, a Uint8Array or an ArrayBuffer; for a File, await its arrayBuffer()");
}

export function parsePositive(input: unknown, name: string): number {
  if (typeof input === "number" && input > 0) return input;
  throw invalid(`${name} must be a number above 0`);
}

export function parseSignal(signal?: AbortSignal): AbortSignal | undefined {
  if (signal && !(signal instanceof AbortSignal)) throw invalid("signal must be an AbortSignal");
  return signal;
}
