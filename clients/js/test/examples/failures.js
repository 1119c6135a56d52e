/** What the examples do when things go wrong. `make client` runs this, because it needs their libraries. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, Identity, memoryStore } from "waystation-client";
import { share } from "../../../../examples/document/provider.js";
import * as Y from "../../../../examples/node_modules/yjs/dist/yjs.mjs";
import { HIGH_RATE, startNode } from "../support/node.js";
import { shared } from "../support/shared.js";
import { until } from "../support/until.js";
import { numbers } from "../support/user.js";

const identities = numbers(3).map(() => Identity.generate());
const ids = identities.map(({ id }) => id);

test("a device whose mailbox was full catches up with one update, and a stranger cannot edit", async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 6 });
  const start = (identity, devices = ids.slice(0, 2)) => {
    const doc = new Y.Doc();
    const client = share(doc, devices, { urls: node.url, identity, onError() {} }, () => {});
    t.after(() => client.close());
    return { client, text: doc.getText() };
  };
  const [alice, stranger] = [start(identities[0]), start(identities[2], [ids[0]])];
  stranger.text.insert(0, "spam");
  numbers(3).forEach(() => alice.text.insert(0, "a"));
  await until(() => alice.client.outbox[0]?.waitingFor === "sender_share" && stranger.client.outbox.length === 0);
  numbers(100).forEach(() => alice.text.insert(0, "a"));
  assert.equal(alice.client.outbox.length, 1);
  const bob = start(identities[1]);
  await until(() => bob.text.length >= 103);
  assert.deepEqual([`${alice.text}`, `${bob.text}`], ["a".repeat(103), "a".repeat(103)]);
});

test("two tabs with one store show what either of them, or another device, has typed", async (t) => {
  const [node, store] = [await startNode(t, HIGH_RATE), shared(memoryStore())];
  const start = (identity, options) => {
    const doc = new Y.Doc();
    const client = share(doc, ids.slice(0, 2), { urls: node.url, identity, ...options }, () => {});
    t.after(() => client.close());
    return doc.getText();
  };
  const texts = [start(identities[0]), start(identities[1], { store }), start(identities[1], { store })];
  for (const letter of "abcdefghijklmno") texts.forEach((text) => text.insert(0, letter));
  await until(() => texts.every(({ length }) => length === 45));
  texts.push(start(identities[1], { store }));
  await until(() => texts.every((text) => `${text}` === `${texts[0]}`));
});

test("both tabs show an update that reached one of them before the update on which it builds", async (t) => {
  const [node, store] = [await startNode(t), shared(memoryStore())];
  const [docs, saved] = [[new Y.Doc(), new Y.Doc()], []];
  for (const doc of docs) {
    const options = { urls: node.url, identity: identities[1], store };
    const client = share(doc, ids.slice(0, 2), options, () => saved.push(doc));
    t.after(() => client.close());
  }
  // New tabs exchange their whole documents, which would hide a lost update, so the test lets them finish.
  docs[1].getText("title").insert(0, "x");
  await until(() => docs[0].getText("title").length === 1);

  const [author, updates] = [new Y.Doc(), []];
  author.on("update", (update) => updates.push(update));
  for (const letter of "ba") author.getText().insert(0, letter);
  const sender = connect({ urls: node.url, identity: identities[0] });
  t.after(() => sender.close());
  saved.length = 0;
  await sender.send(ids[1], updates[1]);
  const receiver = await until(() => saved[0]);
  Y.applyUpdate(docs.find((doc) => doc !== receiver), updates[0]);
  await until(() => docs.every((doc) => `${doc.getText()}` === "ab"));
});
