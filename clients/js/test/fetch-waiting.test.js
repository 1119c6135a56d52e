import assert from "node:assert/strict";
import { test } from "node:test";
import { fetchWaiting, Identity, memoryStore, seal } from "waystation-client";
import { startNode } from "./support/node.js";
import { startDead, startScripted } from "./support/scripted.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { countBlobs, numbers, startUser } from "./support/user.js";

const [alice, bob] = [Identity.generate(), Identity.generate()];

test("a visit passes a silent node, handles all that waits, and leaves the mailbox empty", async (t) => {
  const nodes = [await startScripted(t, () => {}), await startNode(t)];
  for (const text of numbers(5)) await nodes[1].post(bob.id, seal(alice, bob.id, text).body);
  const texts = [];
  const result = await visit(nodes, { timeoutMs: 9000, onMessage: (message) => texts.push(message.text()) });
  assert.deepEqual([result, texts], [{ received: 5, complete: true }, numbers(5)]);
  assert.equal(await countBlobs(nodes[1], bob), 0);
});

for (const [behaviour, reason, options] of [
  ["throws", "handler_failed", { onMessage: () => assert.fail("a bug of the application") }],
  ["hangs", "timeout", { onMessage: () => new Promise(() => {}), timeoutMs: 2000, answerTimeoutMs: 15_000 }],
]) {
  test(`a visit whose handler ${behaviour} ends, and leaves the message at the relay`, async (t) => {
    const node = await startNode(t);
    await node.post(bob.id, seal(alice, bob.id, "hi").body);
    assert.deepEqual(await visit([node], options), { received: 0, complete: false, reason });
    assert.equal(await countBlobs(node, bob), 1);
  });
}

test("a visit that is not admitted says why", async (t) => {
  const nodes = [await startNode(t, ADMISSION)];
  const token = () => assert.fail("the user has logged out");
  assert.deepEqual(await visit(nodes), { received: 0, complete: false, reason: "token_missing" });
  assert.equal((await visit(nodes, { token, timeoutMs: 1000 })).reason, "token_failed");
  assert.deepEqual(await visit(nodes, { token: sign }), { received: 0, complete: true });
});

test("a visit leaves the page's outbox to the page", async (t) => {
  const [node, store] = [await startNode(t), memoryStore()];
  const page = startUser(t, await startDead(t), { identity: bob, store });
  await Promise.allSettled([page.send(alice.id, "hi"), page.close()]);
  await visit([node], { store });
  assert.equal(await countBlobs(node, alice), 0);
  startUser(t, node, { identity: bob, store });
  assert.deepEqual(await startUser(t, node, { identity: alice }).texts(1), ["hi"]);
});

test("a visit needs a handler and a timeout above zero", async (t) => {
  for (const options of [{ onMessage: undefined }, { timeoutMs: 0 }]) {
    await assert.rejects(visit([await startDead(t)], options), { reason: "invalid_argument" });
  }
});

function visit(nodes, options) {
  return fetchWaiting({ urls: nodes.map(({ url }) => url), identity: bob, onMessage() {}, onError() {}, ...options });
}
