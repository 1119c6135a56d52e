/** Runs ntfy on loopback, with TLS and its default rate limits, and plays the phones that use it for UnifiedPush. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createECDH, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { get } from "node:https";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { decrypt } from "http_ece";
import { makeCertificate } from "../support/certificate.js";
import { newDirectory } from "../support/node.js";
import { freePort } from "../support/ports.js";
import { until } from "../support/until.js";

/** Returns the `settings` with which a node pushes here, among other things. `options` are those of server.yml. */
export async function startNtfy(t, options = {}) {
  const directory = newDirectory();
  makeCertificate(directory, "push", { issuer: "ca" });
  const authority = join(directory, "ca.pem");
  // ntfy does not say which port it has got for port 0.
  const address = `127.0.0.1:${await freePort()}`;
  const tls = { "listen-http": "-", "listen-https": address, "cert-file": "push.pem", "key-file": "push.key" };
  writeFileSync(join(directory, "server.yml"), JSON.stringify({ ...tls, "enable-metrics": true, ...options }));
  const child = spawn("ntfy", ["serve", "--config", "server.yml"], { cwd: directory, env: { PATH: process.env.PATH } });
  const exited = once(child, "exit");
  t.after(() => child.kill("SIGKILL") && exited);
  let log = "";
  child.stderr.on("data", (line) => (log += line));

  async function request(path) {
    const [response] = await once(get(`https://${address}/${path}`, { ca: readFileSync(authority) }), "response");
    assert.equal(response.statusCode, 200);
    return response;
  }
  await until(() => {
    assert.equal(child.exitCode, null, log);
    return request("v1/health").then(text, () => false);
  });

  /** The phones share one stream, because each request from this address would use up one of the relay's. */
  async function startPhones(count) {
    const topics = Array.from({ length: count }, () => `up${randomBytes(6).toString("hex")}`);
    const phones = new Map(topics.map((topic) => [topic, newPhone(`https://${address}/${topic}?up=1`)]));
    const lines = createInterface(await request(`${topics.join()}/json`));
    lines.on("error", (error) => assert.ok(child.killed, error));
    lines.on("line", (line) => {
      const { event, topic, message, encoding } = JSON.parse(line);
      if (event === "message") phones.get(topic).receive(Buffer.from(message, encoding));
    });
    return [...phones.values()];
  }

  /** Returns how many pushes ntfy has answered with this status, by its own count. */
  async function answers(status) {
    const series = new RegExp(`^ntfy_http_requests_total{http_code="${status}",http_method="POST".* (\\d+)$`, "gm");
    return [...(await text(await request("metrics"))).matchAll(series)].reduce((sum, [, n]) => sum + Number(n), 0);
  }

  const settings = {
    RELAY_WEB_PUSH_CONTACT: "mailto:operator@example.org",
    RELAY_WEB_PUSH_ALLOWED_NETWORKS: "127.0.0.1",
    RELAY_OUTBOUND_CA_FILE: authority,
  };
  return { settings, startPhones, answers };
}

function newPhone(endpoint) {
  const privateKey = createECDH("prime256v1");
  const keys = { p256dh: privateKey.generateKeys("base64url"), auth: randomBytes(16).toString("base64url") };
  const pushes = [];
  const receive = (body) => pushes.push(JSON.parse(decrypt(body, { privateKey, authSecret: keys.auth })));
  return { subscription: { endpoint, keys }, pushes, receive };
}
