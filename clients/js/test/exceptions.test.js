// An exception says nothing about the data, so it deletes neither mail nor records.

import "fake-indexeddb/auto";
import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity, indexedDbStore, memoryStore } from "waystation-client";
import { primitives } from "../dist/crypto/index.js";
import { startNode } from "./support/node.js";
import { runProgram } from "./support/program.js";
import { startDead } from "./support/scripted.js";
import { until } from "./support/until.js";
import { countBlobs, leave, startReader, startUser } from "./support/user.js";

/** Makes a method throw, and returns a function that ends that. */
function spoil(t, object, name) {
  const { mock } = t.mock.method(object, name, () => {
    const error = new TypeError(`${name} has failed`);
    if (name === "meet") return Promise.reject(error);
    throw error;
  });
  return () => mock.restore();
}

async function leaveSend(t, options, to) {
  const offline = startUser(t, await startDead(t), options);
  await Promise.all([assert.rejects(offline.send(to, "saved"), { reason: "closed" }), offline.close()]);
}

test("a blob on which the platform throws stays at the relay, and is handled when that is over", async (t) => {
  const node = await startNode(t);
  const identity = Identity.generate();
  await leave(node, identity, [Identity.generate(), "one"], [Identity.generate(), "two"]);
  const mend = spoil(t, primitives, "unbox");
  const bob = startUser(t, node, { identity });
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "platform" });
  assert.deepEqual([new Set(bob.errors), await countBlobs(node, identity)], [new Set(["platform"]), 2]);
  mend();
  assert.deepEqual(await bob.texts(2), ["one", "two"]);
});

test("a download on which the platform throws does not count as damaged", async (t) => {
  const node = await startNode(t);
  const bob = startReader(t, node);
  await startUser(t, node).sendAttachment([bob.id], new Blob(["whole"]));
  const [{ attachment }] = await bob.received(1);
  const mend = spoil(t, primitives, "unbox");
  await assert.rejects(attachment.stream().getReader().read(), { reason: "platform" });
  mend();
  assert.equal(await new Response(attachment.stream()).text(), "whole");
});

for (const [step, reason] of [["unbox", "store_failed"], ["meet", "platform"]]) {
  test(`a saved send outlasts a client in which ${step} throws`, async (t) => {
    const node = await startNode(t);
    const bob = startUser(t, node);
    const options = { identity: Identity.generate(), store: memoryStore() };
    await leaveSend(t, options, bob.id);
    const mend = spoil(t, options.identity, step);
    const broken = startUser(t, node, options);
    await until(() => broken.errors.includes(reason));
    await broken.close();
    mend();
    startUser(t, node, options);
    assert.deepEqual(await bob.texts(1), ["saved"]);
  });
}

for (const fault of ["undefined", "() => {}"]) {
  test(`a sodium-native whose key agreement is ${fault} is not used`, async () => {
    const program = `
      import { createRequire } from "node:module";
      const require = createRequire(import.meta.url);
      const real = require("sodium-native");
      require.cache[require.resolve("sodium-native")].exports = { ...real, crypto_box_beforenm: ${fault} };
      const { primitives } = await import("./dist/crypto/index.js");
      console.log(primitives === (await import("./dist/crypto/portable.js")).portable);`;
    assert.equal(await runProgram(program), "true\n");
  });
}

test("IndexedDB is opened again after it has closed without an event", async (t) => {
  const { mock } = t.mock.method(globalThis.IDBDatabase.prototype, "transaction");
  const store = indexedDbStore("closing");
  await store.put("before", Uint8Array.of(1));
  mock.calls[0].this.close();
  await store.put("after", Uint8Array.of(2));
  assert.deepEqual(await store.listKeys(""), ["after", "before"]);
});
