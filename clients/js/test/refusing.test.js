/** What the recipient decides about a sender reaches the relay. Muting needs push, so it is tested with that. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Identity, seal } from "waystation-client";
import { startNode } from "./support/node.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { countBlobs, leave, numbers, startUser, untilEmpty } from "./support/user.js";

test("a refused subject is answered as usual, and reaches the mailbox with no key until it is allowed", async (t) => {
  const [node, identity] = [await startNode(t, ADMISSION), Identity.generate()];
  const start = async (sub, options) => startUser(t, node, { token: await sign({ sub }), ...options });
  const [alice, stranger, otherKey] = [await start("alice"), await start("stranger"), await start("stranger")];
  await stranger.send(identity.id, "spam");
  const bob = await start("bob", { identity, isBlocked: (sender) => sender === stranger.id && "refuse" });
  await bob.caughtUp();
  const [entry] = await until(async () => (await bob.refusedSenders()).length > 0 && bob.refusedSenders());
  assert.deepEqual([entry.sender, entry.isMuted], [stranger.id, false]);

  await otherKey.send(bob.id, "dropped");
  await alice.send(bob.id, "kept");
  assert.deepEqual([await bob.allowSender(entry.id), await bob.allowSender(stranger.id)], [true, false]);
  await assert.rejects(bob.allowSender("alice"), { reason: "invalid_argument" });
  await otherKey.send(bob.id, "allowed");
  assert.deepEqual([await bob.texts(2), await bob.refusedSenders(), bob.errors], [["kept", "allowed"], [], []]);
});

test("refusing an unreadable blob spares the keys of its token's user", async (t) => {
  const [node, identity] = [await startNode(t, ADMISSION), Identity.generate()];
  const token = await sign({ sub: "alice" });
  await node.post(identity.id, "test", { headers: { Authorization: `Bearer ${token}` } });
  const onUnreadable = (blob) => blob.refuse();
  const bob = startUser(t, node, { identity, token: await sign({ sub: "bob" }), onUnreadable });
  await until(async () => (await bob.refusedSenders()).length > 0);
  await startUser(t, node, { token }).send(bob.id, "kept");
  assert.deepEqual([await bob.texts(1), bob.errors], [["kept"], []]);
});

test("junk that claims a contact's id and a later format is refused, and the contact is not", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  const alice = startUser(t, node);
  const junk = () => Buffer.concat([Buffer.from([3]), Buffer.from(alice.id, "hex"), randomBytes(300)]);
  const post = () => node.post(identity.id, junk(), { query: `?sender_id=${alice.id}` });
  await Promise.all(numbers(3).map(post));
  const bob = startUser(t, node, { identity, onUnreadable: (blob) => blob.refuse() });
  await untilEmpty(node, identity);
  assert.deepEqual((await bob.refusedSenders()).map(({ sender }) => sender), [undefined]);
  await bob.close();
  await post();
  await alice.send(identity.id, "hi");
  assert.deepEqual([await countBlobs(node, identity), bob.errors], [1, []]);
});

test("refusing a server that posts spares the other servers at its address", async (t) => {
  const [node, [identity, shop, bank]] = [await startNode(t), numbers(3).map(() => Identity.generate())];
  await leave(node, identity, [shop, "advert"]);
  const bob = startUser(t, node, { identity, isBlocked: (sender) => sender === shop.id && "refuse" });
  await untilEmpty(node, identity);
  assert.equal((await bob.refusedSenders()).length, 1);
  await bob.close();
  await leave(node, identity, [shop, "advert"], [bank, "statement"]);
  const later = startUser(t, node, { identity });
  await later.caughtUp();
  assert.deepEqual(await later.texts(1), ["statement"]);
});

test("a post that names no sender is deleted, and the refusal of nobody is reported", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  await node.post(identity.id, "junk");
  await node.post(identity.id, seal(Identity.generate(), identity.id, "advert").body);
  const bob = startUser(t, node, { identity, onUnreadable: (blob) => blob.refuse(), isBlocked: () => "refuse" });
  await untilEmpty(node, identity);
  assert.deepEqual([await bob.refusedSenders(), bob.errors], [[], ["anonymous", "anonymous"]]);
});

test("a flood of new keys is deleted, but causes only ten refusals a minute", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  const strangers = numbers(12).map(() => startUser(t, node));
  for (const stranger of strangers) await stranger.send(identity.id, "spam");
  const bob = startUser(t, node, { identity, isBlocked: () => "refuse" });
  await untilEmpty(node, identity);
  const refused = async () => (await bob.refusedSenders()).map(({ sender }) => sender);
  assert.deepEqual(await refused(), strangers.slice(0, 10).map(({ id }) => id));

  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 60_000);
  await strangers[11].send(identity.id, "more spam");
  // Polling the list would use up the rate that the refusal needs.
  await untilEmpty(node, identity);
  assert.deepEqual((await refused()).slice(10), [strangers[11].id]);
});
