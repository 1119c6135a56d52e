/** `isBlocked` destroys mail only when the device knows everything that could change the verdict. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { Identity } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { HIGH_RATE, newDirectory, startNode } from "./support/node.js";
import { until } from "./support/until.js";
import { chunkPoster, countBlobs, leave, numbers, startPair, startUser, untilEmpty } from "./support/user.js";

const identities = (count) => numbers(count).map(() => Identity.generate());

/** A member may introduce another by sending its id. The list is read asynchronously, as from a database. */
function startMember(t, node, identity, founder, { check = () => {}, ...options } = {}) {
  const [members, lines] = [new Set([founder.id]), []];
  function onMessage({ text }) {
    check();
    if (/^[0-9a-f]{64}$/.test(text())) members.add(text());
    else lines.push(text());
  }
  const isBlocked = async (sender) => !members.has(sender);
  return Object.assign(startUser(t, node, { identity, onMessage, isBlocked, ...options }), { lines });
}

test("a newcomer's lines wait for the node that has her announcement, and so does a stranger's", async (t) => {
  const [[away, node], [identity, founder, carol, stranger]] = [await startPair(t), identities(4)];
  await leave(away, identity, [founder, carol.id]);
  await leave(node, identity, [carol, "one"], [stranger, "spam"], [carol, "two"]);
  away.signal("SIGSTOP");
  const bob = startMember(t, node, identity, founder);
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "unavailable" });
  assert.equal(await countBlobs(node, identity), 3);
  away.signal("SIGCONT");
  await untilEmpty(node, identity);
  assert.deepEqual([bob.lines, bob.reconnects], [["one", "two"], []]);
});

test("a backlog that was complete earlier proves nothing about a later message", async (t) => {
  const [[away, node], [identity, founder, stranger]] = [await startPair(t), identities(3)];
  const bob = startMember(t, node, identity, founder);
  await bob.caughtUp();
  await away.kill();
  await leave(node, identity, [stranger, "perhaps a member"], [founder, "line"]);
  await until(() => bob.lines.length === 1);
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "unavailable" });
  await until(async () => (await countBlobs(node, identity)) === 1);
});

test("members who introduce each other are let in, in whatever order their messages come", async (t) => {
  const [node, [identity, founder, carol, dave, stranger]] = [await startNode(t), identities(5)];
  await leave(node, identity, [stranger, "spam"], [dave, "hello"], [carol, dave.id], [founder, carol.id]);
  const bob = startMember(t, node, identity, founder);
  assert.deepEqual([await bob.caughtUp(), bob.lines], [{ complete: true }, ["hello"]]);
  await bob.close();
  assert.equal(await countBlobs(node, identity), 0);
});

test("a sender is not blocked while a message whose handler has failed may still let it in", async (t) => {
  const [node, [identity, founder, carol, stranger]] = [await startNode(t), identities(4)];
  await leave(node, identity, [stranger, "spam"], [founder, carol.id], [carol, "hello"]);
  let isBroken = true;
  const bob = startMember(t, node, identity, founder, { check: () => assert.ok(!isBroken, "the disk is full") });
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "handler_failed" });
  assert.equal(await countBlobs(node, identity), 3);
  isBroken = false;
  await untilEmpty(node, identity);
  assert.deepEqual(bob.lines, ["hello"]);
});

test("nothing is handled or deleted while the list of members cannot be read", async (t) => {
  const [node, [identity, founder, stranger]] = [await startNode(t), identities(3)];
  await leave(node, identity, [stranger, "spam"], [founder, "one"], [founder, "two"]);
  let isBusy = true;
  const isBlocked = async (sender) => (isBusy ? assert.fail("the database is busy") : sender !== founder.id);
  const bob = startMember(t, node, identity, founder, { isBlocked });
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "handler_failed" });
  assert.deepEqual([bob.lines, await countBlobs(node, identity)], [[], 3]);
  isBusy = false;
  await untilEmpty(node, identity);
  assert.deepEqual(bob.lines, ["one", "two"]);
});

test("postponed messages that fill the inbox keep nothing out, and come again if their sender is let in", async (t) => {
  const [node, [identity, founder, carol, stranger]] = [await startNode(t, HIGH_RATE), identities(4)];
  const lines = numbers(30);
  await leave(node, identity, ...lines.flatMap((line) => [[stranger, line], [carol, line]]), [founder, carol.id]);
  const bob = startMember(t, node, identity, founder, { maxInboxBytes: 20_000 });
  await untilEmpty(node, identity);
  assert.deepEqual(bob.lines, lines);
});

for (const restarts of [true, false]) {
  test(`a blocked sender's unfinished files go at the next ${restarts ? "start" : "message"}`, async (t) => {
    const [node, [identity, pest], store] = [await startNode(t), identities(2), fileStore(newDirectory())];
    const countSpooled = async () => (await store.list(`${identity.id}.spool.`)).length;
    let isBlocked = false;
    const start = () => startUser(t, node, { identity, store, isBlocked: (id) => isBlocked && id === pest.id });
    const first = start();
    for (const sender of [pest, pest, undefined]) await chunkPoster(node, identity.id, randomBytes(9), 9, sender)(0, 5);
    await untilEmpty(node, identity);
    assert.equal(await countSpooled(), 3);
    isBlocked = true;
    await (restarts ? first.close().then(start) : leave(node, identity, [pest, "more"]));
    await until(async () => (await countSpooled()) === 1);
  });
}
