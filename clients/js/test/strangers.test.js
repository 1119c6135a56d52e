import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import WebSocket from "ws";
import { decodeFrame } from "../dist/frame.js";
import { encodeRequest } from "../dist/relay/protocol.js";
import { DAY_MS } from "../dist/time.js";
import { startNode } from "./support/node.js";
import { startScripted } from "./support/scripted.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

/** Connects without the library. `heard` has the reason, status or type of each frame. */
async function startPlain(t, node) {
  const [socket, heard] = [new WebSocket(node.url), []];
  t.after(() => socket.terminate());
  socket.on("message", (frame) => {
    const { reason, status, type } = decodeFrame(frame).header.payload;
    heard.push(reason ?? status ?? type);
  });
  await once(socket, "open");
  return { heard, send: (payload) => socket.send(encodeRequest("m", payload)) };
}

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
