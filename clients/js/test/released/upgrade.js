/** This library beside a released one, at a released node and at a new one: `make client-upgrade`. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import * as current from "waystation-client";
import { fileStore } from "waystation-client/node";
import { DAY_MS } from "../../dist/time.js";
import { newDirectory, startNode } from "../support/node.js";
import { startDead, startScripted, startWithFeatures } from "../support/scripted.js";
import { until } from "../support/until.js";
import { chunkPoster, numbers, startUser, untilEmpty } from "../support/user.js";

const FIRST_FEATURES = ["answers", "raw"];

const { BINARY, RELEASED_LIBRARY, WAYSTATION_RELEASED } = process.env;
assert.ok(RELEASED_LIBRARY && WAYSTATION_RELEASED, "run this with: make client-upgrade");
const released = await import(`${RELEASED_LIBRARY}/dist/index.js`);

for (const [name, binary] of [["released", WAYSTATION_RELEASED], ["new", BINARY]]) {
  test(`both libraries exchange messages and files at a ${name} node`, async (t) => {
    const node = await startNode(t, {}, binary);
    const options = { onReceipt: assert.fail, allowsReceipt: () => true, store: fileStore(newDirectory()) };
    const users = [startUser(t, node, options), startUser(t, node, { library: released })];
    for (const [from, to] of [users, users.toReversed()]) {
      const contents = [10, 2_000_000, 0, 20].map((bytes) => randomBytes(bytes));
      await Promise.all(contents.map((data) => from.send(to.id, data)));
      assert.deepEqual((await to.received(4)).map(({ data }) => Buffer.from(data)), contents);
      await untilEmpty(node, current.Identity.fromSecret(to.identity.secret));
    }
    assert.deepEqual(users.flatMap(({ errors }) => errors), []);
  });
}

test("with the features of 0.2.1, a group gets copies in order despite refusals, but no lifetime", async (t) => {
  const real = await startNode(t, { RELAY_MAX_STORAGE_PER_USER: 2_000_000 }, WAYSTATION_RELEASED);
  const node = await startWithFeatures(t, real, FIRST_FEATURES);
  const [alice, bob, identity] = [startUser(t, node), startUser(t, node), current.Identity.generate()];
  const sizes = [500_000, 500_001, 1, 2];
  await Promise.all(sizes.map((bytes) => alice.sendToMany([bob.id, identity.id], randomBytes(bytes))));
  for (const member of [bob, startUser(t, node, { identity })]) {
    assert.deepEqual((await member.received(4)).map(({ data }) => data.length), sizes);
  }
  await assert.rejects(alice.send(bob.id, "…", { lifetimeMs: 60_000 }), { reason: "unsupported" });
});

test("in a mixed cluster, copies and lifetimes from a new node reach clients of a released one", async (t) => {
  const old = await startNode(t, {}, WAYSTATION_RELEASED);
  const alice = startUser(t, await startNode(t, { RELAY_CLUSTER_SEEDS: old.gossip }));
  const [bob, carol] = [startUser(t, old), startUser(t, old, { library: released })];
  await alice.sendToMany([bob.id, alice.id], "all");
  await alice.send(carol.id, "…", { lifetimeMs: 600_000, wake: false });
  assert.deepEqual([await bob.texts(1), await carol.texts(1)], [["all"], ["…"]]);
});

test("a node without challenges corrects a clock that is ahead, and gets no proof for a device's future", async (t) => {
  const now = Date.now();
  // Like 0.2.1, it takes the first handshake as the proof if its time is right.
  const node = await startScripted(t, ({ type, payload, reply }) => {
    if (type !== "Handshake") return;
    if (Math.abs(payload.timestamp * 1000 - now) > 60_000) {
      return reply({ type: "Acknowledgment", status: "Failed", reason: "clock_skew", server_time_ms: now });
    }
    reply({ type: "HandshakeAck", features: FIRST_FEATURES, server_time_ms: now });
    reply({ type: "CaughtUp", complete: true });
  });
  const clock = t.mock.method(Date, "now", () => now + DAY_MS);
  await startUser(t, node).caughtUp();
  clock.mock.mockImplementation(() => now - DAY_MS);
  const behind = startUser(t, node);
  await until(() => behind.reconnects.length >= 3);
  assert.deepEqual(new Set(behind.reconnects), new Set(["clock_skew"]));
});

for (const [name, before, after] of [["an upgrade", released, current], ["a rollback", current, released]]) {
  test(`a secret, pending sends, handled messages and a partial file survive ${name}`, async (t) => {
    const [node, directory] = [await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 2 }), newDirectory()];
    const [identity, bob, file] = [current.Identity.generate(), startUser(t, node), randomBytes(200)];
    const start = (library, at) => {
      const store = fileStore(directory);
      return startUser(t, at, { library, identity: library.Identity.fromSecret(identity.secret), store });
    };
    const [{ body }, post] = [current.seal(bob.identity, identity.id, "once"), chunkPoster(node, identity.id, file)];
    const visit = async (library, offset) => {
      const user = start(library, node);
      await node.post(identity.id, body);
      await untilEmpty(node, identity);
      await post(offset, offset + 100);
      await untilEmpty(node, identity);
      return user;
    };
    await (await visit(before, 0)).close();
    const offline = start(before, await startDead(t));
    await Promise.allSettled([...numbers(3).map((text) => offline.send(bob.id, text)), offline.close()]);
    assert.deepEqual((await visit(after, 100)).messages.map(({ data }) => Buffer.from(data)), [file]);
    assert.deepEqual(await bob.texts(3), numbers(3));
  });
}
