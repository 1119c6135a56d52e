/** The WebSocket of the platform. Node uses the package `ws`, because its own class cannot be cut or paused. */

import type { Socket as TcpSocket } from "node:net";
import { isMultiaddr, mailboxUrlOf } from "../arguments.js";
import { type Reason, WaystationError } from "../errors.js";
import type { Options, SocketClass } from "../types.js";
import { MAX_FRAME_BYTES } from "./protocol.js";
import { proxyFor } from "./proxy.js";
import { fetchThrough, through } from "./tunnel.js";

/** The part of a WebSocket that the library uses, and that a transport therefore imitates. */
export interface Socket {
  readonly OPEN: number;
  readonly readyState: number;
  readonly bufferedAmount?: number;
  binaryType?: string;
  onopen?: () => void;
  onmessage?: (event: { data: unknown }) => void;
  onerror?: (event: { message?: string }) => void;
  onclose?: (event: { code: number; reason: string }) => void;
  send(message: string | Uint8Array): void;
  close(code: number): void;
  /** Sends a WebSocket ping, which only `ws` can. */
  ping?(): void;
  /** Counts the bytes of unfinished messages too. Only `ws` can tell. */
  countBytesRead?(): number;
  /** Lets the messages that are sent in this turn of the event loop share one system call. Only `ws` can. */
  gather?(): void;
  /** Sends the gathered messages at once. */
  flush?(): void;
  /** Only `ws` can leave messages in the network for a while. */
  readonly isPaused?: boolean;
  pause?(): void;
  resume?(): void;
  /** A transport chooses its next connection by the reason, which `ws` ignores. */
  terminate?(reason: Reason): void;
}

/** Must end the socket. Only `ws` calls it, because the standard class hides the response to a refused upgrade. */
type OnRefused = (status?: number, retryAfter?: string) => void;
type OpenSocket = (url: string, token?: string, onRefused?: OnRefused) => Socket;

export interface Sockets {
  open: OpenSocket;
  /** Returns whether a connection to this node proves the identity by itself. */
  areProven(url: string): boolean;
}

/** A client that has only multiaddrs needs no WebSocket. */
export async function loadSockets(urls: string[], options: Options, timeoutMs: number): Promise<Sockets> {
  const { identity, transport, WebSocket } = options;
  const openUrl = urls.every(isMultiaddr) ? undefined : await loadWebSockets(timeoutMs, WebSocket);
  return {
    open(url, token, onRefused) {
      return isMultiaddr(url) ? transport!.open(url, token) : openUrl!(mailboxUrlOf(url), token, onRefused);
    },
    areProven: (url) => isMultiaddr(url) && transport?.provenId === identity.id,
  };
}

/** Fetches from a node by the way that its WebSocket takes. It follows no redirect. */
export function fetchFromNode(url: string, timeoutMs: number, signal: AbortSignal, headers?: Record<string, string>) {
  const proxy = globalThis.process?.versions?.node ? proxyFor(url, globalThis.process.env) : undefined;
  if (proxy) return fetchThrough({ url, proxy, timeoutMs }, signal, headers);
  return fetch(url, { headers, signal, redirect: "manual" });
}

/** Imports `ws` only under Node, so that a page needs neither the package nor a bundler. Rejects with `platform`. */
async function loadWebSockets(timeoutMs: number, given?: SocketClass): Promise<OpenSocket> {
  if (!given && globalThis.process?.versions?.node) {
    try {
      return await loadWs(timeoutMs);
    } catch (cause) {
      const advice = `the package ws does not load, so keep it out of your bundle: ${String(cause)}`;
      if (!globalThis.WebSocket) throw new WaystationError("platform", advice, cause);
    }
  }
  // Node takes a while to load its own class, which it does at the first look.
  const Socket: SocketClass | undefined = given ?? globalThis.WebSocket;
  if (!Socket) throw new WaystationError("platform", "there is no WebSocket; pass a class as the option WebSocket");
  // Proxies tend to log URLs, but the standard class cannot set a header (RFC 6750). A JWT needs no escaping.
  return (url, token) => {
    return new Socket(token ? `${url}${url.includes("?") ? "&" : "?"}access_token=${token}` : url) as Socket;
  };
}

async function loadWs(timeoutMs: number): Promise<OpenSocket> {
  // Next.js replaces the optional add-ons of ws with empty modules, which ws then calls.
  const { env } = globalThis.process;
  const switches = ["WS_NO_BUFFER_UTIL", "WS_NO_UTF_8_VALIDATE"].filter((name) => env[name] === undefined);
  for (const name of switches) env[name] = "1";
  try {
    const { WebSocket: Socket } = await import("ws");
    const turns = new Map<string, number>();
    return (url, token, onRefused) => {
      const turn = turns.get(url) ?? 0;
      turns.set(url, turn + 1);
      const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
      const proxy = proxyFor(url, env);
      const route = proxy ? through({ url, proxy, timeoutMs }) : beginningAt(turn);
      const socket = new Socket(url, { headers, maxPayload: MAX_FRAME_BYTES, perMessageDeflate: false, ...route });
      // Bun's replacement for ws lacks these events, and warns of a listener.
      if (onRefused && !globalThis.process.versions.bun) {
        socket.on("upgrade", ({ socket: tcp }) => Object.assign(socket, extrasOf(tcp)));
        socket.on("unexpected-response", (_, { statusCode, headers }) => onRefused(statusCode, headers["retry-after"]));
      }
      return socket as unknown as Socket;
    };
  } finally {
    for (const name of switches) delete env[name];
  }
}

function extrasOf(tcp: TcpSocket): Pick<Socket, "countBytesRead" | "gather" | "flush"> {
  return {
    countBytesRead: () => tcp.bytesRead || 0,
    gather() {
      if (tcp.writableCorked) return;
      tcp.cork();
      globalThis.process.nextTick(() => tcp.uncork());
    },
    flush: () => tcp.uncork(),
  };
}

/**
 * Options with which Node begins at this place among the addresses of a name. By itself it always keeps to one order,
 * never gets past a node that accepts connections and hangs, and gives each address but the last only 250 ms.
 */
function beginningAt(turn: number): object {
  const dns = globalThis.process.getBuiltinModule?.("node:dns");
  if (!dns) return {};
  const lookup = (host: string, options: object, done: (error: Error | null, addresses: unknown) => void) => {
    dns.lookup(host, { ...options, all: true }, (error, all) => {
      done(error, error ? [] : all.map((_, place) => all[(place + turn) % all.length]));
    });
  };
  return { autoSelectFamily: true, lookup };
}

/** Does not wait for the node's close frame, because a frozen node would then keep the process alive. */
export function destroySocket(socket: Socket, reason: Reason): void {
  socket.close(1000);
  socket.flush?.();
  socket.terminate?.(reason);
}
