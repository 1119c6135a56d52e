// Node with React Native's own URL and the AbortController of its older releases, whose signals keep no reason.
// At first it also lacks the globals that need a polyfill there.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { get } from "node:http";
import { json } from "node:stream/consumers";
import polyfills from "abort-controller";
import removeTypes from "flow-remove-types";
import WebSocket from "ws";
import { exchange } from "./exchange.mjs";

for (const name of ["URL", "URLSearchParams"]) {
  const source = removeTypes(readFileSync(`package/Libraries/Blob/${name}.js`, "utf8"), { all: true }).toString();
  const standalone = source.replace(/import (NativeBlobModule) .*/, "const $1 = null;");
  writeFileSync(`${name}.mjs`, standalone.replace("./URLSearchParams", "$&.mjs"));
}
const [url, token] = process.argv.slice(2);
const { crypto, TextDecoder } = globalThis;
const { withResolvers } = Promise;
const { AbortController, AbortSignal } = polyfills;
const { URL, URLSearchParams } = await import("./URL.mjs");

// Node's fetch would use the replaced globals.
async function fetch(target, { headers }) {
  const response = await new Promise((resolve) => get(target, { headers }, resolve));
  return { ok: response.statusCode === 200, json: () => json(response) };
}

Object.assign(globalThis, { AbortController, AbortSignal, fetch, URL, URLSearchParams, WebSocket });
delete process.versions.node;
delete globalThis.crypto;
delete globalThis.TextDecoder;
await assert.rejects(exchange(url, token), { reason: "platform", message: /TextDecoder and crypto.getRandomValues/ });
Object.assign(globalThis, { crypto, TextDecoder });
delete Promise.withResolvers;
await assert.rejects(exchange(url, token), { reason: "platform", message: /Promise.withResolvers/ });
Object.assign(Promise, { withResolvers });
console.log(await exchange(url, token));
