import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Identity } from "waystation-client";
import { HIGH_RATE, startNode } from "./support/node.js";
import { until } from "./support/until.js";
import { numbers, startUser } from "./support/user.js";
import { watchedSockets } from "./support/watched.js";

const sizesAt = async (user, count) => (await user.received(count)).map(({ data }) => data.length);

test("a refused chunk is repeated only when there is room, and an offer passes it meanwhile", async (t) => {
  const [node, WebSocket] = [await startNode(t, { RELAY_MAX_STORAGE_PER_USER: 1_500_000 }), watchedSockets()];
  const [alice, identity] = [startUser(t, node, { WebSocket }), Identity.generate()];
  for (const bytes of [500_000, 400_000, 1]) await alice.sendToMany([identity.id], randomBytes(bytes));
  assert.equal((await alice.sendToMany([identity.id], "offer", { lifetimeMs: 600_000 }))[0].status, "stored");
  await until(() => WebSocket.sent.RoomQuery >= 2);
  assert.equal(WebSocket.sent.EncryptedUpdate, 3);
  assert.deepEqual(await sizesAt(startUser(t, node, { identity }), 4), [500_000, 5, 400_000, 1]);
});

for (const [name, options, terms, expected] of [
  ["overtakes a group's file", {}, {}, [5, 3e6]],
  ["stays behind a file with the same lifetime", {}, { lifetimeMs: 600_000 }, [3e6, 5]],
  ["keeps its place for a cipher", { cipher: { encrypt: (_, data) => data } }, {}, [3e6, 5]],
]) {
  test(`a short-lived message ${name}`, async (t) => {
    const node = await startNode(t);
    const [alice, bob] = [startUser(t, node, options), startUser(t, node)];
    const sending = alice.sendToMany([bob.id, Identity.generate().id], randomBytes(3e6), terms);
    await Promise.all([sending, alice.send(bob.id, "offer", { lifetimeMs: 600_000 })]);
    assert.deepEqual(await sizesAt(bob, 2), expected);
  });
}

test("when a group's file fills the node, the call resolves and the member who is online gets it", async (t) => {
  const node = await startNode(t, { ...HIGH_RATE, RELAY_MAX_STORAGE_BYTES: 8e6, RELAY_MAX_MESSAGE_SIZE: 65_536 });
  const [alice, bob] = [startUser(t, node), startUser(t, node)];
  await bob.caughtUp();
  const absent = numbers(40).map(() => Identity.generate().id);
  const results = await alice.sendToMany([...absent, bob.id], randomBytes(250_000));
  assert.deepEqual([results[0].status, results[0].error.reason], ["waiting", "node_full"]);
  assert.deepEqual(await sizesAt(bob, 1), [250_000]);
});
