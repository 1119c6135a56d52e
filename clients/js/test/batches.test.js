/** The library's stores let concurrent operations share a transaction, or the wait for the disk. */

import "fake-indexeddb/auto";
import assert from "node:assert/strict";
import { open, readdir } from "node:fs/promises";
import { test } from "node:test";
import { indexedDbStore } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { newDirectory } from "./support/node.js";
import { numbers } from "./support/user.js";

const { IDBDatabase } = globalThis;
const bytes = (text) => new TextEncoder().encode(text);
const contents = async (entries) => (await entries).map(([key, value]) => `${key}=${Buffer.from(value)}`).sort();

const STORES = {
  files: {
    open: () => fileStore(newDirectory()),
    /** Only the directory is synced through a handle. */
    async countCommits(t) {
      const handle = await open(newDirectory());
      await handle.close();
      return t.mock.method(Object.getPrototypeOf(handle), "sync").mock;
    },
    impossible: ["a".repeat(300), bytes("its name is too long")],
  },
  IndexedDB: {
    open: () => indexedDbStore(crypto.randomUUID()),
    countCommits: (t) => t.mock.method(IDBDatabase.prototype, "transaction").mock,
    impossible: ["a", () => "a function cannot be stored"],
  },
};

for (const [name, { open, countCommits, impossible }] of Object.entries(STORES)) {
  test(`${name}: up to 128 writes share a commit`, async (t) => {
    const [store, commits] = [open(), await countCommits(t)];
    await Promise.all(numbers(2 * 128 + 1).map((key) => store.put(key, bytes(key))));
    assert.equal(commits.callCount(), 3);
    assert.deepEqual(await contents(store.list("")), numbers(2 * 128 + 1).map((key) => `${key}=${key}`).sort());
  });

  test(`${name}: the last write to a key counts, and a read sees the writes before it`, async () => {
    const store = open();
    const writes = [
      ...[store.put("a", bytes("old")), store.put("a", bytes("new"))],
      ...[store.put("b", bytes("old")), store.delete("b")],
      ...[store.delete("c"), store.put("c", bytes(""))],
      store.delete("never written"),
    ];
    assert.deepEqual(await contents(store.list("")), ["a=new", "c="]);
    await Promise.all(writes);
  });

  test(`${name}: a write that fails takes no other with it`, async () => {
    const store = open();
    await store.put("old", bytes("0"));
    const writes = [store.put("x", bytes("1")), store.put(...impossible), store.delete("old")];
    const failed = (await Promise.allSettled(writes)).map(({ status }) => status === "rejected");
    assert.deepEqual([failed, await contents(store.list(""))], [[false, true, false], ["x=1"]]);
  });
}

test("files: each entry is a file with its key as the name, which all releases can read", async () => {
  const directory = newDirectory();
  const store = fileStore(directory);
  await Promise.all(numbers(3).map((key) => store.put(key, bytes(key))));
  assert.deepEqual((await readdir(directory)).sort(), numbers(3));
});
