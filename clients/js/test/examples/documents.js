/** The example of shared documents. `make client` runs this, because it needs the examples' libraries. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { connect, fetchWaiting, Identity, memoryStore } from "waystation-client";
import WebSocket from "ws";
import { leaveCopy, restore } from "../../../../examples/document/history.js";
import { share } from "../../../../examples/document/provider.js";
import * as Y from "../../../../examples/node_modules/yjs/dist/yjs.mjs";
import { HIGH_RATE, startNode } from "../support/node.js";
import { startDead } from "../support/scripted.js";
import { shared } from "../support/shared.js";
import { until } from "../support/until.js";
import { countBlobs, numbers } from "../support/user.js";

const MB = 1_000_000;

/** A device whose store and saved updates outlast its starts. */
class Device {
  identity = Identity.generate();
  id = this.identity.id;
  store = memoryStore();
  saved = new Map();
  downloaded = 0;

  constructor(t, node) {
    Object.assign(this, { t, urls: node.url });
  }

  /** Loads a document as a new process would, and shares it. */
  open(guid, members, { beforeSharing, provider = { share }, ...overrides } = {}) {
    const [doc, saved, device] = [new Y.Doc({ guid }), this.saved.get(guid) ?? [], this];
    this.saved.set(guid, saved);
    for (const update of saved) Y.applyUpdate(doc, update);
    if (beforeSharing) {
      beforeSharing(doc.getText());
      saved.push(Y.encodeStateAsUpdate(doc));
    }
    class Counted extends WebSocket {
      constructor(url) {
        super(url);
        this.on("message", (frame) => (device.downloaded += frame.byteLength));
      }
    }
    const { urls, identity, store } = this;
    const options = { urls, identity, store, WebSocket: Counted, onError() {}, ...overrides };
    const sharing = provider.share(doc, members.map(({ id }) => id), options, (update) => saved.push(update));
    this.t.after(() => sharing.close());
    return Object.assign(sharing, { text: doc.getText() });
  }

  /** One start of the application. Resolves with the text at its end. */
  async visit(guid, members, edit, options) {
    const sharing = this.open(guid, members, options);
    await sharing.caughtUp();
    edit?.(sharing.text);
    await sharing.close();
    return `${sharing.text}`;
  }

  loseMail() {
    return fetchWaiting({ urls: this.urls, identity: this.identity, onMessage() {} });
  }
}

async function startDevices(t, count, settings = HIGH_RATE) {
  const node = await startNode(t, settings);
  return [node, ...numbers(count).map(() => new Device(t, node))];
}

const append = (words) => (text) => text.insert(text.length, words);

test("after 35 starts of a laptop, an absent phone gets every edit of 1 MB, and downloads at most 3 MB", async (t) => {
  const [, laptop, phone] = await startDevices(t, 2);
  const members = [laptop, phone];
  await phone.visit("notebook", members);
  let written = await laptop.visit("notebook", members, append(randomBytes(MB / 2).toString("hex")));
  for (const start of numbers(35)) {
    written = await laptop.visit("notebook", members, (text) => {
      text.delete(100 * start, 1);
      text.insert(text.length, `\nline ${start}`);
    });
  }
  const before = [phone.downloaded, laptop.downloaded];
  assert.ok((await phone.visit("notebook", members)) === written);
  await laptop.visit("notebook", members);
  const [forth, back] = [phone.downloaded - before[0], laptop.downloaded - before[1]];
  t.diagnostic(`the phone has downloaded ${forth} bytes, and has sent ${back} back`);
  assert.ok(forth > MB && forth <= 3 * MB && back < MB / 10);
});

test("documents on one client reach only their own members, whenever those open them", async (t) => {
  const [node, phone, laptop, bob] = await startDevices(t, 3);
  const [mine, all] = [[phone, laptop], [phone, laptop, bob]];
  const [diary, trip] = [phone.open("diary", mine), phone.open("trip", all)];
  assert.equal(diary.client, trip.client);
  assert.throws(() => phone.open("diary", all), /other members/);
  diary.text.insert(0, "private");
  trip.text.insert(0, "shared");
  await trip.caughtUp();
  await trip.close();
  diary.text.insert(0, "very ");
  await diary.close();
  assert.equal(diary.client.state.status, "closed");

  assert.equal(await bob.visit("diary", all, append("forged")), "forged");
  assert.equal(await bob.visit("trip", all), "shared");
  assert.equal(await laptop.visit("trip", all), "shared");
  assert.equal(await countBlobs(node, laptop.identity), 0);
  assert.equal(await laptop.visit("diary", mine), "very private");
});

test("a new device gets the document, and its edits count once the others have heard of it", async (t) => {
  const [, laptop, tablet] = await startDevices(t, 2);
  await laptop.visit("notes", [laptop], append("old "));
  await tablet.visit("notes", [laptop, tablet], append("new "));
  assert.equal(await laptop.visit("notes", [laptop]), "old ");
  const merged = await laptop.visit("notes", [laptop, tablet]);
  assert.equal(merged.length, 8);
  assert.equal(await tablet.visit("notes", [laptop, tablet]), merged);
});

test("edits that were made offline or while the document was not shared arrive, each once", async (t) => {
  const [, laptop, phone] = await startDevices(t, 2);
  const [members, { url: urls }] = [[laptop, phone], await startDead(t)];
  for (const words of ["x".repeat(MB), ...numbers(5)]) {
    const offline = laptop.open("notes", members, { urls });
    offline.text.insert(0, words);
    await offline.close();
  }
  await laptop.visit("notes", members);
  const written = await laptop.visit("notes", members, undefined, { beforeSharing: (text) => text.delete(0, 2) });
  assert.ok((await phone.visit("notes", members)) === written && written.startsWith("210x"));
  assert.ok(phone.downloaded < 2 * MB);
});

test("a device that has lost mail or its own copy gets the difference, without meeting the other", async (t) => {
  const [, laptop, phone] = await startDevices(t, 2);
  const members = [laptop, phone];
  await laptop.visit("notes", members, append("abc"));
  await phone.visit("notes", members);
  await laptop.visit("notes", members, (text) => text.delete(0, 1));
  await phone.loseMail();
  const now = Date.now;
  const aWeekLater = t.mock.method(Date, "now", () => now() + 8 * 86_400_000);
  // The clock matters only for the decision to ask, and the relay would refuse a handshake with it.
  const returned = phone.open("notes", members, { urls: (await startDead(t)).url });
  await returned.close();
  aWeekLater.mock.restore();
  assert.equal(await phone.visit("notes", members), "abc");
  await laptop.visit("notes", members);
  assert.equal(await phone.visit("notes", members), "bc");

  phone.saved.clear();
  await phone.visit("notes", members);
  await laptop.visit("notes", members);
  assert.equal(await phone.visit("notes", members), "bc");
});

test("a device that finds a gap asks for the rest", async (t) => {
  const [, laptop, phone] = await startDevices(t, 2);
  const members = [laptop, phone];
  await phone.visit("notes", members);
  await laptop.visit("notes", members, append("lost "));
  await phone.loseMail();
  await laptop.visit("notes", members, append("kept"));
  const [one, other] = [phone.open("notes", members), laptop.open("notes", members)];
  await until(() => `${one.text}` === `${other.text}`);
});

test("keystrokes travel in batches, and a full mailbox catches up with one update", async (t) => {
  const [node, alice, bob] = await startDevices(t, 2, { ...HIGH_RATE, RELAY_MAX_BLOBS_PER_USER: 4 });
  const typed = alice.open("notes", [alice, bob]);
  const type = (count) => numbers(count).forEach(() => typed.text.insert(0, "a"));
  type(1000);
  await until(async () => (await countBlobs(node, bob.identity)) === 1);
  await until(() => type(1) ?? typed.outbox[0]?.waitingFor === "sender_share");
  type(100);
  await typed.close();
  const again = alice.open("notes", [alice, bob]);
  const read = bob.open("notes", [alice, bob]);
  await until(() => read.text.length === again.text.length);
});

test("malformed messages of a member hold nothing up", async (t) => {
  const [node, alice, bob] = await startDevices(t, 2);
  t.mock.method(console, "warn", () => {});
  const client = connect({ urls: node.url, identity: alice.identity });
  for (const odd of ["", "null\n", '{"name":"notes"}\nxx', '{"name":"notes","question":{}}\n']) {
    await client.send(bob.id, odd);
  }
  await client.close();
  await alice.visit("notes", [alice, bob], append("fine"));
  assert.equal(await bob.visit("notes", [alice, bob]), "fine");
});

test("tabs with one store show what any of them, or another device, has typed", async (t) => {
  const [, alice, bob] = await startDevices(t, 2);
  bob.store = shared(bob.store);
  const inTab = async (tab, guid) => {
    const provider = await import(`../../../../examples/document/provider.js?tab=${tab}`);
    return bob.open(guid, [alice, bob], { provider }).text;
  };
  // This tab takes mail for a document that only the others have open.
  await inTab(0, "other");
  const texts = [alice.open("notes", [alice, bob]).text, await inTab(1, "notes"), await inTab(2, "notes")];
  for (const letter of "abcdefghijklmno") texts.forEach((text) => text.insert(0, letter));
  await until(() => texts.every(({ length }) => length === 45));
  bob.saved.clear();
  texts.push(await inTab(3, "notes"));
  await until(() => texts.every((text) => `${text}` === `${texts[0]}`));
});

test("both tabs show an update that reached one of them before the update on which it builds", async (t) => {
  const [node, alice, bob] = await startDevices(t, 2);
  bob.store = shared(bob.store);
  const provider = await import("../../../../examples/document/provider.js?tab=other");
  const tabs = [bob.open("notes", [alice, bob]), bob.open("notes", [alice, bob], { provider })];
  // New tabs exchange their whole documents, which would hide a lost update, so the test lets them finish.
  tabs[1].doc.getText("title").insert(0, "x");
  await until(() => tabs[0].doc.getText("title").length === 1);

  const [author, updates] = [new Y.Doc(), []];
  author.on("update", (update) => updates.push(update));
  for (const letter of "ba") author.getText().insert(0, letter);
  const sender = connect({ urls: node.url, identity: alice.identity });
  t.after(() => sender.close());
  await sender.send(bob.id, Buffer.concat([Buffer.from('{"name":"notes"}\n'), updates[1]]));
  await until(() => tabs.every(({ doc }) => doc.store.pendingStructs));
  Y.applyUpdate(tabs[0].doc, updates[0]);
  await until(() => tabs.every(({ text }) => `${text}` === "ab"));
});

test("a recovery key restores the newest history on one new device after another", async (t) => {
  const node = await startNode(t);
  const recovery = { urls: node.url, identity: Identity.generate(), onError() {} };
  const stranger = connect({ urls: node.url, identity: Identity.generate() });
  await stranger.sendAttachment([recovery.identity.id], new Blob(["forged"]));
  await stranger.close();
  await leaveCopy(recovery, new Blob(["Tuesday"]), await leaveCopy(recovery, new Blob(["Monday"])));
  for (let device = 0; device < 2; device++) {
    const histories = [];
    assert.deepEqual(await restore(recovery, (bytes) => histories.push(`${Buffer.from(bytes)}`)), { complete: true });
    assert.deepEqual(histories, ["Tuesday"]);
    await leaveCopy(recovery, new Blob(histories));
  }
});
