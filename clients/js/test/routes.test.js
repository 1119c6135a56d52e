// vectors.test.js checks which route a URL and the proxy variables choose. These tests take the routes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { test } from "node:test";
import tls from "node:tls";
import { makeCertificate } from "./support/certificate.js";
import { newDirectory, startNode } from "./support/node.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

const TURN = {
  RELAY_SERVICES: "mailbox,turn",
  RELAY_TURN_EXTERNAL: true,
  RELAY_TURN_PUBLIC_HOST: "127.0.0.1",
  RELAY_TURN_SECRET: "the secret of the TURN server",
};

const { cert, settings } = makeCertificate(newDirectory(), "relay", { host: "DNS:relay.test,IP:127.0.0.1" });
tls.setDefaultCACertificates([cert]);
for (const name of ["https_proxy", "NO_PROXY", "no_proxy"]) delete process.env[name];

/** Starts the proxy of `HTTPS_PROXY`, and returns the requests that it gets. */
async function startTunnels(t, answer) {
  const requests = [];
  const server = createServer().on("connect", ({ url, headers }, socket) => {
    requests.push([url, headers["proxy-authorization"]]);
    t.after(() => socket.destroy());
    answer(socket.on("error", () => {}));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  process.env.HTTPS_PROXY = `me:secret@127.0.0.1:${server.address().port}`;
  return requests;
}

function tunnelTo({ tlsPort }) {
  return (socket) => {
    socket.write("HTTP/1.1 200 OK\r\n\r\n");
    socket.pipe(connect(tlsPort, "127.0.0.1").on("error", () => {})).pipe(socket);
  };
}

test("messages, attachments and TURN credentials go through the proxy", async (t) => {
  const requests = await startTunnels(t, tunnelTo(await startNode(t, { ...settings, ...ADMISSION, ...TURN })));
  const alice = startUser(t, { url: "wss://relay.test" }, { token: sign });
  await alice.sendAttachment([alice.id], new Blob([new Uint8Array(3_000_000)]));
  assert.ok((await alice.turnCredentials()).ttl > 0);
  assert.deepEqual(requests, Array(3).fill(["relay.test:443", `Basic ${btoa("me:secret")}`]));
});

test("a client notices the end of its tunnel, and leaves none open", async (t) => {
  const toNode = tunnelTo(await startNode(t, settings));
  const tunnels = [];
  await startTunnels(t, (socket) => tunnels.push(socket) && toNode(socket));
  const alice = startUser(t, { url: "wss://relay.test" });
  await alice.caughtUp();
  tunnels[0].destroy();
  await until(() => alice.reconnects.length > 0);
  await alice.send(alice.id, "hi");
  await alice.close();
  await until(() => tunnels[1].readableEnded || tunnels[1].destroyed);
  assert.deepEqual(alice.reconnects, ["disconnected"]);
});

test("the certificate is checked behind a proxy too", async (t) => {
  await startTunnels(t, tunnelTo(await startNode(t, settings)));
  const alice = startUser(t, { url: "wss://other.test" });
  assert.match((await until(() => alice.state.error)).message, /altnames/);
});

for (const [fault, answer] of [["refuses", (socket) => socket.end("HTTP/1.1 403 No\r\n\r\n")], ["hangs", () => {}]]) {
  test(`a private address is reached directly if the proxy ${fault}`, async (t) => {
    const { tlsPort } = await startNode(t, settings);
    const requests = await startTunnels(t, answer);
    const alice = startUser(t, { url: `wss://127.0.0.1:${tlsPort}` }, { answerTimeoutMs: 9000 });
    await alice.send(alice.id, "hi");
    assert.deepEqual([requests.length, alice.reconnects], [1, []]);
  });
}

test("the refusal of a proxy is reported without its password, and no public address is tried directly", async (t) => {
  await startTunnels(t, (socket) => socket.end("HTTP/1.1 407 No\r\n\r\n"));
  t.mock.method(process.getBuiltinModule("node:dns").promises, "lookup", async () => [{ address: "192.0.2.1" }]);
  const { mock } = t.mock.method(process.getBuiltinModule("node:net"), "connect", () => assert.fail("it connects"));
  const alice = startUser(t, { url: "wss://relay.test" });
  const { message } = await until(() => alice.state.error);
  assert.match(message, /through http:\/\/127.0.0.1:\d+ of HTTPS_PROXY: it answers 407/);
  assert.equal(mock.callCount(), 0);
});

test("a proxy of another kind closes the client, and is not bypassed", async (t) => {
  process.env.HTTPS_PROXY = "socks5://127.0.0.1:1080";
  const alice = startUser(t, { url: "wss://relay.test" });
  await assert.rejects(alice.send(alice.id, "hi"), { reason: "invalid_argument", message: /NO_PROXY/ });
});

test("a prefix is asked for with its slash", async (t) => {
  const site = createServer();
  await once(site.listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close());
  const alice = startUser(t, { url: `ws://127.0.0.1:${site.address().port}/push?tenant=1` });
  const [{ url }, socket] = await once(site, "upgrade");
  socket.destroy();
  await alice.close();
  assert.equal(url, "/push/?tenant=1");
});
