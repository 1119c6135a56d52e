/** The library exchanges messages with `waystation send` and `receive`, over TLS with a token and across two nodes. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import { Identity } from "waystation-client";
import WebSocket from "ws";
import { makeCertificate } from "./support/certificate.js";
import { CLUSTER, newDirectory, startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

const MB = 1_000_000;
const TEXT = "Grüße, Bob\n";

/** Starts two nodes with their blobs on disk. The first is behind a slow proxy, and can be restarted. */
async function startRelay(t) {
  const cwd = newDirectory();
  const tls = makeCertificate(cwd, "tls");
  const shared = { ...ADMISSION, ...CLUSTER, ...tls.settings, RELAY_STORAGE_BACKEND: "rocksdb" };
  const steady = await startNode(t, shared);
  const settings = { ...shared, RELAY_CLUSTER_SEEDS: steady.gossip, RELAY_DATA_DIR: newDirectory() };
  const first = await startNode(t, settings);
  const proxy = await startProxy(t, { port: first.tlsPort });
  proxy.up.bytesPerMs = proxy.down.bytesPerMs = 2000;
  const nodes = [proxy.url.replace("ws:", "wss:"), `wss://127.0.0.1:${steady.tlsPort}`].map((url) => ({ url }));

  const token = await sign();
  const env = { WAYSTATION_TOKEN: token, WAYSTATION_CA_FILE: "tls.pem", WAYSTATION_KEY_FILE: "key" };
  class TrustingWebSocket extends WebSocket {
    constructor(url) {
      super(url, { ca: tls.cert });
    }
  }

  return {
    cwd,
    nodes,
    /** Kills the first node once it has passed a part of a file in this direction, and starts it again. */
    async restartDuring(direction) {
      await until(() => proxy[direction].bytes > 4 * MB);
      await first.kill();
      await startNode(t, settings);
    },
    startUser: (through, options) => startUser(t, through, { token, WebSocket: TrustingWebSocket, ...options }),
    async run(through, line, input = "") {
      const WAYSTATION_URL = through.map(({ url }) => url).join();
      const options = { cwd, env: { ...env, WAYSTATION_URL }, maxBuffer: 50 * MB, signal: t.signal };
      const running = promisify(execFile)(process.env.BINARY, line.split(" "), options);
      running.child.stdin.end(input);
      return (await running).stdout;
    },
  };
}

test("the library gets text and 20 MB from the command, whose node restarts during the upload", async (t) => {
  const { cwd, nodes, run, ...relay } = await startRelay(t);
  const [bob, carol, file] = [relay.startUser(nodes[1]), relay.startUser(nodes[1]), randomBytes(20 * MB)];
  const alice = (await run(nodes, "id")).trim();
  assert.equal(Identity.importSecret(readFileSync(join(cwd, "key"), "utf8")).id, alice);

  const sent = JSON.parse(await run(nodes, `send --json ${bob.id}`, TEXT));
  const [text] = await bob.received(1);
  assert.deepEqual([text.from, text.id, text.text()], [alice, sent.id, TEXT]);

  await Promise.all([run(nodes, `send ${bob.id}`, file), relay.restartDuring("up")]);
  assert.ok(file.equals((await bob.received(2))[1].data));

  // Several recipients get the other blob format.
  await run(nodes, `send ${bob.id} ${carol.id}`, file.subarray(0, MB));
  assert.ok(file.subarray(0, MB).equals((await bob.received(3))[2].data));
  assert.ok(file.subarray(0, MB).equals((await carol.received(1))[0].data));
  assert.deepEqual([bob.messages.length, bob.errors.includes("unreadable")], [3, false]);
});

test("the command gets text and 20 MB from the library, and its node restarts during the download", async (t) => {
  const { cwd, nodes, run, ...relay } = await startRelay(t);
  const [bob, file] = [Identity.generate(), randomBytes(20 * MB)];
  writeFileSync(join(cwd, "key"), bob.exportSecret());
  const alice = relay.startUser(nodes[1]);
  const { id } = await alice.send(bob.id, TEXT);
  await alice.send(bob.id, file);
  await alice.sendToMany([bob.id, Identity.generate().id], file.subarray(0, MB));

  const [output] = await Promise.all([run(nodes, "receive --json --follow --count 3"), relay.restartDuring("down")]);
  const [text, large, shared] = output.trim().split("\n").map((line) => JSON.parse(line));
  assert.deepEqual(text, { id, from: alice.id, size: Buffer.byteLength(TEXT), text: TEXT, time: text.time });
  assert.ok(file.equals(Buffer.from(large.base64, "base64")));
  assert.ok(file.subarray(0, MB).equals(Buffer.from(shared.base64, "base64")));

  // The command has acknowledged everything, so the next message is the first that another run gets.
  await alice.send(bob.id, "last");
  assert.equal(await run(nodes, "receive --follow --count 1"), "last");
});

test("the library and the command read each other's attachments", async (t) => {
  const { cwd, nodes, run, ...relay } = await startRelay(t);
  const [file, shell] = [randomBytes(600_000), (await run(nodes, "id")).trim()];
  const bob = relay.startUser(nodes[1], { onAttachment: (message) => bob.messages.push(message) });
  writeFileSync(join(cwd, "Grüße.bin"), file);
  await run(nodes, `send --attach Grüße.bin ${bob.id}`);
  const [{ from, attachment }] = await bob.received(1);
  assert.deepEqual([from, attachment.name, file.equals(await buffer(attachment.stream()))], [shell, "Grüße.bin", true]);

  await bob.sendAttachment([shell], attachment.stream(), { name: "zurück.bin", data: "A caption" });
  const path = (await run(nodes, "receive --follow --count 1 --output saved")).trim();
  assert.match(path, /\/zurück\.bin$/);
  assert.ok(file.equals(readFileSync(join(cwd, path))));
});
