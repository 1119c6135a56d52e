/** Every transfer of an attachment ends, or says why not. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import WebSocket from "ws";
import { skipper } from "./support/clock.js";
import { startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { until } from "./support/until.js";
import { countBlobs, startPair, startReader, startUser, untilEmpty } from "./support/user.js";

const CHUNK = 262_144;
const FILE = randomBytes(2 * CHUNK + 7);

/** Like a ratchet, this cipher decrypts each message only once. */
function forgetfulCipher() {
  const seen = new Set();
  function decrypt(_, data) {
    assert.ok(!seen.has(String(data)), "the key is erased");
    seen.add(String(data));
    return data;
  }
  return { decrypt };
}

const fullDisk = () => new WritableStream({ write: () => Promise.reject(new Error("the disk is full")) });
const FAILURES = {
  "keeps failing": [3, (attachment) => attachment.stream().pipeTo(fullDisk())],
  "keeps failing by its handle": [3, ({ handle }, client) => client.attachment(handle).stream().pipeTo(fullDisk())],
  "is cancelled": [1, (attachment) => buffer(attachment.stream({ signal: AbortSignal.abort() }))],
  "is cancelled at its sink": [1, (file) => file.stream().pipeTo(fullDisk(), { signal: AbortSignal.abort() })],
};

for (const [name, [attempts, fail]] of Object.entries(FAILURES)) {
  test(`a download that ${name} is reported, lets later messages pass, and comes at the next start`, async (t) => {
    const node = await startNode(t);
    const alice = startUser(t, node);
    const device = { identity: Identity.generate(), store: memoryStore(), cipher: forgetfulCipher() };
    await alice.sendAttachment([device.identity.id], new Blob([FILE]));
    await alice.send(device.identity.id, "later");
    const bob = startUser(t, node, { ...device, onAttachment: ({ attachment }) => fail(attachment, bob) });
    assert.deepEqual([await bob.texts(1), bob.errors], [["later"], Array(attempts).fill("handler_failed")]);
    assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "handler_failed" });
    await bob.close();

    const [{ attachment }] = await startReader(t, node, device).received(1);
    assert.ok(FILE.equals(await buffer(attachment.stream())));
    await until(async () => (await device.store.list(`${bob.id}.decrypted.`)).length === 0);
  });
}

test("a withdrawn file is given up, although the browser replaces the error of its stream", async (t) => {
  const node = await startNode(t);
  const [alice, identity] = [startUser(t, node), Identity.generate()];
  await alice.withdrawAttachment((await alice.sendAttachment([identity.id], new Blob([FILE]))).id);
  const onAttachment = ({ attachment }) => buffer(attachment.stream()).catch(() => assert.fail("Failed to fetch"));
  const bob = startUser(t, node, { identity, onAttachment });
  await untilEmpty(node, identity);
  assert.deepEqual(bob.errors, ["not_found"]);
});

test("later messages pass a download that waits for a node, and it ends when the node is back", async (t) => {
  const [[away, node], identity] = [await startPair(t), Identity.generate()];
  // Only the second connection, which carries the chunks, goes to the node that will be away.
  const urls = [node.url, away.url];
  const Split = class extends WebSocket {
    constructor() {
      super(urls.shift() ?? away.url);
    }
  };
  const alice = startUser(t, node, { WebSocket: Split });
  await alice.caughtUp();
  await alice.sendAttachment([identity.id], new Blob([FILE]));
  await alice.send(identity.id, "later");
  await alice.close();
  away.signal("SIGSTOP");
  let saved;
  const onWaiting = skipper(t);
  const onAttachment = async ({ attachment }) => (saved = await buffer(attachment.stream({ onWaiting })));
  const bob = startUser(t, node, { identity, onAttachment });
  assert.deepEqual(await bob.texts(1), ["later"]);
  await until(async () => (await countBlobs(node, identity)) === 1);
  away.signal("SIGCONT");
  await untilEmpty(node, identity);
  assert.ok(FILE.equals(saved));
});

for (const isStream of [false, true]) {
  test(`if chunks die with their node, ${isStream ? "a stream fails" : "a file starts over"}`, async (t) => {
    const nodes = await startPair(t);
    const [alice, bob] = [startUser(t, nodes), startReader(t, nodes[1])];
    const onProgress = ({ sent }) => sent > 0 && nodes[0].signal("SIGKILL");
    const [blob, options] = [new Blob([FILE]), { onProgress, onWaiting: skipper(t) }];
    const sending = alice.sendAttachment([bob.id], isStream ? blob.stream() : blob, options);
    if (isStream) return assert.rejects(sending, { reason: "unavailable" });
    await sending;
    assert.ok(FILE.equals(await buffer((await bob.received(1))[0].attachment.stream())));
  });
}

test("a chunk crosses a line on which it takes several timeouts, in both directions", async (t) => {
  const proxy = await startProxy(t, await startNode(t));
  proxy.up.bytesPerMs = proxy.down.bytesPerMs = 100;
  // Like a browser's, this class does not show a part of a message arrive.
  const alice = startReader(t, proxy, { WebSocket, answerTimeoutMs: 500 });
  const file = FILE.subarray(0, CHUNK + 7);
  await alice.sendAttachment([alice.id], new Blob([file]));
  assert.ok(file.equals(await buffer((await alice.received(1))[0].attachment.stream())));
});
