import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { fetchWaiting, Identity, seal } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { newDirectory, startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { shared } from "./support/shared.js";
import { until } from "./support/until.js";
import { chunkPoster, countBlobs, numbers, startUser, untilEmpty } from "./support/user.js";

const SHARE_OF_5 = { RELAY_MAX_BLOBS_PER_USER: 10 };

for (const [name, open] of [["without a store", () => {}], ["with a store", () => fileStore(newDirectory())]]) {
  test(`${name}, a file arrives on a line that breaks before half of it has passed`, async (t) => {
    const [node, identity, file] = [await startNode(t), Identity.generate(), randomBytes(4_000_000)];
    const [proxy, alice] = [await startProxy(t, node), startUser(t, node)];
    await Promise.all([alice.send(identity.id, file), alice.send(identity.id, "Call me")]);
    proxy.down.lifeBytes = 1_900_000;
    const [first, second] = await startUser(t, proxy, { identity, store: open() }).received(2);
    assert.ok(file.equals(first.data) && second.text() === "Call me");
    await untilEmpty(node, identity);
  });
}

test("a file passes lines that break before one chunk of the usual size is through", async (t) => {
  const [node, identity, file] = [await startNode(t), Identity.generate(), randomBytes(600_000)];
  const [up, down] = [await startProxy(t, node), await startProxy(t, node)];
  [up.up.lifeBytes, up.up.bytesPerMs, down.down.lifeBytes] = [400_000, 300, 300_000];
  await startUser(t, node).send(identity.id, file);
  await startUser(t, up).send(identity.id, file);
  assert.ok((await startUser(t, down, { identity }).received(2)).every(({ data }) => file.equals(data)));
});

test("each short visit keeps its part of a file", async (t) => {
  const [node, identity, file, got] = [await startNode(t), Identity.generate(), randomBytes(300), []];
  const [post, store] = [chunkPoster(node, identity.id, file), fileStore(newDirectory())];
  for (const offset of [0, 100, 200]) {
    await post(offset, offset + 100);
    await fetchWaiting({ urls: node.url, identity, store, onMessage: ({ data }) => got.push(Buffer.from(data)) });
    assert.equal(await countBlobs(node, identity), 0);
  }
  assert.deepEqual(got, [file]);
});

test("a tab finishes a file whose beginning another tab has taken from the relay", async (t) => {
  const [node, file] = [await startNode(t), randomBytes(200)];
  const options = { identity: Identity.generate(), store: shared(fileStore(newDirectory())) };
  const [proxy, post] = [await startProxy(t, node), chunkPoster(node, options.identity.id, file)];
  const tab = startUser(t, proxy, options);
  await tab.caughtUp();
  await tab.send(Identity.generate().id, "no answer is on its way after this one");
  const before = Object.assign(proxy.down, { drops: true }).bytes;
  await post(0, 100);
  await until(() => proxy.down.bytes > before);
  await fetchWaiting({ ...options, urls: node.url, onMessage: assert.fail });
  proxy.down.drops = false;
  await post(100, 200);
  assert.ok(file.equals((await tab.received(1))[0].data));
});

test("a page that returns handles a file which the worker has begun before the message behind it", async (t) => {
  const [node, sender, file] = [await startNode(t), Identity.generate(), randomBytes(200)];
  const options = { identity: Identity.generate(), store: shared(fileStore(newDirectory())) };
  const [proxy, post] = [await startProxy(t, node), chunkPoster(node, options.identity.id, file, 200, sender)];
  const page = startUser(t, proxy, options);
  await page.caughtUp();
  proxy.down.drops = true;
  await post(0, 100);
  await fetchWaiting({ ...options, urls: node.url, onMessage: assert.fail });
  await post(100, 200);
  await node.post(page.id, seal(sender, page.id, "caption").body);
  proxy.cut();
  proxy.down.drops = false;
  assert.deepEqual((await page.received(2)).map(({ data }) => data.length), [200, 7]);
});

test("chunks beyond the bound of the store stay at the relay", async (t) => {
  const node = await startNode(t);
  const bob = startUser(t, node, { store: fileStore(newDirectory()), maxInboxBytes: 100_000 });
  for (const file of numbers(3).map(() => randomBytes(40_000))) await chunkPoster(node, bob.id, file)(0, 30_000);
  await until(() => bob.errors.includes("inbox_full"));
  await bob.close();
  assert.equal(await countBlobs(node, bob.identity), 1);
});

test("a client that only sends downloads nothing", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  const proxy = await startProxy(t, node);
  await node.post(identity.id, randomBytes(100_000));
  await startUser(t, proxy, { identity, onMessage: undefined }).caughtUp();
  assert.ok(proxy.down.bytes < 10_000);
});

/** Starts two users who have filled each other's share, and whose handlers await a reply. */
async function startRepliers(t, open) {
  const [node, identities] = [await startNode(t, SHARE_OF_5), [Identity.generate(), Identity.generate()]];
  for (const [index, identity] of identities.entries()) {
    const sender = startUser(t, node, { identity, onMessage: undefined });
    for (const text of numbers(5)) await sender.send(identities[1 - index].id, text);
  }
  return identities.map((identity) => {
    const onMessage = async (message) => {
      if (message.text() === "reply") return;
      await user.send(message.from, "reply");
      user.messages.push(message);
    };
    const user = startUser(t, node, { identity, store: open(), onMessage });
    return user;
  });
}

test("handlers that wait for room in each other's mailbox go on with a store, and are told without", async (t) => {
  for (const user of await startRepliers(t, () => fileStore(newDirectory()))) {
    assert.deepEqual(await user.texts(5), numbers(5));
  }
  for (const user of await startRepliers(t, () => {})) await until(() => user.errors.includes("replies_stalled"));
});

test("messages that have moved into the store are handled in order after a restart", async (t) => {
  const node = await startNode(t, SHARE_OF_5);
  const files = fileStore(newDirectory());
  const store = { ...files, list: async (prefix) => (await files.list(prefix)).reverse() };
  const [alice, bob] = [startUser(t, node), startUser(t, node, { store, onMessage: () => assert.fail("later") })];
  const absent = Identity.generate().id;
  Promise.allSettled(numbers(6).map((text) => bob.send(absent, text)));
  await Promise.all(numbers(5).map((text) => alice.send(bob.id, text)));
  await untilEmpty(node, bob.identity);
  await bob.close();
  assert.deepEqual(await startUser(t, node, { identity: bob.identity, store }).texts(5), numbers(5));
});
