/** Keys are agreed on in the background, and long work lets the event loop run. */

import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import { primitives } from "../dist/crypto/index.js";
import { portable } from "../dist/crypto/portable.js";
import { timeSlice } from "../dist/slices.js";
import { fakeClock } from "./support/clock.js";
import { HIGH_RATE, startNode } from "./support/node.js";
import { runProgram } from "./support/program.js";
import { startDead } from "./support/scripted.js";
import { until } from "./support/until.js";
import { countBlobs, leave, numbers, startReader, startUser } from "./support/user.js";

const NO_KEY = "0".repeat(64);

/** Gives new identities the slowest way to agree on keys, which does all its work on this thread. */
function withNobleAlone(t) {
  t.mock.method(primitives, "keyPair", portable.keyPair);
  t.mock.getter(Object.getPrototypeOf(crypto), "subtle", () => undefined);
}

function newIds(count) {
  const publicKeys = numbers(count).map(() => generateKeyPairSync("ed25519").publicKey);
  return publicKeys.map((key) => key.export({ type: "spki", format: "der" }).toString("hex", 12));
}

/**
 * Returns the most by which `progress` has risen in one turn of the event loop, during `work`. Each look at the clock
 * takes a millisecond, so the result does not depend on the machine.
 */
async function mostInOneTurn(t, progress, work) {
  const now = performance.now.bind(performance);
  let [looks, last, most, next] = [0, 0, 0, undefined];
  t.mock.method(performance, "now", () => now() + looks++);
  const look = () => ([most, last] = [Math.max(most, progress() - last), progress()]);
  const eachTurn = () => (look(), (next = setImmediate(eachTurn)));
  eachTurn();
  await work().finally(() => clearImmediate(next));
  look();
  return most;
}

test("each key is agreed on once, by the method that does not block", async (t) => {
  const [{ keyPair }, mocks] = [primitives, []];
  t.mock.method(primitives, "keyPair", (seed) => {
    const keys = keyPair(seed);
    mocks.push(["agree", "agreeSoon"].map((name) => t.mock.method(keys, name).mock));
    return keys;
  });
  const node = await startNode(t);
  const [alice, bob] = [startUser(t, node), startUser(t, node)];
  await Promise.all(numbers(3).map((text) => alice.send(bob.id, text)));
  await bob.received(3);
  assert.deepEqual(mocks.map((pair) => pair.map(({ calls }) => calls.length)), [[0, 1], [0, 1]]);
  await assert.rejects(alice.identity.meet(NO_KEY), { reason: "invalid_argument" });
});

for (const [name, send] of [
  ["one message", (client, ids) => client.sendToMany(ids, "hello")],
  ["a message each", (client, ids) => Promise.all(ids.map((id) => client.send(id, "hello")))],
  ["an attachment", (client, ids) => client.sendAttachment(ids, new Blob(["hello"]))],
]) {
  test(`the event loop runs while 100 new recipients get ${name}`, async (t) => {
    withNobleAlone(t);
    const [alice, ids] = [startUser(t, await startNode(t, HIGH_RATE)), newIds(100)];
    const known = () => ids.filter((id) => alice.identity.knows(id)).length;
    assert.ok((await mostInOneTurn(t, known, () => send(alice, ids))) <= 25);
  });
}

test("the event loop runs during a backlog from 100 new senders, which keeps its order", async (t) => {
  withNobleAlone(t);
  const [node, identity] = [await startNode(t, HIGH_RATE), Identity.generate()];
  const senders = numbers(100).map(() => Identity.generate());
  await leave(node, identity, ...senders.map((sender, index) => [sender, String(index)]));
  const bob = startUser(t, node, { identity });
  const progress = () => bob.messages.length + senders.filter(({ id }) => identity.knows(id)).length;
  assert.ok((await mostInOneTurn(t, progress, () => bob.caughtUp())) <= 25);
  assert.deepEqual(bob.messages.map((message) => message.text()), numbers(100));
});

test("steps take their turns in order, also without MessageChannel", async (t) => {
  const [{ MessageChannel }, steps] = [globalThis, []];
  globalThis.MessageChannel = undefined;
  t.after(() => (globalThis.MessageChannel = MessageChannel));
  const work = () => Promise.all(numbers(100).map((step) => timeSlice().then(() => steps.push(step))));
  assert.ok((await mostInOneTurn(t, () => steps.length, work)) <= 25);
  assert.deepEqual(steps, numbers(100));
});

test("a first message to a group does not make Node load its HTTP client, which blocks for long", async (t) => {
  const program = `
    import { connect, Identity } from "waystation-client";
    const [urls, ...ids] = process.argv.slice(1);
    const hasLoaded = () => process.moduleLoadList.some((name) => name.includes("undici"));
    const client = connect({ urls, identity: Identity.generate() });
    for (const { result } of await client.sendToMany(ids, "hello")) await result;
    await client.close();
    const before = hasLoaded();
    new Headers();
    console.log(JSON.stringify([before, hasLoaded()]));`;
  const args = [(await startNode(t)).url, ...newIds(3)];
  assert.deepEqual(JSON.parse(await runProgram(program, { args })), [false, true]);
});

test("a message to a group is saved before its keys are known, so the next client can send it", async (t) => {
  const [node, identity, store] = [await startNode(t), Identity.generate(), memoryStore()];
  const [bob, stuck] = [startUser(t, node), Promise.withResolvers()];
  const first = startUser(t, await startDead(t), { identity: Identity.importSecret(identity.exportSecret()), store });
  t.mock.method(first.identity, "meet", () => stuck.promise);
  await new Promise((onProgress) => first.sendToMany([NO_KEY, bob.id], "hello", { onProgress }));
  const second = startUser(t, node, { identity, store });
  assert.deepEqual([await bob.texts(1), second.errors], [["hello"], ["invalid_argument"]]);
  await until(async () => (await store.list("")).length === 0);
  stuck.resolve();
});

test("a first message still leaves if the client is closed right after the call", async (t) => {
  const [node, identity] = [await startNode(t), Identity.generate()];
  fakeClock(t, Date.now());
  const alice = startUser(t, node);
  await alice.caughtUp();
  await Promise.all([alice.send(identity.id, "goodbye"), alice.close()]);
  assert.equal(await countBlobs(node, identity), 1);
});

test("an id that is no key fails alone, reaches no cipher, and leaves nothing in the store", async (t) => {
  const [node, store] = [await startNode(t), memoryStore()];
  const encrypt = t.mock.fn((_, data) => data);
  const bob = startReader(t, node);
  for (const options of [{ store }, { store, cipher: { encrypt } }]) {
    const alice = startUser(t, node, options);
    const { copies } = await alice.sendAttachment([NO_KEY, bob.id], new Blob(["file"]));
    for (const outcomes of [copies, await alice.sendToMany([NO_KEY, bob.id], "hello")]) {
      assert.deepEqual(outcomes.map(({ status, error }) => error?.reason ?? status), ["invalid_argument", "stored"]);
    }
    await alice.close();
  }
  assert.deepEqual([encrypt.mock.calls.map(({ arguments: [to] }) => to), await store.list("")], [[bob.id, bob.id], []]);
});
