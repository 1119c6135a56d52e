/**
 * Groups, a shared document and a bad line, on two nodes with admission, RocksDB and default limits. Each device has
 * its own line and its own store on disk. A run of less than a minute does not judge what depends on timing.
 */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { Identity } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { share } from "../../../examples/document/provider.js";
import * as Y from "../../../examples/node_modules/yjs/dist/yjs.mjs";
import { CLUSTER, newDirectory, startNode } from "../test/support/node.js";
import { ADMISSION, sign } from "../test/support/tokens.js";
import { until } from "../test/support/until.js";
import { numbers, startUser } from "../test/support/user.js";
import { startLine } from "./line.js";

const SECONDS = Number(process.env.BENCH_SECONDS || 300);
const MB = 1_000_000;

async function startCluster(t) {
  const settings = { ...ADMISSION, ...CLUSTER, RELAY_STORAGE_BACKEND: "rocksdb" };
  const first = await startNode(t, settings);
  return [first, await startNode(t, { ...settings, RELAY_CLUSTER_SEEDS: first.gossip })];
}

function deviceOf(sub) {
  return { identity: Identity.generate(), token: () => sign({ sub }), store: fileStore(newDirectory()) };
}

async function startGroup(t, onMessage) {
  const nodes = await startCluster(t);
  const members = await Promise.all(numbers(30).map(async (number) => {
    const line = await startLine(t, nodes[number % 2]);
    return Object.assign(startUser(t, line, { ...deviceOf(number), onMessage }), { line });
  }));
  await Promise.all(members.map((member) => member.caughtUp()));
  const send = (from, ...rest) => from.sendToMany(members.map(({ id }) => id).filter((id) => id !== from.id), ...rest);
  return { members, send };
}

/** Calls `act` with the time at which it was due, so that a late call counts as a delay. Returns the results. */
async function every(ms, firstMs, act) {
  const [began, results] = [performance.now(), []];
  for (let due = began + firstMs; due < began + SECONDS * 1000; due += ms) {
    await pause(Math.max(0, due - performance.now()));
    results.push(act(due));
  }
  return Promise.all(results);
}

function judge(t, delays, limitMs) {
  delays.sort((a, b) => a - b);
  const [median, p99, worst] = [0.5, 0.99, 1].map((part) => Math.round(delays[Math.ceil(part * delays.length) - 1]));
  t.diagnostic(`${delays.length} deliveries: median ${median} ms, 99% within ${p99} ms, the slowest ${worst} ms`);
  if (SECONDS >= 60) assert.ok(worst <= limitMs);
}

test("a line every two seconds reaches a group of 30 within a second, while three members type", async (t) => {
  const delays = [];
  const onMessage = (message) => message.text() === "typing" || delays.push(performance.now() - message.text());
  const { members, send } = await startGroup(t, onMessage);
  const type = (member, at) => every(1000, 1300 * at, () => send(member, "typing", { lifetimeMs: 1e4, wake: false }));
  // One writer is the hardest case for the rates.
  const writing = every(2000, 1000, (due) => send(members[0], String(due).padEnd(100)));
  const [lines, ...notices] = await Promise.all([writing, ...members.slice(0, 3).map(type)]);
  await until(() => delays.length === 29 * lines.length);
  assert.ok(notices.flat(2).every(({ status }) => status === "stored"));
  judge(t, delays, 1000);
});

test("a photo of 3 MB for that group uploads at most 3.3 MB", async (t) => {
  const [photo, arrivals] = [randomBytes(3 * MB), []];
  const { members, send } = await startGroup(t, ({ data }) => photo.equals(data) && arrivals.push(performance.now()));
  const began = performance.now();
  await send(members[0], photo);
  await until(() => arrivals.length === 29);
  t.diagnostic(`${members[0].line.up} bytes uploaded; all had it after ${Math.round(arrivals.at(-1) - began)} ms`);
  assert.ok(members[0].line.up <= 3.3 * MB);
});

test("six devices stay within half a second of three typists at five characters a second", async (t) => {
  const [nodes, delays, typedAt] = [await startCluster(t), [], new Map()];
  const devices = numbers(6).map((number) => deviceOf(`user ${number % 3}`));
  const docs = await Promise.all(devices.map(async (device, number) => {
    const [doc, { url }, seen] = [new Y.Doc({ guid: "text" }), await startLine(t, nodes[number % 2]), new Map()];
    const options = { ...device, urls: url, onState() {} };
    const client = share(doc, devices.map(({ identity }) => identity.id), options, () => {});
    t.after(() => client.close());
    doc.on("update", () => {
      for (const [typist, times] of typedAt) {
        const characters = typist === doc.clientID ? 0 : Y.getState(doc.store, typist);
        delays.push(...times.slice(seen.get(typist), characters).map((time) => performance.now() - time));
        seen.set(typist, characters);
      }
    });
    await client.caughtUp();
    return doc;
  }));
  const typed = await Promise.all(docs.slice(0, 3).map((doc) => {
    typedAt.set(doc.clientID, []);
    return every(200, 0, (due) => {
      typedAt.get(doc.clientID).push(due);
      doc.getText().insert(Math.floor(Math.random() * doc.getText().length), randomBytes(1).toString("hex")[0]);
    });
  }));
  await until(() => delays.length === 5 * typed.flat().length);
  assert.equal(new Set(docs.map((doc) => doc.getText().toString())).size, 1);
  judge(t, delays, 500);
});

for (const [name, options] of [["with a store", {}], ["without a store", { store: undefined }]]) {
  test(`${name}, 12 MB on a line that breaks every six seconds download at most 1.3 times`, async (t) => {
    const [nodes, device, file] = [await startCluster(t), deviceOf("bob"), randomBytes(12 * MB)];
    await startUser(t, nodes[0], deviceOf("alice")).send(device.identity.id, file);
    const line = await startLine(t, nodes[1], 6000);
    assert.ok(file.equals((await startUser(t, line, { ...device, ...options }).received(1))[0].data));
    t.diagnostic(`${(line.down / file.length).toFixed(3)} times its size, on ${line.connections} connections`);
    if (SECONDS >= 60) assert.ok(line.down <= 1.3 * file.length);
  });
}
