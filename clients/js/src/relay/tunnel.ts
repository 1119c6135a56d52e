/** Connects to a node through a proxy, with `CONNECT` (RFC 9110, section 9.3.6). This file runs only under Node. */

import type { LookupAddress } from "node:dns";
import type { IncomingMessage } from "node:http";
import type { LookupFunction, Socket } from "node:net";
import { bare, isInNetwork, type Proxy } from "./proxy.js";

const PRIVATE_NETWORKS = [
  ...["10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16"],
  ...["::1", "fc00::/7", "fe80::/10"],
];
/** The proxy's share of the timeout. The rest is for a direct attempt. */
const PROXY_SHARE = 2 / 3;

export interface Route {
  url: string;
  proxy: Proxy;
  timeoutMs: number;
}

/** Returns the options with which the platform's HTTP client takes this route. */
export function through(route: Route): object {
  if (!process.versions.bun) return { createConnection: () => connectSecurely(route) };
  // Bun opens all connections itself.
  return { proxy: { url: route.proxy.url.href, headers: loginOf(route.proxy) } };
}

/** Like `fetch`, which under Node uses a proxy only behind a switch, and by other rules. */
export async function fetchThrough(route: Route, signal: AbortSignal, headers?: Record<string, string>) {
  if (process.versions.bun) return fetch(route.url, { headers, signal, redirect: "manual", ...through(route) });
  const answer = await new Promise<IncomingMessage>((resolve, reject) => {
    const options = { headers, signal, defaultPort: 443, ...through(route) };
    process.getBuiltinModule("node:https").get(route.url, options, resolve).on("error", reject);
  });
  const body = process.getBuiltinModule("node:stream").Readable.toWeb(answer) as ReadableStream;
  return new Response(body, { status: answer.statusCode, headers: answer.headers as Record<string, string> });
}

/**
 * Returns the socket at once, and joins it to the network later. Node's HTTP client refuses a socket for which bytes
 * wait, as they may as soon as TLS has begun on an open tunnel.
 */
function connectSecurely(route: Route): Socket {
  const host = bare(new URL(route.url).hostname);
  const port = Number(new URL(route.url).port || 443);
  const servername = process.getBuiltinModule("node:net").isIP(host) ? undefined : host;
  const [inner, outer] = process.getBuiltinModule("node:stream").duplexPair();
  const secure = process.getBuiltinModule("node:tls").connect({ socket: inner, host, servername });
  const closed = new AbortController();
  const fail = (error: Error): void => void secure.destroy(error);
  secure.on("close", () => closed.abort());
  outer.on("error", fail);
  reach(route, host, port, closed.signal).then((tcp) => {
    process.getBuiltinModule("node:stream").addAbortSignal(closed.signal, tcp.on("error", fail));
    tcp.setNoDelay().pipe(outer).pipe(tcp);
  }, fail);
  return secure;
}

/** A proxy often cannot reach the company's own servers, so private addresses are then tried directly. */
async function reach(route: Route, host: string, port: number, signal: AbortSignal): Promise<Socket> {
  try {
    return await tunnel(route, `${host.includes(":") ? `[${host}]` : host}:${port}`, signal);
  } catch (cause) {
    const detail = `through ${route.proxy.url.origin} of HTTPS_PROXY: ${(cause as Error).message}`;
    return connectPrivately(host, port, signal).catch(() => Promise.reject(new Error(detail)));
  }
}

function tunnel({ proxy, timeoutMs }: Route, target: string, signal: AbortSignal): Promise<Socket> {
  const { url } = proxy;
  const http = process.getBuiltinModule(url.protocol === "https:" ? "node:https" : "node:http");
  const headers = { Host: target, ...loginOf(proxy) };
  const { request, Agent } = http as typeof import("node:http");
  // The global agent may have a proxy of its own.
  const asking = request(url, { method: "CONNECT", path: target, headers, signal, agent: new Agent() });
  const timer = setTimeout(() => asking.destroy(new Error("it opens no tunnel in time")), PROXY_SHARE * timeoutMs);
  return new Promise<Socket>((resolve, reject) => {
    asking.on("error", reject).on("connect", ({ statusCode = 0 }, socket) => {
      if (statusCode >= 200 && statusCode < 300) return resolve(socket);
      socket.destroy();
      reject(new Error(`it answers ${statusCode}`));
    });
    asking.end();
  }).finally(() => clearTimeout(timer));
}

function loginOf({ authorization }: Proxy): Record<string, string> {
  return authorization ? { "Proxy-Authorization": authorization } : {};
}

async function connectPrivately(host: string, port: number, signal: AbortSignal): Promise<Socket> {
  const isPrivate = ({ address }: LookupAddress) => PRIVATE_NETWORKS.some((network) => isInNetwork(address, network));
  signal.throwIfAborted();
  const found = await process.getBuiltinModule("node:dns").promises.lookup(host, { all: true });
  const addresses = found.filter(isPrivate);
  if (addresses.length === 0) throw new Error("the host has no private address");
  const lookup: LookupFunction = (_host, _options, done) => done(null, addresses);
  const socket = process.getBuiltinModule("node:net").connect({ host, port, signal, lookup, autoSelectFamily: true });
  await process.getBuiltinModule("node:events").once(socket, "connect");
  return socket;
}
