import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { until } from "./until.js";

export const HIGH_RATE = { RELAY_RATE_LIMIT: 1_000_000 };
export const CLUSTER = { RELAY_CLUSTER_SECRET: "a secret that only these nodes know" };

const root = mkdtempSync(join(tmpdir(), "waystation-client-"));
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(root, { recursive: true, force: true, maxRetries: 3 });
});

export function newDirectory() {
  return mkdtempSync(join(root, "data-"));
}

/** Starts a real node on loopback, with default limits but for `settings`. It ends with the test `t`. */
export async function startNode(t, settings = {}, binary = process.env.BINARY) {
  assert.ok(binary, "set BINARY to the path of a waystation binary");
  const env = { RELAY_SERVICES: "mailbox", RELAY_STORAGE_BACKEND: "memory", RELAY_DATA_DIR: newDirectory() };
  for (const port of ["LISTEN", "GRPC", "GOSSIP", "ADMIN"]) env[`RELAY_${port}_ADDR`] = "127.0.0.1:0";
  const child = spawn(binary, ["serve"], { env: { ...env, ...settings } });
  children.push(child);
  const ended = once(child, "exit").then(([code, signal]) => signal ?? code);
  const signal = (name) => child.kill(name);
  const kill = () => signal("SIGKILL") && ended;
  t.after(kill);

  let [log, printed] = ["", ""];
  child.stdout.on("data", (text) => (printed += text));
  child.stderr.on("data", (text) => (log += text));
  const [, port, tlsPort, gossip] = await until(() => {
    assert.equal(child.exitCode, null, log);
    return /public=127\.0\.0\.1:(\d+) (?:tls=127\.0\.0\.1:(\d+) )?.*gossip=(\S+) /.exec(log);
  });

  async function postSealed({ path, body }, headers) {
    const response = await fetch(`http://127.0.0.1:${port}${path}`, { method: "POST", body, headers });
    assert.equal(response.status, 201, await response.text());
  }
  function post(to, body, { query = "", headers } = {}) {
    return postSealed({ path: `/v1/mailboxes/${to}${query}`, body }, headers);
  }
  const multiaddr = () => until(() => /^relay address: (\S+)\n/m.exec(printed)?.[1]);
  const output = () => printed + log;
  const url = `ws://127.0.0.1:${port}`;
  const ports = { port: Number(port), tlsPort: Number(tlsPort) };
  return { url, ...ports, gossip, multiaddr, output, signal, kill, ended, post, postSealed };
}
