import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { DAY_MS } from "../dist/time.js";
import { CLUSTER, newDirectory, startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { until } from "./support/until.js";
import { chunkPoster, countBlobs, numbers, startPair, startUser, untilEmpty } from "./support/user.js";

const MB = 1_000_000;
const SHARE_OF_3_MB = { RELAY_MAX_STORAGE_PER_USER: 6 * MB };

async function assertReceived(user, files) {
  const messages = await user.received(files.length);
  const indexes = messages.map(({ data }) => files.findIndex((file) => file.equals(data)));
  assert.deepEqual(indexes, [...files.keys()]);
}

test("5 MB take at most 5.1 MB on the wire in each direction, and report their progress", async (t) => {
  const node = await startNode(t);
  const proxy = await startProxy(t, node);
  const [alice, bob, file, progress] = [startUser(t, proxy), startUser(t, proxy), randomBytes(5 * MB), []];
  await alice.send(bob.id, file, { onProgress: ({ sent, total }) => progress.push(sent / total) });
  await assertReceived(bob, [file]);
  await Promise.all([alice.close(), bob.close()]);
  t.diagnostic(`${proxy.up.bytes} bytes to the node, ${proxy.down.bytes} bytes from it`);
  assert.ok(Math.max(proxy.up.bytes, proxy.down.bytes) <= 5.1 * MB);
  assert.deepEqual([progress.length, progress[0], progress.at(-1)], [11, 0, 1]);
});

test("two files of 20 MB in a row pass at default limits, to a recipient that comes late", async (t) => {
  const node = await startNode(t);
  const [alice, identity] = [startUser(t, node), Identity.generate()];
  const files = [randomBytes(20 * MB), randomBytes(20 * MB)];
  const sending = Promise.all(files.map((file) => alice.send(identity.id, file)));
  await until(() => alice.errors.includes("sender_share"));
  await assertReceived(startUser(t, node, { identity }), files);
  await sending;
});

test("the largest file that fits passes, and one more byte is rejected before anything is sent", async (t) => {
  const node = await startNode(t, SHARE_OF_3_MB);
  const [alice, bob, largest] = [startUser(t, node), Identity.generate(), 3 * MB - 6 * 681];
  for (const status of ["connecting", "connected"]) {
    assert.equal(alice.state.status, status);
    await assert.rejects(alice.send(bob.id, randomBytes(largest + 1)), { reason: "too_large" });
  }
  await alice.send(bob.id, randomBytes(largest));
});

test("a recipient that ends in the middle of a file gets all of it later", async (t) => {
  const [node, identity, file] = [await startNode(t), Identity.generate(), randomBytes(300)];
  const post = chunkPoster(node, identity.id, file);
  await Promise.all([post(200, 300), post(200, 300), post(0, 120)]);
  const first = startUser(t, node, { identity });
  await first.caughtUp();
  await first.close();
  await post(100, 200);
  const second = startUser(t, node, { identity });
  await assertReceived(second, [file]);
  await post(0, 120);
  await untilEmpty(node, identity);
  assert.equal(second.messages.length, 1);
});

test("partial files of several senders that fill the mailbox together finish with a store", async (t) => {
  const [node, identity, file] = [await startNode(t, SHARE_OF_3_MB), Identity.generate(), randomBytes(2.5 * MB)];
  const senders = numbers(3).map(() => startUser(t, node));
  await Promise.all(senders.map((sender) => sender.caughtUp()));
  const sending = Promise.all(senders.map((sender) => sender.send(identity.id, file)));
  await until(() => senders.some(({ errors }) => errors.length > 0));
  const messages = await startUser(t, node, { identity, store: fileStore(newDirectory()) }).received(3);
  assert.ok(messages.every(({ data }) => file.equals(data)));
  await sending;
});

test("a stalled file makes room for another, and still finishes after the recipient's restart", async (t) => {
  const node = await startNode(t, SHARE_OF_3_MB);
  const options = { identity: Identity.generate(), store: fileStore(newDirectory()) };
  const [bob, stalled, other] = [startUser(t, node, options), randomBytes(2.5 * MB), randomBytes(2.5 * MB)];
  const post = chunkPoster(node, bob.id, stalled);
  await Promise.all([post(0, MB), post(MB, 2 * MB)]);
  await startUser(t, node).send(bob.id, other);
  await assertReceived(bob, [other]);
  await bob.close();
  await post(2 * MB, 2.5 * MB);
  const restarted = startUser(t, node, options);
  await assertReceived(restarted, [stalled]);
  await restarted.close();
  assert.deepEqual(await options.store.list(`${bob.id}.spool.`), []);
});

test("without a persistent store, stalled files stay at the relay visibly, until one is given up", async (t) => {
  const [node, identity, file] = [await startNode(t, SHARE_OF_3_MB), Identity.generate(), randomBytes(2.5 * MB)];
  const post = chunkPoster(node, identity.id, file);
  await Promise.all([post(0, MB), post(MB, 2 * MB)]);
  const alice = startUser(t, node);
  const sending = alice.send(identity.id, file);
  await until(() => alice.outbox[0].waitingFor === "sender_share");
  const recipients = [undefined, memoryStore()].map((store) => startUser(t, node, { identity, store }));
  await until(() => recipients.every(({ errors }) => errors.includes("files_stalled")));
  await Promise.all(recipients.map((recipient) => recipient.close()));
  assert.equal(await countBlobs(node, identity), 3);

  const withdraw = () => post(0, 0);
  await withdraw();
  await assertReceived(startUser(t, node, { identity }), [file]);
  await sending;
});

test("chunks that the store cannot take stay at the relay", async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 2 });
  const store = { ...fileStore(newDirectory()), put: () => Promise.reject(new Error("full")) };
  const bob = startUser(t, node, { store });
  await chunkPoster(node, bob.id, randomBytes(20))(0, 10);
  await until(() => bob.errors.includes("store_failed"));
  await bob.close();
  assert.equal(await countBlobs(node, bob.identity), 1);
});

test("the chunks of an aborted file leave the mailbox", async (t) => {
  const node = await startNode(t);
  const [alice, bob, controller] = [startUser(t, node), startUser(t, node), new AbortController()];
  const onProgress = ({ sent }) => sent > 0 && controller.abort();
  const sending = alice.send(bob.id, randomBytes(3 * MB), { signal: controller.signal, onProgress });
  await assert.rejects(sending, { reason: "aborted" });
  await alice.send(bob.id, "next");
  await untilEmpty(node, bob.identity);
  assert.deepEqual(await bob.texts(1), ["next"]);
});

test("forged totals allocate nothing, and their chunks expire with a report", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  for (const total of [2 ** 32 - 1, 100 * MB]) await chunkPoster(node, identity.id, randomBytes(1), total)(0, 1);
  const before = process.memoryUsage().arrayBuffers;
  const bob = startUser(t, node, { identity, store: fileStore(newDirectory()) });
  await bob.caughtUp();
  assert.ok(process.memoryUsage().arrayBuffers - before < 50 * MB);
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + 8 * DAY_MS });
  await until(() => bob.errors.length === 2);
  t.mock.timers.reset();
  assert.deepEqual(bob.errors, ["unreadable", "incomplete"]);
  await untilEmpty(node, identity);
});

test("a file continues in smaller chunks at a node with a smaller frame limit", async (t) => {
  const large = await startNode(t, CLUSTER);
  const small = await startNode(t, { ...CLUSTER, RELAY_CLUSTER_SEEDS: large.gossip, RELAY_MAX_MESSAGE_SIZE: 65_536 });
  const proxy = await startProxy(t, large);
  const [alice, bob, file] = [startUser(t, [proxy, small]), startUser(t, large), randomBytes(2 * MB)];
  const { url } = await alice.send(bob.id, file, { onProgress: ({ sent }) => sent > 0 && proxy.cut() });
  assert.equal(url, small.url);
  await assertReceived(bob, [file]);
});

for (const restarts of [false, true]) {
  test(`a file whose first chunks die behind a balancer arrives${restarts ? " after a restart" : ""}`, async (t) => {
    const [[first, second], identity, file] = [await startPair(t), Identity.generate(), randomBytes(3 * MB)];
    const balancer = await startProxy(t, first, second);
    const [device, died] = [{ identity: Identity.generate(), store: memoryStore() }, Promise.withResolvers()];
    const alice = startUser(t, balancer, device);
    function onProgress({ sent }) {
      if (sent === 0 || balancer.up.gate) return;
      balancer.up.gate = first.kill();
      if (restarts) alice.close();
      died.resolve();
    }
    const sending = alice.send(identity.id, file, { onProgress });
    await died.promise;
    if (restarts) await assert.rejects(sending, { reason: "closed" });
    await (restarts ? startUser(t, second, device).send(identity.id, "next") : sending);
    assert.ok(file.equals((await startUser(t, second, { identity }).received(1))[0].data));
  });
}

test("a file that almost fills its share passes a line that breaks often, and changes nodes each time", async (t) => {
  const [nodes, identity, file] = [await startPair(t, SHARE_OF_3_MB), Identity.generate(), randomBytes(2.9 * MB)];
  const balancer = await startProxy(t, ...nodes);
  const alice = startUser(t, balancer);
  let chunks = 0;
  await alice.send(identity.id, file, { onProgress: ({ sent }) => sent > 0 && ++chunks % 2 === 0 && balancer.cut() });
  assert.ok(alice.reconnects.length >= 2);
  await assertReceived(startUser(t, nodes[0], { identity }), [file]);
  await untilEmpty(nodes[0], identity);
});

test("a restored file does not count twice against a share that it almost fills", async (t) => {
  const [node, identity, file] = [await startNode(t, SHARE_OF_3_MB), Identity.generate(), randomBytes(2.9 * MB)];
  const proxy = await startProxy(t, node);
  const options = { identity: Identity.generate(), store: memoryStore() };
  const first = startUser(t, proxy, options);
  const onProgress = ({ sent }) => {
    // Two more chunks are in flight, but not the last.
    if (sent < 1.5 * MB) return;
    proxy.cut();
    first.close();
  };
  await assert.rejects(first.send(identity.id, file, { onProgress }), { reason: "closed" });
  await startUser(t, node, options).send(identity.id, "next", { timeoutMs: 30_000 });
  await assertReceived(startUser(t, node, { identity }), [file, Buffer.from("next")]);
});
