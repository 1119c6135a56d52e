import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { connect, Identity } from "waystation-client";
import { DAY_MS } from "../dist/time.js";
import { HIGH_RATE, startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { startDead, startRefusing } from "./support/scripted.js";
import { until } from "./support/until.js";
import { countBlobs, numbers, startUser } from "./support/user.js";

test("1,000 messages arrive once and in order, and leave the mailbox empty", async (t) => {
  const node = await startNode(t, HIGH_RATE);
  const [alice, bob] = [startUser(t, node), startUser(t, node)];
  const sent = await Promise.all(numbers(1000).map((text) => alice.send(bob.id, text)));
  assert.deepEqual(await bob.texts(1000), numbers(1000));
  bob.messages.forEach(({ id, from, sequence }, index) => {
    assert.deepEqual(sent[index], { id, url: node.url });
    assert.deepEqual([from, sequence], [alice.id, bob.messages[0].sequence + index]);
  });
  await bob.close();
  assert.equal(await countBlobs(node, bob.identity), 0);
});

test("URLs and ids are taken as people type them, and contents as they were at the call", async (t) => {
  const node = await startNode(t);
  const alice = startUser(t, { url: ` HTTP://127.0.0.1:${node.port}/#top\n` });
  const buffer = Buffer.from("kept");
  const sending = alice.send(` ${alice.id.toUpperCase()}\n`, buffer);
  buffer.fill(0);
  await Promise.all([sending, alice.send(alice.id, ""), alice.send(alice.id, Uint8Array.of(65).buffer)]);
  assert.deepEqual(await alice.texts(3), ["kept", "", "A"]);
});

test("a wrong argument is refused with its cause", async (t) => {
  const dead = await startDead(t);
  const alice = startUser(t, dead);
  const because = (message) => ({ name: "WaystationError", reason: "invalid_argument", message });
  assert.throws(() => connect({ urls: [], identity: alice.identity }), because(/at least one/));
  assert.throws(() => connect({ urls: dead.url.slice(5), identity: alice.identity }), because(/must begin with/));
  assert.throws(() => connect({ urls: dead.url, identity: alice.id }), because(/Identity.generate/));
  await assert.rejects(alice.send("bob", "hi"), because(/has 3 characters/));
  await assert.rejects(alice.send("0".repeat(64), "hi"), because(/not an Ed25519 public key/));
  await assert.rejects(alice.send(alice.id, new Blob([])), because(/arrayBuffer/));
  await assert.rejects(alice.send(alice.id, "hi", { timeoutMs: NaN }), because(/timeoutMs/));
  await assert.rejects(alice.send(alice.id, "hi", { signal: new AbortController() }), because(/AbortSignal/));
});

test("of 1,000 sends at default limits, the first 70 pass on one connection while the rest wait visibly", async (t) => {
  const node = await startNode(t);
  const [alice, bob] = [startUser(t, node), startUser(t, node)];
  Promise.allSettled(numbers(1000).map((text) => alice.send(bob.id, text)));
  assert.deepEqual((await bob.texts(70)).slice(0, 70), numbers(70));
  await until(() => alice.outbox.at(-1).waitingFor === "rate_limited");
  assert.deepEqual([alice.reconnects, alice.errors], [[], []]);
});

test("the order holds when another connection has used up the rate", async (t) => {
  const node = await startNode(t, { RELAY_RATE_LIMIT: 180 });
  const [earlier, bob] = [startUser(t, node), startUser(t, node)];
  const alice = startUser(t, node, { identity: earlier.identity });
  const nobody = Identity.generate();
  Promise.allSettled(numbers(400).map((text) => earlier.send(nobody.id, text)));
  await until(() => earlier.outbox[0].waitingFor === "rate_limited");
  await earlier.close();
  const reasons = new Set();
  await Promise.all(numbers(8).map((text) => alice.send(bob.id, text, { onWaiting: (why) => reasons.add(why) })));
  assert.deepEqual(await bob.texts(8), numbers(8));
  assert.deepEqual([...reasons], ["rate_limited"]);
});

test("a full mailbox holds up no other recipient, and gets the rest in order", async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 6 });
  const [alice, identity] = [startUser(t, node), Identity.generate()];
  const sending = Promise.all(numbers(8).map((text) => alice.send(identity.id, text)));
  await until(() => alice.errors.includes("sender_share"));
  await alice.send(Identity.generate().id, "passes");
  const late = await alice.send(identity.id, "late", { timeoutMs: 20 }).catch((error) => error);
  assert.deepEqual([late.reason, late.cause.reason], ["timeout", "sender_share"]);
  assert.deepEqual(await startUser(t, node, { identity }).texts(8), numbers(8));
  await sending;
});

test("a message whose answer was lost is resent, and stored once", async (t) => {
  const node = await startNode(t);
  const proxy = await startProxy(t, node);
  const [alice, bob] = [startUser(t, proxy), Identity.generate()];
  await alice.caughtUp();
  proxy.down.drops = true;
  const sending = alice.send(bob.id, "once");
  await until(() => countBlobs(node, bob));
  proxy.cut();
  proxy.down.drops = false;
  await sending;
  assert.equal(await countBlobs(node, bob), 1);
});

test("the outbox is bounded, an abort makes room, and close rejects all that waits", async (t) => {
  const alice = startUser(t, await startDead(t), { maxOutboxBytes: 10_000 });
  const controller = new AbortController();
  const first = alice.send(alice.id, randomBytes(6000), { signal: controller.signal, timeoutMs: 90 * DAY_MS });
  await assert.rejects(alice.send(alice.id, randomBytes(6000)), { reason: "outbox_full" });
  await assert.rejects(alice.send(alice.id, randomBytes(10_000)), { reason: "too_large" });
  await until(() => alice.state.reason === "disconnected");
  assert.equal(alice.outbox[0].waitingFor, "disconnected");
  controller.abort();
  await assert.rejects(first, { reason: "aborted" });
  await assert.rejects(alice.send(alice.id, "", { signal: controller.signal }), { reason: "aborted" });
  const waiting = [alice.send(alice.id, randomBytes(6000)), alice.caughtUp()];
  alice.close();
  await Promise.all([...waiting, alice.send(alice.id, "")].map((call) => assert.rejects(call, { reason: "closed" })));
});

test("an unknown refusal is final, unless it says when to retry", async (t) => {
  const refusals = [{ reason: "novel", message_id: "" }, { reason: "novel", retry_after_ms: 0 }];
  const alice = startUser(t, await startRefusing(t, refusals));
  await assert.rejects(alice.send(alice.id, "first"), { reason: "refused", message: /novel/ });
  await alice.send(alice.id, "second");
});
