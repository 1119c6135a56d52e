import assert from "node:assert/strict";
import { test } from "node:test";
import { fetchWaiting, Identity } from "waystation-client";
import { startNode } from "./support/node.js";
import { startDead, startScripted, WELCOME } from "./support/scripted.js";
import { until } from "./support/until.js";
import { countBlobs, numbers, startUser, untilEmpty } from "./support/user.js";

test("expired notices are not delivered, make room for mail, and leave no gap in its sequence", async (t) => {
  const [node, identity] = [await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 6 }), Identity.generate()];
  const [alice, notice] = [startUser(t, node), { lifetimeMs: 4000, wake: false }];
  await alice.send(identity.id, "0");
  await Promise.all([alice.send(identity.id, "…", notice), alice.sendToMany([identity.id, alice.id], "…", notice)]);
  await until(async () => (await countBlobs(node, identity)) === 1);
  await alice.send(identity.id, "1");
  const bob = startUser(t, node, { identity });
  assert.deepEqual([await bob.texts(2), await alice.texts(1), alice.errors], [numbers(2), ["…"], []]);
  assert.equal(bob.messages[1].sequence, bob.messages[0].sequence + 1);
});

test("a notice expires in the outbox too", async (t) => {
  const alice = startUser(t, await startDead(t));
  await assert.rejects(alice.send(alice.id, "…", { lifetimeMs: 20 }), { reason: "expired" });
  assert.deepEqual(alice.outbox, []);
});

test("a quiet message says so", async (t) => {
  const flags = [];
  const alice = startUser(t, await startScripted(t, ({ id, type, payload, reply }) => {
    if (type === "Handshake") return reply(WELCOME);
    if (type === "EncryptedUpdate") flags.push(payload.wake);
    reply({ type: "Acknowledgment", message_id: id, status: "Stored" });
  }));
  await alice.send(alice.id, "…", { wake: false });
  assert.deepEqual(flags, [false]);
});

test("a receipt waits for a sender who has asked for it, and whom the recipient allows", async (t) => {
  const [node, receipts] = [await startNode(t), []];
  const onReceipt = (receipt) => receipts.push(receipt);
  const [alice, stranger, indifferent] = [{ onReceipt }, { onReceipt }, {}].map((each) => startUser(t, node, each));
  const [bob, carol] = [Identity.generate(), Identity.generate()];
  const sent = [await alice.send(bob.id, "hi"), (await alice.sendToMany([bob.id, carol.id], "all"))[0]];
  await alice.send(bob.id, "…", { lifetimeMs: 600_000 });
  for (const sender of [stranger, indifferent]) await sender.send(bob.id, "hi");
  await Promise.all([alice.close(), stranger.close(), indifferent.close()]);

  const options = { urls: node.url, onMessage() {} };
  await fetchWaiting({ ...options, identity: bob, allowsReceipt: async ({ from }) => from !== stranger.id });
  await fetchWaiting({ ...options, identity: carol });
  for (const { identity } of [stranger, indifferent]) assert.equal(await countBlobs(node, identity), 0);
  const cipher = { decrypt: assert.fail };
  const returned = startUser(t, node, { identity: alice.identity, onReceipt, cipher });
  await untilEmpty(node, alice.identity);
  assert.deepEqual([receipts, returned.messages], [sent.map(({ id }) => ({ from: bob.id, id })), []]);
  assert.throws(() => startUser(t, node, { onReceipt, onMessage: undefined }), /needs onMessage/);
});
