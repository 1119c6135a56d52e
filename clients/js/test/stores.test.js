import "fake-indexeddb/auto";
import assert from "node:assert/strict";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Identity, indexedDbStore, memoryStore, seal } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { Handled } from "../dist/inbox/handled.js";
import { Records } from "../dist/stores/records.js";
import { fakeClock } from "./support/clock.js";
import { newDirectory, startNode } from "./support/node.js";
import { startDead } from "./support/scripted.js";
import { shared } from "./support/shared.js";
import { until } from "./support/until.js";
import { countBlobs, numbers, startUser, untilEmpty } from "./support/user.js";

const [memory, directory] = [memoryStore(), newDirectory()];
const OPENERS = { memory: () => memory, files: () => fileStore(directory), IndexedDB: () => indexedDbStore() };

/** Leaves sends in the store, as a client does that is closed while it is offline. */
async function leaveSends(t, options, to, texts, sendOptions) {
  const offline = startUser(t, await startDead(t), options);
  const sends = texts.map((text) => assert.rejects(offline.send(to, text, sendOptions), { reason: "closed" }));
  await Promise.all([...sends, offline.close()]);
}

for (const [name, open] of Object.entries(OPENERS)) {
  test(`${name}: restored sends go first, and their outcome is visible`, async (t) => {
    const node = await startNode(t);
    const [identity, bob, results] = [Identity.generate(), startUser(t, node), []];
    await leaveSends(t, { identity, store: open() }, bob.id, ["0", "1"]);
    await leaveSends(t, { identity, store: open() }, bob.id, ["2"]);
    const alice = startUser(t, node, { identity, store: open(), onRestored: ({ result }) => results.push(result) });
    const last = await alice.send(bob.id, "3");
    assert.deepEqual(await bob.texts(4), numbers(4));
    assert.deepEqual([...(await Promise.all(results)), last].map(({ id }) => id), bob.messages.map(({ id }) => id));
    assert.deepEqual(await open().list(identity.id), []);
  });

  test(`${name}: a duplicate is dropped after a restart`, async (t) => {
    const [node, identity] = [await startNode(t), Identity.generate()];
    const { body } = seal(Identity.generate(), identity.id, "once");
    for (const expected of [1, 0]) {
      await node.post(identity.id, body);
      const bob = startUser(t, node, { identity, store: open() });
      assert.deepEqual(await bob.caughtUp(), { complete: true });
      await bob.close();
      assert.deepEqual([bob.messages.length, await countBlobs(node, identity)], [expected, 0]);
    }
  });
}

test("an outcome that the application has not saved comes again, and its message does not", async (t) => {
  const node = await startNode(t);
  const [bob, carol] = [startUser(t, node), startUser(t, node)];
  const options = { identity: Identity.generate(), store: memoryStore() };
  const onSettled = ({ to }) => to === carol.id && Promise.reject(new Error("the page is being unloaded"));
  const first = startUser(t, node, { ...options, onSettled });
  const [, lost] = await first.sendToMany([bob.id, carol.id], "0");
  const controller = new AbortController();
  const aborted = first.send(carol.id, "never", { signal: controller.signal, onProgress: () => controller.abort() });
  await assert.rejects(aborted, { reason: "aborted" });
  await first.close();
  assert.deepEqual(first.errors, ["handler_failed", "handler_failed"]);

  const outcomes = [];
  const second = startUser(t, node, { ...options, onSettled: (outcome) => outcomes.push(outcome) });
  const last = await second.send(carol.id, "1");
  await until(() => carol.messages.at(-1)?.id === last.id);
  await second.close();
  const stored = (id) => ({ id, to: carol.id, error: undefined });
  assert.deepEqual(outcomes.filter(({ to }) => to === carol.id), [stored(lost.id), stored(last.id)]);
  assert.deepEqual(carol.messages.map((message) => message.text()).filter((text) => text !== "never"), numbers(2));
  assert.deepEqual(await options.store.list(`${options.identity.id}.outbox`), []);
});

test("a send that has expired stays in the store until the application has saved that", async (t) => {
  const [dead, options] = [await startDead(t), { identity: Identity.generate(), store: memoryStore() }];
  await leaveSends(t, options, Identity.generate().id, ["0"], { lifetimeMs: 3_600_000 });
  const now = Date.now;
  t.mock.method(Date, "now", () => now() + 3_600_000);
  const saved = await new Promise((resolve) => {
    startUser(t, dead, { ...options, onSettled: ({ error }) => new Promise((save) => resolve({ error, save })) });
  });
  const count = async () => (await options.store.list(`${options.identity.id}.outbox`)).length;
  assert.deepEqual([saved.error.reason, await count()], ["expired", 1]);
  saved.save();
  await until(async () => (await count()) === 0);
});

test("two clients on a store with a lock send and handle each message once between them", async (t) => {
  const [node, handled] = [await startNode(t), []];
  let holder = Promise.resolve();
  const store = { ...memoryStore(), lock: (_, task) => (holder = holder.then(task, task)) };
  const options = { identity: Identity.generate(), store, onMessage: (message) => handled.push(message.text()) };
  await leaveSends(t, options, options.identity.id, numbers(20));
  const tabs = [startUser(t, node, options), startUser(t, node, options)];
  await until(() => handled.length >= 20 && tabs.every((tab) => tab.outbox.length === 0));
  await untilEmpty(node, options.identity);
  assert.deepEqual(handled, numbers(20));
});

test("a client that is made while the last one still saves sends that one's message first", async (t) => {
  const [node, options] = [await startNode(t), { identity: Identity.generate(), store: fileStore(newDirectory()) }];
  const [bob, first] = [startUser(t, node), startUser(t, await startDead(t), options)];
  Promise.allSettled([first.send(bob.id, "0"), first.send(bob.id, "1"), first.close()]);
  await startUser(t, node, options).send(bob.id, "2");
  assert.deepEqual(await bob.texts(3), numbers(3));
});

for (const end of ["closes", "crashes"]) {
  test(`a running client adopts another's sends only after that one ${end}`, async (t) => {
    const [dead, identity, store] = [await startDead(t), Identity.generate(), shared(memoryStore())];
    const [clock, ownStore] = [fakeClock(t, Date.now()), { ...store }];
    const [tab, other] = [store, ownStore].map((each) => startUser(t, dead, { identity, store: each }));
    await clock.tickAsync(1000);
    Promise.allSettled(numbers(2).map((text) => other.send(identity.id, text)));
    const ids = other.outbox.map(({ id }) => id);
    await clock.tickAsync(60_000);
    assert.deepEqual(tab.outbox, []);
    if (end === "closes") await other.close();
    else ownStore.list = () => new Promise(() => {});
    await clock.tickAsync(end === "closes" ? 2000 : 12_000);
    assert.deepEqual(tab.outbox.map(({ id }) => id), ids);
    await Promise.all([tab.close(), other.close()]);
    assert.deepEqual(await store.list(`${identity.id}.lease.`), []);
  });
}

test("a send whose deadline has passed during a restart is reported, and not sent", async (t) => {
  const [node, options] = [await startNode(t), { identity: Identity.generate(), store: memoryStore() }];
  await leaveSends(t, options, options.identity.id, ["stale"], { timeoutMs: 20_000 });
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + 30_000 });
  const alice = startUser(t, node, options);
  await alice.send(alice.id, "fresh");
  assert.deepEqual([await alice.texts(1), alice.errors], [["fresh"], ["timeout"]]);
});

test("with a store that fails, sends reject and messages still arrive", async (t) => {
  const [node, path] = [await startNode(t), join(newDirectory(), "file")];
  await writeFile(path, "not a directory");
  const bob = startUser(t, node, { store: fileStore(path) });
  await assert.rejects(bob.send(bob.id, "unsaved"), { reason: "store_failed", message: /EEXIST/ });
  await startUser(t, node).send(bob.id, "hi");
  await untilEmpty(node, bob.identity);
  assert.deepEqual([await bob.texts(1), new Set(bob.errors)], [["hi"], new Set(["store_failed"])]);
});

test("records hold no plaintext, and a damaged one costs no other", async (t) => {
  const [node, path] = [await startNode(t), newDirectory()];
  const options = { identity: Identity.generate(), store: fileStore(path) };
  await leaveSends(t, options, options.identity.id, ["confidential", "intact"]);
  const first = join(path, (await readdir(path)).sort()[0]);
  assert.ok(!(await readFile(first)).includes("confidential"));
  await writeFile(first, "damaged");
  await writeFile(`${first}~`, "a write that a crash has interrupted");
  const alice = startUser(t, node, options);
  assert.deepEqual([await alice.texts(1), alice.errors], [["intact"], ["store_failed"]]);
});

test("the record of handled messages is bounded, and forgets the oldest first", async () => {
  const [store, identity] = [memoryStore(), Identity.generate()];
  const handled = new Handled(new Records(store, identity, assert.fail), assert.fail);
  const message = (stream, sequence) => ({ from: identity.id, stream, sequence });
  const record = (messages) => (messages.forEach((each) => handled.add(each)), handled.save(messages));
  await record(numbers(10_000).map((stream) => message(stream, 0)));
  await record(numbers(129).map((range) => message("gaps", 2 * range)));
  assert.equal((await store.list("")).length, 10_000);
  assert.deepEqual(["0", "1"].map((stream) => handled.has(message(stream, 0))), [false, true]);
  assert.deepEqual([0, 1, 2].map((sequence) => handled.has(message("gaps", sequence))), [false, false, true]);
});
