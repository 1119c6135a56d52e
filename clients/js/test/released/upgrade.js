/** This library and these commands beside the released ones, at nodes of both versions: `make client-upgrade`. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { promisify } from "node:util";
import * as current from "waystation-client";
import { fileStore } from "waystation-client/node";
import { CLUSTER, newDirectory, startNode } from "../support/node.js";
import { startDead } from "../support/scripted.js";
import { chunkPoster, numbers, startReader, startUser, untilEmpty } from "../support/user.js";

const { BINARY, RELEASED_LIBRARY, WAYSTATION_RELEASED } = process.env;
assert.ok(RELEASED_LIBRARY && WAYSTATION_RELEASED, "run this with: make client-upgrade");
const released = await import(`${RELEASED_LIBRARY}/dist/index.js`);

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

test("in a mixed cluster, a refusal at the new node loses nobody else's mail", async (t) => {
  const old = await startNode(t, CLUSTER, WAYSTATION_RELEASED);
  const [alice, stranger] = [startUser(t, old, { library: released }), startUser(t, old, { library: released })];
  const isBlocked = (sender) => sender === stranger.id && "refuse";
  const bob = startUser(t, await startNode(t, { ...CLUSTER, RELAY_CLUSTER_SEEDS: old.gossip }), { isBlocked });
  for (const text of numbers(3)) for (const sender of [stranger, alice]) await sender.send(bob.id, text);
  assert.deepEqual(await bob.texts(3), numbers(3));
  await untilEmpty(old, bob.identity);
});

test("in a mixed cluster, copies and lifetimes from a new node reach clients of a released one", async (t) => {
  const old = await startNode(t, CLUSTER, WAYSTATION_RELEASED);
  const alice = startUser(t, await startNode(t, { ...CLUSTER, RELAY_CLUSTER_SEEDS: old.gossip }));
  const [bob, carol] = [startUser(t, old), startUser(t, old, { library: released })];
  await alice.sendToMany([bob.id, alice.id], "all");
  await alice.send(carol.id, "…", { lifetimeMs: 600_000, wake: false });
  assert.deepEqual([await bob.texts(1), await carol.texts(1)], [["all"], ["…"]]);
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
