/** The inbox and the outbox wait for the store once for a run of messages. */

import assert from "node:assert/strict";
import { Socket } from "node:net";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Identity, memoryStore, seal } from "waystation-client";
import { Handled } from "../dist/inbox/handled.js";
import { Runs } from "../dist/inbox/runs.js";
import { Confirmations } from "../dist/outbox/confirmations.js";
import { Records } from "../dist/stores/records.js";
import { fakeClock } from "./support/clock.js";
import { HIGH_RATE, startNode } from "./support/node.js";
import { startDead } from "./support/scripted.js";
import { shared } from "./support/shared.js";
import { until } from "./support/until.js";
import { countBlobs, leave, numbers, startUser, untilEmpty } from "./support/user.js";

const [RUN_MS, RUN_MESSAGES] = [50, 128];
const owner = Identity.generate();
const messageOf = (from, sequence = 0) => ({ from, stream: "stream", sequence });
const textsOf = (user) => user.messages.map((message) => message.text());

/** Returns a store that lists the keys of its writes, and finishes them only once it is opened. */
function gatedStore() {
  const [memory, gate, begun, puts] = [memoryStore(), Promise.withResolvers(), Promise.withResolvers(), []];
  async function put(key, value) {
    puts.push(key);
    begun.resolve();
    await gate.promise;
    await memory.put(key, value);
  }
  return { ...memory, put, puts, begun: begun.promise, open: gate.resolve };
}

/** The part of a client that records messages. `released` lists those that it would acknowledge. */
function startTab(store, waiting = []) {
  const records = new Records(store, owner, assert.fail);
  const [runs, released] = [new Runs(new Handled(records, assert.fail), records, () => waiting), []];
  async function take(message, handle = () => {}) {
    await runs.once(message, async () => handle());
    await runs.whenRecorded(async () => void released.push(message));
  }
  return { runs, released, take };
}

/** Leaves so many numbers for a new device, from three senders in turn. */
async function leaveBacklog(t, count) {
  const [node, identity] = [await startNode(t, HIGH_RATE), Identity.generate()];
  const senders = numbers(3).map(() => Identity.generate());
  await leave(node, identity, ...numbers(count).map((text) => [senders[text % 3], text]));
  return { node, identity };
}

test("a backlog takes a lock, a read and a write for each sender of a run, and keeps its order", async (t) => {
  const [{ node, identity }, store] = [await leaveBacklog(t, 2 * RUN_MESSAGES + 3), shared(memoryStore())];
  const mocks = ["lock", "list", "put"].map((name) => t.mock.method(store, name).mock);
  fakeClock(t, Date.now());
  const bob = startUser(t, node, { identity, store });
  assert.deepEqual(await bob.caughtUp(), { complete: true });
  const [locks, lists, puts] = mocks.map(({ calls }) => calls.map(({ arguments: [key] }) => key));
  assert.deepEqual([locks.length, lists.filter((key) => key.endsWith("00000000")).length, puts.length], [9, 9, 9]);
  await bob.close();
  assert.deepEqual([textsOf(bob), await countBlobs(node, identity)], [numbers(2 * RUN_MESSAGES + 3), 0]);
});

test("until a run is recorded, nothing is acknowledged and no other begins, so a crash loses nothing", async (t) => {
  const [{ node, identity }, store] = [await leaveBacklog(t, RUN_MESSAGES + 10), gatedStore()];
  fakeClock(t, Date.now());
  const crashing = startUser(t, node, { identity, store });
  await store.begun;
  // The relay answers only after it has served all earlier frames of the connection.
  await crashing.refusedSenders();
  const [handled, left] = [textsOf(crashing), await countBlobs(node, identity)];
  const next = startUser(t, node, { identity, store: { ...store, put: async () => {} } });
  await next.caughtUp();
  store.open();
  assert.deepEqual([handled, left], [numbers(RUN_MESSAGES), RUN_MESSAGES + 10]);
  assert.deepEqual(textsOf(next), numbers(RUN_MESSAGES + 10));
});

test("the duplicate of a handled message is not acknowledged before the record either", async (t) => {
  const [node, store] = [await startNode(t), gatedStore()];
  const bob = startUser(t, node, { store });
  const { body } = seal(Identity.generate(), bob.id, "once");
  await node.post(bob.id, body);
  await store.begun;
  await node.post(bob.id, body);
  // The first answer follows the delivery, and the second would follow its acknowledgment.
  for (let count = 0; count < 2; count++) await bob.refusedSenders();
  assert.equal(await countBlobs(node, bob.identity), 2);
  store.open();
  await untilEmpty(node, bob.identity);
  assert.deepEqual(textsOf(bob), ["once"]);
});

test("close records and acknowledges the run that it cuts short", async (t) => {
  const [{ node, identity }, store] = [await leaveBacklog(t, 20), shared(memoryStore())];
  const [closed, handled] = [Promise.withResolvers(), []];
  fakeClock(t, Date.now());
  const onMessage = (message) => void (handled.push(message.text()) === 5 && closed.resolve(first.close()));
  const first = startUser(t, node, { identity, store, onMessage });
  await closed.promise;
  assert.deepEqual([(await store.list("")).length, await countBlobs(node, identity)], [3, 15]);
  const second = startUser(t, node, { identity, store });
  await second.caughtUp();
  assert.deepEqual([...handled, ...textsOf(second)], numbers(20));
});

test("a message that comes alone is recorded without a pause", async (t) => {
  const [node, store] = [await startNode(t), gatedStore()];
  store.open();
  fakeClock(t, Date.now());
  const bob = startUser(t, node, { store });
  await bob.caughtUp();
  await leave(node, bob.identity, [owner, "alone"]);
  await store.begun;
});

test("acknowledgments share system calls, and have left when the client has caught up", async (t) => {
  const { node, identity } = await leaveBacklog(t, RUN_MESSAGES);
  const writes = t.mock.method(Socket.prototype, "_writev").mock;
  fakeClock(t, Date.now());
  const first = startUser(t, node, { identity, store: memoryStore() });
  await first.caughtUp().then(() => first.close());
  assert.ok(writes.calls.some(({ arguments: [buffers] }) => buffers.length >= RUN_MESSAGES));

  await leave(node, identity, [owner, "a script may exit right after this"]);
  await startUser(t, node, { identity }).caughtUp();
  assert.deepEqual(writes.calls.filter((call) => call.this.writableCorked), []);
});

test("a run ends in time although a handler is running, whose sender alone stays locked", async (t) => {
  const [clock, store] = [fakeClock(t), shared(memoryStore())];
  const [began, done] = [Promise.withResolvers(), Promise.withResolvers()];
  const [tab, other] = [startTab(store), startTab(store)];
  const [quick, slow] = [messageOf("alice"), messageOf("carol")];
  await tab.take(quick);
  const taking = tab.take(slow, () => (began.resolve(), done.promise));
  await began.promise;
  await clock.tickAsync(RUN_MS - 1);
  assert.deepEqual(tab.released, []);
  await clock.tickAsync(1);
  assert.deepEqual(tab.released, [quick]);

  const skipping = other.take(slow, assert.fail);
  await other.take(quick, assert.fail);
  done.resolve();
  await Promise.all([taking, skipping]);
  assert.deepEqual(tab.released, [quick, slow]);
});

test("slow handlers are recorded one by one, even if timers are late", async (t) => {
  let now = 0;
  t.mock.timers.enable({ apis: ["setTimeout"] });
  t.mock.method(performance, "now", () => now);
  const [store, recorded] = [gatedStore(), []];
  const tab = startTab(store);
  store.open();
  for (const sequence of [0, 1, 2]) {
    await tab.take(messageOf("alice", sequence), () => ((now += RUN_MS), recorded.push(store.puts.length)));
  }
  assert.deepEqual(recorded, [0, 1, 2]);
});

test("two tabs that each hold the lock which the other needs get on, and handle each message once", async (t) => {
  const [clock, store, handled] = [fakeClock(t), shared(memoryStore()), []];
  const [tabs, messages] = [[startTab(store), startTab(store)], [messageOf("alice"), messageOf("carol")]];
  const take = (tab, index) => tab.take(messages[index], () => handled.push(index));
  await Promise.all(tabs.map((tab, index) => take(tab, index)));
  await Promise.all([...tabs.map((tab, index) => take(tab, 1 - index)), clock.tickAsync(RUN_MS)]);
  assert.deepEqual(handled, [0, 1]);
});

test("the records of many senders are read together", async (t) => {
  fakeClock(t);
  const [memory, waiting] = [memoryStore(), numbers(500).map((from) => messageOf(from))];
  let [waits, answer] = [0, undefined];
  const later = (operation) => async (...words) => {
    await (answer ??= nextTurn().then(() => ([waits, answer] = [waits + 1, undefined])));
    return operation(...words);
  };
  const tab = startTab(shared({ list: later(memory.list), put: later(memory.put) }), waiting);
  while (waiting.length > 0) await tab.take(waiting[0], () => waiting.shift());
  await tab.runs.end();
  assert.deepEqual([tab.released.length, (await memory.list("")).length], [500, 500]);
  assert.ok(waits <= 20, `it has waited ${waits} times`);
});

test("a lock that fails is asked for again", async () => {
  const store = shared(memoryStore());
  let failures = 1;
  const lock = (...words) => (failures-- > 0 ? Promise.reject(new Error("busy")) : store.lock(...words));
  const [tab, message] = [startTab({ ...store, lock }), messageOf("alice")];
  await assert.rejects(tab.take(message, assert.fail), { reason: "store_failed" });
  await tab.take(message);
  await tab.runs.end();
  assert.deepEqual(tab.released, [message]);
});

test("sends wait for the store together, leave only when they are saved, and keep their order", async (t) => {
  const [node, store] = [await startNode(t, HIGH_RATE), gatedStore()];
  const [alice, identity] = [startUser(t, node, { store }), Identity.generate()];
  const sending = Promise.all(numbers(200).map((text) => alice.send(identity.id, text)));
  await until(() => store.puts.length === 200);
  await alice.refusedSenders();
  assert.equal(await countBlobs(node, identity), 0);
  store.open();
  await sending;
  assert.deepEqual([await startUser(t, node, { identity }).texts(200), await store.list("")], [numbers(200), []]);
});

test("confirmed sends leave the store in runs while many answers are due, and otherwise at once", async (t) => {
  const [clock, confirmations, ended] = [fakeClock(t), new Confirmations(), []];
  const confirm = async (name, blobsInFlight) => (await confirmations.add(blobsInFlight), ended.push(name));
  const first = confirm("a", 100);
  await clock.tickAsync(RUN_MS - 1);
  assert.deepEqual(ended, []);
  await Promise.all([first, confirm("b", 100), clock.tickAsync(1)]);
  await Promise.all([confirm("c", 100), confirm("d", 0)]);
  assert.deepEqual([ended.sort(), clock.countTimers()], [["a", "b", "c", "d"], 0]);
});

test("a send that is saved early does not overtake the one before it", async (t) => {
  const [node, slow, memory] = [await startNode(t), Promise.withResolvers(), memoryStore()];
  let puts = 0;
  const put = (key, value) => memory.put(key, value).then(() => puts++ === 0 && slow.promise);
  const [alice, bob] = [startUser(t, node, { store: { ...memory, put } }), startUser(t, node)];
  const sending = Promise.all(numbers(2).map((text) => alice.send(bob.id, text)));
  await alice.send(owner.id, "to somebody else");
  slow.resolve();
  await sending;
  assert.deepEqual(await bob.texts(2), numbers(2));
});

test("a cipher gets a recipient's next message only when the last one is saved", async (t) => {
  const [store, encrypted] = [gatedStore(), []];
  const encrypt = (to, data) => (encrypted.push(Buffer.from(data).toString()), data);
  const alice = startUser(t, await startDead(t), { store, cipher: { encrypt } });
  Promise.allSettled([alice.send(owner.id, "0"), alice.send(owner.id, "1"), alice.send(alice.id, "other")]);
  await until(() => store.puts.length === 2);
  assert.deepEqual(encrypted.toSorted(), ["0", "other"]);
  store.open();
  await until(() => encrypted.includes("1"));
});
