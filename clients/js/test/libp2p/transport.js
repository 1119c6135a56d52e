import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import * as fc from "fast-check";
import { connect, Identity } from "waystation-client";
import { identityOf, libp2pTransport, mailboxOf, peerIdOf } from "waystation-client/libp2p";
import { base36 } from "../../../../tests/interop/node_modules/multiformats/dist/src/bases/base36.js";
import { startPeer } from "../../../../tests/interop/peer.js";
import { generateKeyPair, multiaddr, peerIdFromPrivateKey } from "../../../../tests/interop/web-peer.js";
import { MessageReader, withLength } from "../../dist/libp2p/messages.js";
import { HIGH_RATE, startNode } from "../support/node.js";
import { startProxy } from "../support/proxy.js";
import { ADMISSION, forge, inTurn, sign } from "../support/tokens.js";
import { until } from "../support/until.js";
import { numbers, startReader, startUser, untilEmpty } from "../support/user.js";

const PROTOCOL = "/waystation/mailbox/1.0.0";
const P2P = { RELAY_SERVICES: "mailbox,p2p", RELAY_P2P_LISTEN: "/ip4/127.0.0.1/tcp/0" };
const invalid = (message) => ({ reason: "invalid_argument", message });

/** The `url` and `port` of the result are those for libp2p, and `web` has those for WebSockets. */
async function startRelay(t, settings) {
  const web = await startNode(t, { ...P2P, ...settings });
  const url = await web.multiaddr();
  return { ...web, web, url, port: Number(url.split("/")[4]) };
}

async function startLine(t, relay) {
  const proxy = await startProxy(t, relay);
  return Object.assign(proxy, { url: relay.url.replace(/tcp\/\d+/, `tcp/${new URL(proxy.url).port}`) });
}

async function startPeerUser(t, relays, { key, identity, ...options } = {}) {
  const peer = await startPeer({ key, services: {} });
  identity ??= identityOf(peer.key);
  const user = startReader(t, relays, { transport: libp2pTransport(peer, multiaddr), identity, ...options });
  t.after(() => peer.stop());
  const streams = () => peer.getConnections().flatMap((each) => each.streams).filter((s) => s.protocol === PROTOCOL);
  return Object.assign(user, { peer, streams });
}

test("a key, its peer id in each form, and its mailbox agree with js-libp2p", async () => {
  const key = await generateKeyPair("Ed25519");
  const [peerId, { id }] = [peerIdFromPrivateKey(key), identityOf(key)];
  assert.equal(id, Buffer.from(key.publicKey.raw).toString("hex"));
  assert.equal(peerIdOf(id), String(peerId));
  for (const form of [peerId, `${peerId}\n`, String(peerId.toCID()), peerId.toCID().toString(base36)]) {
    assert.equal(mailboxOf(form), id);
  }
  for (const edge of ["0".repeat(64), "f".repeat(64)]) assert.equal(mailboxOf(peerIdOf(edge)), edge);
  for (const wrong of [undefined, "", id, `${peerId}1`, `${String(peerId).slice(0, -1)}0`]) {
    assert.throws(() => mailboxOf(wrong), invalid(/Ed25519/));
  }
  assert.throws(() => identityOf(key.publicKey), invalid(/private key/));
  for (const other of await Promise.all(["secp256k1", "RSA"].map((type) => generateKeyPair(type)))) {
    assert.throws(() => identityOf(other), invalid(/Ed25519/));
    assert.throws(() => mailboxOf(peerIdFromPrivateKey(other)), invalid(/Ed25519/));
  }
});

test("messages are read wherever the stream is cut, and an excessive length is refused", async () => {
  const lengths = fc.array(fc.constantFrom(0, 1, 127, 128, 16_383, 16_384));
  await fc.assert(fc.property(lengths, fc.integer({ min: 1, max: 20_000 }), (sizes, step) => {
    const messages = sizes.map((size) => randomBytes(size));
    const [bytes, reader, read] = [Buffer.concat(messages.map(withLength)), new MessageReader(), []];
    for (let at = 0; at < bytes.length; at += step) read.push(...reader.read(bytes.subarray(at, at + step)));
    assert.deepEqual(read.map((message) => Buffer.from(message)), messages);
  }));
  for (const length of [[0x81, 0x80, 0x80, 0x10], [0x80, 0x80, 0x80, 0x80, 0x80]]) {
    assert.throws(() => [...new MessageReader().read(Uint8Array.from(length))], /too long/);
  }
});

test("mistakes are explained, and closing leaves the peer its connection", async (t) => {
  const relay = await startRelay(t);
  const alice = await startPeerUser(t, relay);
  const options = { identity: alice.identity, transport: libp2pTransport(alice.peer, multiaddr) };
  assert.throws(() => libp2pTransport(alice.peer), invalid(/multiaddr/));
  assert.throws(() => connect({ identity: alice.identity, urls: relay.url }), invalid(/transport/));
  assert.throws(() => connect({ ...options, urls: relay.url.split("/p2p")[0] }), invalid(/peer id/));
  assert.throws(() => connect({ ...options, urls: `/typo${relay.url}` }), invalid(/not a multiaddr/));
  await assert.rejects(alice.send(String(alice.peer.peerId), "hi"), invalid(/mailboxOf/));
  await assert.rejects(alice.turnCredentials(), invalid(/HTTP/));
  await alice.caughtUp();
  await alice.close();
  await until(() => alice.streams().length === 0);
  assert.deepEqual(alice.peer.getConnections().map(({ status }) => status), ["open"]);
});

test("a long backlog from a WebSocket arrives in order, and a peer with another kind of key answers", async (t) => {
  const [relay, key] = [await startRelay(t, HIGH_RATE), await generateKeyPair("Ed25519")];
  const [alice, texts] = [startUser(t, relay.web), numbers(400).map((text) => text.padEnd(12_000))];
  await Promise.all(texts.map((text) => alice.send(mailboxOf(peerIdFromPrivateKey(key)), text)));
  const bob = await startPeerUser(t, relay, { key });
  assert.deepEqual(await bob.texts(texts.length), texts);
  await untilEmpty(relay.web, bob.identity);
  const other = { key: await generateKeyPair("secp256k1"), identity: Identity.generate() };
  await (await startPeerUser(t, relay, other)).send(alice.id, "hi");
  assert.deepEqual([await alice.texts(1), bob.reconnects], [["hi"], []]);
});

for (const listen of ["/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/tcp/0/ws"]) {
  test(`at ${listen}, a file and an attachment pass a small write buffer`, async (t) => {
    const [relay, file] = [await startRelay(t, { RELAY_P2P_LISTEN: listen }), randomBytes(2_000_000)];
    const [alice, bob] = [await startPeerUser(t, relay), await startPeerUser(t, relay)];
    await alice.caughtUp();
    alice.streams()[0].maxWriteBufferLength = 64 * 1024;
    await alice.send(bob.id, file);
    await alice.sendAttachment([bob.id], new Blob([file]));
    const [{ data }, { attachment }] = await bob.received(2);
    assert.ok(file.equals(data) && file.equals(await buffer(attachment.stream())));
    assert.deepEqual([alice.reconnects, bob.reconnects, alice.peer.getConnections().length], [[], [], 1]);
  });
}

test("a download resumes on a line that breaks before one chunk is through", async (t) => {
  const [relay, key, file] = [await startRelay(t), await generateKeyPair("Ed25519"), randomBytes(900_000)];
  const line = await startLine(t, relay);
  line.down.lifeBytes = 400_000;
  await startUser(t, relay.web).send(identityOf(key).id, file);
  const [{ data }] = await (await startPeerUser(t, line, { key })).received(1);
  assert.ok(file.equals(data));
});

test("the client passes a relay without mailboxes, leaves a dead one, and falls back to a URL", async (t) => {
  const [bare, dying, last] = await Promise.all([{ RELAY_SERVICES: "p2p" }, {}, {}].map((each) => startRelay(t, each)));
  const alice = await startPeerUser(t, [bare, dying, last.web]);
  assert.equal((await alice.send(alice.id, "hi")).url, dying.url);
  // Only a node gives this answer.
  await assert.rejects(alice.turnCredentials(), { reason: "unsupported" });
  await dying.kill();
  assert.equal((await alice.send(alice.id, "hi")).url, last.web.url);
});

test("the client leaves a draining node for one with the same peer id, and the peer keeps its circuit", async (t) => {
  const settings = { RELAY_P2P_KEY: randomBytes(32).toString("hex"), RELAY_DRAIN_TIMEOUT_SECS: 300 };
  const [leaving, staying] = await Promise.all([startRelay(t, settings), startRelay(t, settings)]);
  const alice = await startPeerUser(t, [leaving, staying]);
  const friend = await startPeer({ listen: [`${leaving.url}/p2p-circuit`] });
  t.after(() => friend.stop());
  await alice.caughtUp();
  const circuit = await alice.peer.dial(multiaddr(`${leaving.url}/p2p-circuit/p2p/${friend.peerId}`));
  await startUser(t, staying.web).send(alice.id, "over here");
  leaving.signal("SIGTERM");
  assert.deepEqual([await alice.texts(1), alice.reconnects, circuit.status], [["over here"], ["draining"], "open"]);
});

test("failures add no more than three connections, and the unused ones are closed", async (t) => {
  const [relay, peer] = [await startRelay(t), await startPeer({ services: {} })];
  t.after(() => peer.stop());
  const transport = libp2pTransport(peer, multiaddr);
  async function fail() {
    const socket = transport.open(relay.url);
    await new Promise((onopen, onerror) => Object.assign(socket, { onopen, onerror }));
    socket.terminate("node_full");
    return socket;
  }
  // These streams stay open, as those of an application would.
  const sockets = [];
  while (sockets.length < 10) sockets.push(await fail());
  const [first, ...added] = peer.getConnections();
  assert.equal(added.length, 2);
  for (const socket of sockets) socket.close();
  await until(() => added.every(({ streams }) => streams.length === 0));
  for (let count = 0; count < 4; count++) (await fail()).close();
  assert.deepEqual([first, ...added].map(({ status }) => status === "open"), [true, false, false]);
});

test("tokens are checked and renewed on the stream, and an admission that is renewed keeps a client", async (t) => {
  const relay = await startRelay(t, { ...ADMISSION, RELAY_AUTH_SERVICES: "mailbox,p2p" });
  const [key, short, long] = [await generateKeyPair("Ed25519"), await sign({ seconds: 8 }), await sign()];
  async function admit(token) {
    const url = `http://127.0.0.1:${relay.web.port}/v1/peers/${peerIdFromPrivateKey(key)}`;
    assert.ok((await fetch(url, { method: "POST", headers: { Authorization: `Bearer ${token}` } })).ok);
  }
  await admit(short);
  const renewing = await startPeerUser(t, relay, { token: inTurn(() => short, () => long) });
  const [fixed, admitted] = [await startPeerUser(t, relay, { token: short }), await startPeerUser(t, relay, { key })];
  await Promise.all([fixed.caughtUp(), admitted.caughtUp()]);
  await admit(long);
  for (const [reason, token] of [
    ["token_missing", undefined],
    ["token_signature", await forge()],
    ["token_service", await sign({ waystation_services: ["turn"] })],
  ]) {
    await assert.rejects((await startPeerUser(t, relay, { token })).caughtUp(), { reason });
  }
  await until(() => fixed.state.status === "closed");
  await renewing.send(admitted.id, "hi");
  assert.deepEqual(await admitted.texts(1), ["hi"]);
  assert.deepEqual([fixed.errors, renewing.errors, renewing.reconnects], [["token_expired"], [], []]);
});

test("a relay that needs no token ignores one", async (t) => {
  const alice = await startPeerUser(t, await startRelay(t), { token: () => sign() });
  await alice.send(alice.id, "hi");
  assert.deepEqual([await alice.texts(1), alice.reconnects], [["hi"], []]);
});
