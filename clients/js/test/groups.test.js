import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import * as fc from "fast-check";
import { Identity, memoryStore } from "waystation-client";
import { HIGH_RATE, startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { startDead } from "./support/scripted.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { countBlobs, numbers, startUser } from "./support/user.js";

const identities = (count) => numbers(count).map(() => Identity.generate());
const idsOf = (users) => users.map(({ id }) => id);
const summary = (results) => results.map(({ status, error }) => (error ? `${status}: ${error.reason}` : status));

test("a photo is uploaded once, even if a member has other mail before it, and keeps its place", async (t) => {
  const node = await startNode(t);
  const [proxy, members] = [await startProxy(t, node), numbers(4).map(() => startUser(t, node))];
  const [alice, photo, progress] = [startUser(t, proxy, { maxOutboxBytes: 2_100_000 }), randomBytes(2_000_000), []];
  numbers(9).forEach((text) => alice.send(members[2].id, text));
  const sending = alice.sendToMany(idsOf(members), photo, { onProgress: ({ sent }) => progress.push(sent) });
  await alice.sendToMany(new Set(idsOf(members)), "caption");
  for (const [index, { to, id, status, result }] of (await sending).entries()) {
    const [file, caption] = (await members[index].received(index === 2 ? 11 : 2)).slice(-2);
    assert.deepEqual([to, id, status, await result], [members[index].id, file.id, "stored", { id, url: proxy.url }]);
    assert.deepEqual([photo.equals(file.data), file.from, caption.sequence], [true, alice.id, file.sequence + 1]);
  }
  assert.deepEqual([proxy.up.bytes < 2_030_000, progress.length], [true, 5]);
});

test("a full mailbox and a wrong id hold up nobody, and a restart resumes only the copies that wait", async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 6 });
  const options = { identity: Identity.generate(), store: memoryStore() };
  const [alice, bob, away] = [startUser(t, node, options), startUser(t, node), Identity.generate()];
  await Promise.all(numbers(3).map((text) => alice.send(away.id, text)));
  for (const text of ["3", "4"]) {
    const results = await alice.sendToMany([away.id, "carol", bob.id, bob.id.toUpperCase()], text);
    assert.deepEqual(summary(results), ["waiting: sender_share", "failed: invalid_argument", "stored", "stored"]);
  }
  assert.deepEqual(await bob.texts(2), ["3", "4"]);
  await alice.close();
  const restored = [];
  startUser(t, node, { ...options, onRestored: ({ to }) => restored.push(to) });
  assert.deepEqual(await startUser(t, node, { identity: away }).texts(5), numbers(5));
  assert.deepEqual(restored, [away.id, away.id]);
});

test("an abandoned mailbox cannot fill the outbox", async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 2 });
  const [alice, away] = [startUser(t, node, { maxOutboxBytes: 30_000 }), Identity.generate()];
  const results = [];
  for (const { id } of identities(8)) results.push(summary(await alice.sendToMany([away.id, id], randomBytes(4000))));
  assert.deepEqual(results.at(-1), ["failed: outbox_full", "stored"]);
  assert.equal(alice.outbox.length, 3);
});

test("a group's sends survive a restart in order, without a copy that was aborted", async (t) => {
  const [node, options] = [await startNode(t), { identity: Identity.generate(), store: memoryStore() }];
  const [offline, members] = [startUser(t, await startDead(t), options), [startUser(t, node), startUser(t, node)]];
  const terms = [{}, { lifetimeMs: 600_000 }, {}];
  const sends = terms.map((each, number) => offline.sendToMany(idsOf(members), String(number), each));
  await until(async () => (await options.store.list("")).length === 3);
  offline.outbox[0].abort();
  await offline.close();
  assert.deepEqual(summary(await sends[0]), ["failed: aborted", "failed: closed"]);
  startUser(t, node, options);
  assert.deepEqual([await members[0].texts(2), await members[1].texts(3)], [["1", "2"], numbers(3)]);
});

for (const [count, settings] of [[130, {}], [20, { RELAY_MAX_MESSAGE_SIZE: 16_384 }]]) {
  test(`a group of ${count} that exceeds one frame gets a file`, async (t) => {
    const [node, members, file] = [await startNode(t, settings), identities(count), randomBytes(30_000)];
    const results = await startUser(t, node).sendToMany(idsOf(members), file);
    assert.deepEqual(new Set(summary(results)), new Set(["stored"]));
    assert.ok(file.equals((await startUser(t, node, { identity: members.at(-1) }).received(1))[0].data));
  });
}

test("a group waits together for the rate of its user", async (t) => {
  const node = await startNode(t, { ...ADMISSION, RELAY_SUBJECT_MESSAGE_RATE_LIMIT: 300 });
  const [alice, members] = [startUser(t, node, { token: sign }), identities(10)];
  await Promise.all(numbers(32).map((text) => alice.sendToMany(idsOf(members), text)));
  assert.deepEqual(await startUser(t, node, { identity: members[9], token: sign }).texts(32), numbers(32));
  assert.deepEqual([alice.reconnects, alice.errors], [[], []]);
});

test("a cipher encrypts for each member", async (t) => {
  const node = await startNode(t);
  const [cipher, members] = [{ encrypt: (to) => Buffer.from(to) }, [startUser(t, node), startUser(t, node)]];
  await startUser(t, node, { cipher }).sendToMany(idsOf(members), "hi");
  for (const member of members) assert.deepEqual(await member.texts(1), [member.id]);
});

test("a wrong list or option is refused, and an empty list sends nothing", async (t) => {
  const alice = startUser(t, await startDead(t));
  assert.deepEqual(await alice.sendToMany([], "hi"), []);
  for (const [list, options] of [[alice.id], [null], [numbers(1001)], [[], { lifetimeMs: 0 }], [[], { wake: "no" }]]) {
    await assert.rejects(alice.sendToMany(list, "hi", options), { reason: "invalid_argument" });
  }
});

test("many messages to one recipient are in flight before the first is answered", async (t) => {
  const [node, bob] = [await startNode(t, HIGH_RATE), Identity.generate()];
  const proxy = await startProxy(t, node);
  const alice = startUser(t, proxy, { answerTimeoutMs: 600_000 });
  await alice.caughtUp();
  proxy.down.drops = true;
  const sending = Promise.all(numbers(200).map((text) => alice.send(bob.id, text)));
  await until(async () => (await countBlobs(node, bob)) === 128);
  proxy.cut();
  proxy.down.drops = false;
  await sending;
  assert.deepEqual(await startUser(t, node, { identity: bob }).texts(200), numbers(200));
});

test("any mix of groups, sizes, refusals and broken connections keeps each member's order", async (t) => {
  const limits = { RELAY_MAX_STORAGE_PER_USER: 1_048_576, RELAY_MAX_SENDER_SHARE: 0.2, RELAY_MAX_MESSAGE_SIZE: 32_768 };
  const node = await startNode(t, { ...HIGH_RATE, ...limits });
  const step = fc.tuple(fc.shuffledSubarray([0, 1, 2, 3]), fc.constantFrom(9, 9, 20_000, 60_000), fc.nat(14));
  const samples = await fc.sample(fc.array(step, { minLength: 25 }), { numRuns: 4, seed: 1 });
  await Promise.all(samples.map(async (steps) => {
    const [proxy, members] = [await startProxy(t, node), numbers(4).map(() => startUser(t, node))];
    const alice = startUser(t, proxy);
    await Promise.all(steps.map(async ([chosen, bytes, chance], number) => {
      await alice.sendToMany(chosen.map((index) => members[index].id), String(number).padEnd(bytes));
      if (chance === 0) proxy.cut();
    }));
    for (const [index, member] of members.entries()) {
      const expected = [...steps.keys()].filter((number) => steps[number][0].includes(index));
      assert.deepEqual((await member.texts(expected.length)).map(Number), expected);
    }
  }));
});
