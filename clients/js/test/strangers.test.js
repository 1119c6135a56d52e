import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Identity, seal } from "waystation-client";
import WebSocket from "ws";
import { decodeFrame } from "../dist/frame.js";
import { firstHandshake, response } from "../dist/relay/handshake.js";
import { encodeRequest } from "../dist/relay/protocol.js";
import { DAY_MS } from "../dist/time.js";
import { startNode } from "./support/node.js";
import { startScripted } from "./support/scripted.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

/** Connects without the library. `heard` has the reason, status or type of each frame. */
async function startPlain(t, node) {
  const [socket, heard, challenges] = [new WebSocket(node.url), [], []];
  t.after(() => socket.terminate());
  socket.on("message", (frame) => {
    const { reason, status, type, challenge } = decodeFrame(frame).header.payload;
    if (challenge) challenges.push(challenge);
    heard.push(reason ?? status ?? type);
  });
  await once(socket, "open");
  return { heard, challenges, send: (payload) => socket.send(encodeRequest("m", payload)) };
}

const WAYS_TO_WRITE = {
  sent: (t, node, to) => startUser(t, node).send(to, "first"),
  "sent to many": (t, node, to) => startUser(t, node).sendToMany([Identity.generate().id, to], "first"),
  posted: (t, node, to) => node.postSealed(seal(Identity.generate(), to.toUpperCase(), "first")),
};

for (const [way, write] of Object.entries(WAYS_TO_WRITE)) {
  test(`a message that is ${way} before its recipient's first visit reaches only that key`, async (t) => {
    const [node, identity] = [await startNode(t), Identity.generate()];
    await write(t, node, identity.id);
    const stranger = await startPlain(t, node);
    stranger.send({ type: "Handshake", client_id: identity.id, features: ["answers"] });
    await until(() => stranger.heard.some((word) => word !== "HandshakeAck"));
    assert.ok(!stranger.heard.includes("EncryptedUpdate"));
    assert.deepEqual(await startUser(t, node, { identity }).texts(1), ["first"]);
  });
}

test("a send to an id that is somebody's routing token rejects, until the id's key has connected", async (t) => {
  const [node, identity, other] = [await startNode(t), Identity.generate(), Identity.generate()];
  const [alice, stranger] = [startUser(t, node), await startPlain(t, node)];
  stranger.send(firstHandshake(other, { routing_token: identity.id }));
  stranger.send(response(other, await until(() => stranger.challenges[0]), { routing_token: identity.id }));
  await until(() => stranger.heard.includes("CaughtUp"));
  await assert.rejects(alice.send(identity.id, "refused"), { reason: "not_a_key" });
  const bob = startUser(t, node, { identity });
  await bob.caughtUp();
  await alice.send(identity.id, "stored");
  assert.deepEqual(await bob.texts(1), ["stored"]);
});

test("a server gets no proof for the future, and none that a node would accept now", async (t) => {
  const [node, proofs] = [await startNode(t), []];
  const server = await startScripted(t, ({ payload, reply }) => {
    if (proofs.push(payload) === 3) return reply({ type: "Challenge", challenge: "ab".repeat(32) });
    reply({ type: "Acknowledgment", status: "Failed", reason: "clock_skew", server_time_ms: Date.now() + DAY_MS });
  });
  startUser(t, server);
  await until(() => proofs.length >= 4);
  assert.ok(proofs.every(({ timestamp = 0 }) => timestamp <= Date.now() / 1000));
  const thief = await startPlain(t, node);
  proofs.slice(2, 4).forEach(thief.send);
  await until(() => thief.heard.length >= 2);
  assert.deepEqual(thief.heard, ["Challenge", "invalid_proof"]);
});

test("a challenge that would make the response a proof for another time is not signed", async (t) => {
  const server = await startScripted(t, ({ reply }) => reply({ type: "Challenge", challenge: "00".repeat(12) }));
  const alice = startUser(t, server);
  assert.equal(await until(() => alice.reconnects[0]), "protocol_error");
});

for (const [suppressPresence, receipts] of [[undefined, []], [false, ["Delivered", "ReceivedByRecipient"]]]) {
  test(`with suppressPresence: ${suppressPresence}, a stranger gets ${receipts.length} receipts`, async (t) => {
    const node = await startNode(t);
    const [bob, stranger] = [startUser(t, node, { suppressPresence }), await startPlain(t, node)];
    stranger.send({ type: "Handshake", client_id: "a".repeat(64), features: ["answers"] });
    await until(() => stranger.heard.includes("CaughtUp"));
    stranger.send({ type: "EncryptedUpdate", recipient_id: bob.id, ciphertext: [0] });
    await until(() => bob.errors.includes("unreadable"));
    await bob.close();
    stranger.send({ type: "Ping" });
    await until(() => stranger.heard.includes("Pong"));
    assert.deepEqual(stranger.heard.slice(2), ["Stored", ...receipts, "Pong"]);
  });
}
