/** This library and these commands beside released ones, at a released node and at a new one: `make client-upgrade`. */

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import * as current from "waystation-client";
import { fileStore } from "waystation-client/node";
import { DAY_MS } from "../../dist/time.js";
import { skipper } from "../support/clock.js";
import { newDirectory, startNode } from "../support/node.js";
import { startDead, startScripted, startWithFeatures } from "../support/scripted.js";
import { until } from "../support/until.js";
import { chunkPoster, numbers, startPair, startReader, startUser, untilEmpty } from "../support/user.js";

const FIRST_FEATURES = ["answers", "raw"];

const { BINARY, RELEASED_LIBRARY, WAYSTATION_RELEASED } = process.env;
assert.ok(RELEASED_LIBRARY && WAYSTATION_RELEASED, "run this with: make client-upgrade");
const released = await import(`${RELEASED_LIBRARY}/dist/index.js`);

// Attachments came with 0.4.0.
const hasAttachments = (version) => !/^(waystation )?0\.[123]\./.test(version);
const libraryHasAttachments = hasAttachments(JSON.parse(readFileSync(`${RELEASED_LIBRARY}/package.json`)).version);
const binaryHasAttachments = hasAttachments(String(execFileSync(WAYSTATION_RELEASED, ["--version"])));

for (const [name, binary] of [["released", WAYSTATION_RELEASED], ["new", BINARY]]) {
  test(`both libraries exchange messages and files at a ${name} node`, async (t) => {
    const node = await startNode(t, {}, binary);
    const options = { onReceipt: assert.fail, allowsReceipt: () => true, store: fileStore(newDirectory()) };
    const users = [startUser(t, node, options), startUser(t, node, { library: released })];
    for (const [from, to] of [users, users.toReversed()]) {
      const contents = [10, 2_000_000, 0, 20].map((bytes) => randomBytes(bytes));
      await Promise.all(contents.map((data) => from.send(to.id, data)));
      assert.deepEqual((await to.received(4)).map(({ data }) => Buffer.from(data)), contents);
      await untilEmpty(node, current.Identity.fromSecret(to.identity.secret));
    }
    assert.deepEqual(users.flatMap(({ errors }) => errors), []);
  });

  test(`both commands exchange messages with each other and with both libraries at a ${name} node`, async (t) => {
    const node = await startNode(t, {}, binary);
    const libraries = [current, released].map((library) => startUser(t, node, { library }));
    const commands = await Promise.all([BINARY, WAYSTATION_RELEASED].map((each) => commandOf(each, node)));
    for (const from of commands) {
      for (const to of [...libraries, ...commands]) await from.run(["send", to.id], from.id);
    }
    for (const from of libraries) for (const to of commands) await from.send(to.id, from.id);
    const senders = [...commands, ...libraries].map(({ id }) => id);
    for (const to of libraries) assert.deepEqual(await to.texts(2), senders.slice(0, 2));
    for (const to of commands) assert.equal(await to.run(["receive"]), senders.join(""));

    const [bot, asker] = commands;
    await asker.run(["send", bot.id], "question");
    await libraries[1].send(bot.id, "question");
    await bot.run(["receive", "--exec", "tr a-z A-Z", "--reply"]);
    assert.deepEqual([await asker.run(["receive"]), (await libraries[1].texts(3))[2]], ["QUESTION", "QUESTION"]);
  });

  if (libraryHasAttachments && (binaryHasAttachments || binary === BINARY)) {
    test(`both libraries exchange attachments at a ${name} node`, async (t) => {
      const node = await startNode(t, {}, binary);
      const users = [current, released].map((library) => startReader(t, node, { library }));
      for (const [from, to] of [users, users.toReversed()]) {
        const file = randomBytes(2_000_000);
        await from.sendAttachment([to.id], new Blob([file]));
        assert.deepEqual(await buffer((await to.received(1))[0].attachment.stream()), file);
      }
      assert.deepEqual(users.flatMap(({ errors }) => errors), []);
    });
  }
}

if (binaryHasAttachments) {
  test("a file whose first chunk has died with its node starts over, though released nodes do not count", async (t) => {
    const [nodes, file] = [await startPair(t, {}, WAYSTATION_RELEASED), randomBytes(600_000)];
    const [alice, bob] = [startUser(t, nodes), startReader(t, nodes[1])];
    const onProgress = ({ sent }) => sent > 0 && nodes[0].signal("SIGKILL");
    await alice.sendAttachment([bob.id], new Blob([file]), { onProgress, onWaiting: skipper(t) });
    assert.deepEqual(await buffer((await bob.received(1))[0].attachment.stream()), file);
  });
}

/** The commands of a binary, with a key of their own. */
async function commandOf(binary, node) {
  const env = { PATH: process.env.PATH, WAYSTATION_URL: node.url, WAYSTATION_KEY_FILE: join(newDirectory(), "key") };
  async function run(line, input = "") {
    const running = promisify(execFile)(binary, line, { env });
    running.child.stdin.end(input);
    return (await running).stdout;
  }
  return { id: (await run(["id"])).trim(), run };
}

// The library of 0.2.1, which had no groups either, deletes every blob of format 2.
if ("fingerprint" in released && !libraryHasAttachments) {
  test("the released library leaves a pointer at the relay for its upgrade, and gets the later messages", async (t) => {
    const [node, store] = [await startNode(t), fileStore(newDirectory())];
    const [alice, old] = [startUser(t, node), startUser(t, node, { library: released, store })];
    const command = await commandOf(WAYSTATION_RELEASED, node);
    await alice.sendToMany([old.id, command.id], "0");
    await alice.sendAttachment([old.id, command.id], new Blob(["file"]));
    await alice.sendToMany([old.id, command.id], "1");
    assert.deepEqual([await old.texts(2), old.errors], [numbers(2), ["later_format"]]);
    const readable = binaryHasAttachments ? ["0", "file", "1"] : ["0", "1"];
    assert.equal(await command.run(["receive", "--count", String(readable.length)]), readable.join(""));
    await old.close();
    const upgraded = startReader(t, node, { identity: current.Identity.fromSecret(old.identity.secret), store });
    assert.equal(String(await buffer((await upgraded.received(1))[0].attachment.stream())), "file");
  });
}

test("in a mixed cluster, attachments use the new node, and wait while a client knows only the old", async (t) => {
  const real = await startNode(t, {}, WAYSTATION_RELEASED);
  const old = binaryHasAttachments ? await startWithFeatures(t, real, FIRST_FEATURES) : real;
  const [both, bob] = [[old, await startNode(t, { RELAY_CLUSTER_SEEDS: real.gossip })], startReader(t, old)];
  await assert.rejects(bob.sendAttachment([bob.id], new Blob([])), { reason: "unsupported" });
  const alice = startUser(t, both);
  await alice.sendAttachment([bob.id], new Blob(["file"]));
  await alice.send(bob.id, "later");
  assert.deepEqual([await bob.texts(1), bob.errors.includes("unsupported")], [["later"], true]);
  const [{ attachment }] = await startReader(t, both, { identity: bob.identity }).received(1);
  assert.equal(String(await buffer(attachment.stream())), "file");
});

test("in a mixed cluster, a refusal at the new node loses nobody else's mail", async (t) => {
  const old = await startNode(t, {}, WAYSTATION_RELEASED);
  const [alice, stranger] = [startUser(t, old, { library: released }), startUser(t, old, { library: released })];
  const isBlocked = (sender) => sender === stranger.id && "refuse";
  const bob = startUser(t, await startNode(t, { RELAY_CLUSTER_SEEDS: old.gossip }), { isBlocked });
  for (const text of numbers(3)) for (const sender of [stranger, alice]) await sender.send(bob.id, text);
  assert.deepEqual(await bob.texts(3), numbers(3));
  await untilEmpty(old, bob.identity);
});

test("with the features of 0.2.1, a group gets copies in order despite refusals, but no lifetime", async (t) => {
  const real = await startNode(t, { RELAY_MAX_STORAGE_PER_USER: 2_000_000 }, WAYSTATION_RELEASED);
  const node = await startWithFeatures(t, real, FIRST_FEATURES);
  const [alice, bob, identity] = [startUser(t, node), startUser(t, node), current.Identity.generate()];
  const sizes = [500_000, 500_001, 1, 2];
  await Promise.all(sizes.map((bytes) => alice.sendToMany([bob.id, identity.id], randomBytes(bytes))));
  for (const member of [bob, startUser(t, node, { identity })]) {
    assert.deepEqual((await member.received(4)).map(({ data }) => data.length), sizes);
  }
  await assert.rejects(alice.send(bob.id, "…", { lifetimeMs: 60_000 }), { reason: "unsupported" });
});

test("in a mixed cluster, copies and lifetimes from a new node reach clients of a released one", async (t) => {
  const old = await startNode(t, {}, WAYSTATION_RELEASED);
  const alice = startUser(t, await startNode(t, { RELAY_CLUSTER_SEEDS: old.gossip }));
  const [bob, carol] = [startUser(t, old), startUser(t, old, { library: released })];
  await alice.sendToMany([bob.id, alice.id], "all");
  await alice.send(carol.id, "…", { lifetimeMs: 600_000, wake: false });
  assert.deepEqual([await bob.texts(1), await carol.texts(1)], [["all"], ["…"]]);
});

test("a node without challenges corrects a clock that is ahead, and gets no proof for a device's future", async (t) => {
  const now = Date.now();
  // Like 0.2.1, it takes the first handshake as the proof if its time is right.
  const node = await startScripted(t, ({ type, payload, reply }) => {
    if (type !== "Handshake") return;
    if (Math.abs(payload.timestamp * 1000 - now) > 60_000) {
      return reply({ type: "Acknowledgment", status: "Failed", reason: "clock_skew", server_time_ms: now });
    }
    reply({ type: "HandshakeAck", features: FIRST_FEATURES, server_time_ms: now });
    reply({ type: "CaughtUp", complete: true });
  });
  const clock = t.mock.method(Date, "now", () => now + DAY_MS);
  await startUser(t, node).caughtUp();
  clock.mock.mockImplementation(() => now - DAY_MS);
  const behind = startUser(t, node);
  await until(() => behind.reconnects.length >= 3);
  assert.deepEqual(new Set(behind.reconnects), new Set(["clock_skew"]));
});

for (const [name, before, after] of [["an upgrade", released, current], ["a rollback", current, released]]) {
  test(`a secret, pending sends, handled messages and a partial file survive ${name}`, async (t) => {
    const [node, directory] = [await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 2 }), newDirectory()];
    const [identity, bob, file] = [current.Identity.generate(), startUser(t, node), randomBytes(200)];
    const start = (library, at) => {
      const store = fileStore(directory);
      return startUser(t, at, { library, identity: library.Identity.fromSecret(identity.secret), store });
    };
    const [{ body }, post] = [current.seal(bob.identity, identity.id, "once"), chunkPoster(node, identity.id, file)];
    const visit = async (library, offset) => {
      const user = start(library, node);
      await node.post(identity.id, body);
      await untilEmpty(node, identity);
      await post(offset, offset + 100);
      await untilEmpty(node, identity);
      return user;
    };
    await (await visit(before, 0)).close();
    const offline = start(before, await startDead(t));
    await Promise.allSettled([...numbers(3).map((text) => offline.send(bob.id, text)), offline.close()]);
    assert.deepEqual((await visit(after, 100)).messages.map(({ data }) => Buffer.from(data)), [file]);
    assert.deepEqual(await bob.texts(3), numbers(3));
  });
}
