/** A device that was away must end in the same state as one that stayed online. */

import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { Identity, memoryStore } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { DAY_MS } from "../dist/time.js";
import { HIGH_RATE, newDirectory, startNode } from "./support/node.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { leave, numbers, startPair, startUser } from "./support/user.js";

/** A device of a group application. Messages change its list of members, and it blocks everybody else. */
function newDevice(t, node, founder) {
  const [identity, store] = [Identity.generate(), memoryStore()];
  const device = { id: identity.id, state: { members: [founder ?? identity.id], lines: [] }, comeBack, apply };
  function apply({ line, ...state }) {
    device.state = { ...device.state, ...state, ...(line && { lines: [...device.state.lines, line] }) };
  }
  async function comeBack() {
    const isBlocked = (sender) => !device.state.members.includes(sender);
    const onMessage = (message) => apply(JSON.parse(message.text()));
    device.client ??= startUser(t, node, { identity, store, onMessage, isBlocked, stallTimeoutMs: DAY_MS });
    assert.deepEqual(await device.client.caughtUp(), { complete: true });
  }
  return device;
}

/** Plays the steps at two nodes. The first device is the founder's, and the only one that adds and removes. */
async function playGroup(t, nodes, steps) {
  const founder = newDevice(t, nodes[0]);
  const [users, removed, expected] = [[[founder]], [], { members: [founder.id], lines: [] }];
  const pick = (items, number) => items[number % items.length];

  async function say(device, to, content) {
    await device.comeBack();
    device.apply(content);
    const others = to.filter((other) => other !== device).map(({ id }) => id);
    if (others.length === 0) return;
    for (const { result } of await device.client.sendToMany(others, JSON.stringify(content))) await result;
    // Blobs at different nodes are ordered by the millisecond, and a connected device gets them as they come.
    const storedAt = Date.now();
    const isCurrent = ({ client, state }) => !client || JSON.stringify(state) === JSON.stringify(expected);
    await until(() => Date.now() > storedAt && (content.lines || users.flat().every(isCurrent)));
  }

  async function announce() {
    expected.members = users.flat().map(({ id }) => id);
    await say(founder, users.flat(), { members: expected.members });
  }

  async function add(devices, number) {
    const device = newDevice(t, pick(nodes, number), founder.id);
    await say(founder, [device], { lines: expected.lines });
    devices.push(device);
    await announce();
  }

  const actions = {
    join: (number) => add(users.at(users.push([]) - 1), number),
    addDevice: (number) => add(pick(users, number), number >> 4),
    async remove(number) {
      if (users.length === 1) return;
      removed.push(...users.splice(1 + (number % (users.length - 1)), 1)[0]);
      await announce();
    },
    async write(number, line) {
      const device = pick(users.flat(), number);
      await device.comeBack();
      expected.lines = [...expected.lines, line];
      await say(device, users.flat(), { line });
    },
    writeAsRemoved: (number, line) => removed.length > 0 && say(pick(removed, number), users.flat(), { line }),
    async goAway(number) {
      const device = pick(users.flat(), number);
      await device.client?.close();
      device.client = undefined;
    },
  };
  for (const [index, [action, number]] of steps.entries()) await actions[action](number, `line ${index}`);
  for (const device of users.flat()) {
    await device.comeBack();
    assert.deepEqual(device.state, expected);
  }
  await Promise.all([...users.flat(), ...removed].map(({ client }) => client?.close()));
}

test("all devices of a group end with the same members and lines, whenever they were away", async (t) => {
  const nodes = await startPair(t, HIGH_RATE);
  const action = fc.constantFrom("join", "addDevice", "remove", "writeAsRemoved", "goAway", "write", "write", "write");
  const steps = fc.array(fc.tuple(action, fc.noBias(fc.nat(1000))), { minLength: 25, maxLength: 40 });
  const options = { seed: Number(process.env.SEED ?? 1), numRuns: 6, endOnFailure: true };
  await fc.assert(fc.property(steps, (each) => playGroup(t, nodes, each)), options);
});

test("a handler that stalls holds back only its sender", async (t) => {
  const [node, [identity, alice, carol]] = [await startNode(t), numbers(3).map(() => Identity.generate())];
  await leave(node, identity, [alice, "stalls"], [alice, "waits"], [carol, "passes"]);
  const [released, handled] = [Promise.withResolvers(), []];
  async function onMessage(message) {
    if (message.text() === "stalls") await released.promise;
    handled.push(message.text());
    released.resolve();
  }
  await startUser(t, node, { identity, onMessage, stallTimeoutMs: 10 }).caughtUp();
  assert.deepEqual(handled, ["passes", "stalls", "waits"]);
});

test("a slow store, lock, cipher or list of members lets no sender overtake", async (t) => {
  const [node, [identity, a, b]] = [await startNode(t), numbers(3).map(() => Identity.generate())];
  const lines = ["a1", "a2", "b3", "a4", "b5", "b6"];
  await leave(node, identity, ...lines.map((line) => [{ a, b }[line[0]], line]));
  // Timers fire in order, so each step outlasts the timeout however busy the machine is.
  const slowly = (value) => new Promise((resolve) => setTimeout(resolve, 10, value));
  const memory = memoryStore();
  const store = { ...memory, put: (...all) => memory.put(...all).then(slowly), lock: (_, task) => slowly().then(task) };
  const options = { store, cipher: { decrypt: (_, data) => slowly(data) }, isBlocked: () => slowly(false) };
  assert.deepEqual(await startUser(t, node, { identity, ...options, stallTimeoutMs: 1 }).texts(6), lines);
});

test("with admission, a backlog is limited only by its bytes, and keeps the order of its senders", async (t) => {
  const [node, identity] = [await startNode(t, { ...ADMISSION, ...HIGH_RATE }), Identity.generate()];
  const start = async (sub, options) => startUser(t, node, { token: await sign({ sub }), ...options });
  const [writers, lines] = [[await start("alice"), await start("carol")], numbers(1200)];
  for (let at = 0; at < lines.length; at += 100) {
    await Promise.all(lines.slice(at, at + 100).map((line) => writers[(at / 100) % 2].send(identity.id, line)));
  }
  assert.deepEqual(await (await start("bob", { identity })).texts(1200), lines);
});

test("a message tells how many before it have gone from the relay, also at the start of a stream", async (t) => {
  const [node, identity, store] = [await startNode(t), Identity.generate(), fileStore(newDirectory())];
  const alice = startUser(t, node);
  const missed = [];
  for (const count of [2, 0, 3]) {
    await Promise.all(numbers(count).map((text) => alice.send(identity.id, text)));
    // To the device with the store, this is the same as an expiry.
    const other = startUser(t, node, { identity });
    await other.caughtUp();
    await other.close();
    await alice.send(identity.id, "kept");
    const bob = startUser(t, node, { identity, store });
    missed.push((await bob.received(1))[0].missing);
    await bob.close();
  }
  assert.deepEqual(missed, [2, 0, 3]);
});
