import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Identity, memoryStore, seal } from "waystation-client";
import { startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { startDead } from "./support/scripted.js";
import { until } from "./support/until.js";
import { countBlobs, numbers, startUser, untilEmpty } from "./support/user.js";

test("a handler that throws is retried, and holds up only that sender", async (t) => {
  const node = await startNode(t);
  const handled = [];
  let isBroken = true;
  const bob = startUser(t, node, {
    onMessage(message) {
      if (isBroken && message.text() === "first") throw new Error("the disk is full");
      handled.push(message.text());
    },
  });
  const alice = startUser(t, node);
  await Promise.all([alice.send(bob.id, "first"), alice.send(bob.id, "second")]);
  await startUser(t, node).send(bob.id, "other");
  await until(async () => (await countBlobs(node, bob.identity)) === 2);
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "handler_failed" });
  assert.equal(bob.errors[0], "handler_failed");
  isBroken = false;
  await untilEmpty(node, bob.identity);
  assert.deepEqual(handled, ["other", "first", "second"]);
});

test("a slow handler gets its message once across a reconnect, and close flushes its acknowledgment", async (t) => {
  const node = await startNode(t);
  const proxy = await startProxy(t, node);
  const done = Promise.withResolvers();
  const onMessage = t.mock.fn(() => done.promise);
  const bob = startUser(t, proxy, { onMessage });
  await startUser(t, node).send(bob.id, "slow");
  await until(() => onMessage.mock.callCount());
  proxy.cut();
  await bob.send(Identity.generate().id, "this needs a new connection");
  const closing = bob.close();
  assert.equal(await countBlobs(node, bob.identity), 1);
  done.resolve();
  await closing;
  assert.deepEqual([onMessage.mock.callCount(), await countBlobs(node, bob.identity)], [1, 0]);
});

test("a client without onMessage acknowledges nothing", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  await node.post(identity.id, "junk");
  await startUser(t, node).send(identity.id, "kept");
  const bob = startUser(t, node, { identity, onMessage: undefined });
  await bob.caughtUp();
  await bob.close();
  assert.equal(await countBlobs(node, identity), 2);
});

test("sealed messages arrive over HTTP, once each, in whatever order their duplicates come", async (t) => {
  const node = await startNode(t);
  const [server, bob] = [Identity.generate(), startUser(t, node)];
  const sealed = numbers(4).map((text) => seal(server, bob.id, text));
  await node.post(bob.id, sealed[2].body);
  await bob.received(1);
  for (const index of [0, 2, 1, 0, 1]) await node.post(bob.id, sealed[index].body);
  await node.post(bob.id, sealed[3].body, { headers: { "Idempotency-Key": sealed[3].id } });
  await untilEmpty(node, bob.identity);
  assert.deepEqual(await bob.texts(4), ["2", "0", "1", "3"]);
  assert.deepEqual([bob.messages[3].from, bob.messages[3].id], [server.id, sealed[3].id]);
});

test("a blob that cannot be opened is handed over or reported, and leaves the mailbox", async (t) => {
  const node = await startNode(t);
  const blobs = [];
  const onUnreadable = ({ claimedSender, data }) => blobs.push([claimedSender, Buffer.from(data).toString()]);
  const [bob, carol] = [startUser(t, node, { onUnreadable }), startUser(t, node)];
  for (const user of [bob, carol]) {
    await node.post(user.id, "plain", { query: "?sender_id=cron" });
    await untilEmpty(node, user.identity);
    assert.deepEqual(user.messages, []);
  }
  assert.deepEqual([blobs, bob.errors, carol.errors], [[["cron", "plain"]], [], ["unreadable"]]);
});

test("a full inbox leaves messages at the relay, and fetches them in order when it has room", async (t) => {
  const node = await startNode(t);
  const [alice, done, handled] = [startUser(t, node), Promise.withResolvers(), []];
  const onMessage = (message) => done.promise.then(() => handled.push(message.text()));
  const bob = startUser(t, node, { onMessage, maxInboxBytes: 6000 });
  await Promise.all(numbers(9).map((text) => alice.send(bob.id, text)));
  await until(() => bob.errors.includes("inbox_full"));
  done.resolve();
  await until(() => handled.length === 9);
  assert.deepEqual(handled, numbers(9));
});

test("a message that is larger than the inbox stays at the relay", async (t) => {
  const node = await startNode(t);
  const [alice, bob] = [startUser(t, node), startUser(t, node, { maxInboxBytes: 6000 })];
  await Promise.all([alice.send(bob.id, randomBytes(7000)), alice.send(bob.id, "small")]);
  assert.deepEqual(await bob.texts(1), ["small"]);
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "inbox_full" });
  await bob.close();
  assert.equal(await countBlobs(node, bob.identity), 1);
});

test("a cipher with state sees each message once, despite a restart and a failing handler", async (t) => {
  const counting = () => {
    let count = 0;
    const apply = async (_, data) => {
      count++;
      return data.map((byte) => byte ^ count);
    };
    return { encrypt: apply, decrypt: apply };
  };
  const [node, handled] = [await startNode(t), []];
  const onMessage = (message) => assert.ok(handled.push(message.text()) > 1);
  const bob = startUser(t, node, { cipher: counting(), onMessage });
  const options = { identity: Identity.generate(), store: memoryStore(), cipher: counting() };
  const offline = startUser(t, await startDead(t), options);
  await Promise.allSettled([offline.send(bob.id, "a"), offline.send(bob.id, "b"), offline.close()]);
  await startUser(t, node, options).send(bob.id, "c");
  await untilEmpty(node, bob.identity);
  assert.deepEqual(handled, ["a", "a", "b", "c"]);
});

test("a blob of a later format stays at the relay if its sender is proven and not blocked", async (t) => {
  const [node, identity, sender] = [await startNode(t), Identity.generate(), Identity.generate()];
  for (const version of [3, 200, 1]) await node.post(identity.id, seal(sender, identity.id, "a").body.with(0, version));
  await node.post(identity.id, new Uint8Array(200).fill(3));
  await node.post(identity.id, "Plain text is no later format. ".repeat(9));
  const visit = async (options) => {
    const bob = startUser(t, node, { identity, ...options });
    await bob.caughtUp();
    await bob.close();
    return [bob.messages.length, bob.errors, await countBlobs(node, identity)];
  };
  assert.deepEqual(await visit(), [1, ["later_format", "unreadable", "unreadable"], 2]);
  assert.deepEqual(await visit({ onUnreadable() {} }), [0, ["later_format"], 2]);
  await node.post(identity.id, seal(sender, identity.id, "b").body);
  assert.deepEqual(await visit({ isBlocked: (id) => id === sender.id }), [0, [], 0]);
});
