/** An exception of the application's cipher does not say that a message is junk. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import { HIGH_RATE, startNode } from "./support/node.js";
import { until } from "./support/until.js";
import { countBlobs, leave, numbers, startReader, startUser, untilEmpty } from "./support/user.js";

const identities = (count) => numbers(count).map(() => Identity.generate());
const textOf = (data) => Buffer.from(data).toString();

/** Returns a cipher that changes nothing, and throws whenever `fails` says so for a text. */
function failingCipher(fails) {
  const apply = async (_, data) => (fails(textOf(data)) ? assert.fail("no session") : data);
  return { encrypt: apply, decrypt: apply };
}

test("a cipher that throws rejects the send", async (t) => {
  const alice = startUser(t, await startNode(t), { cipher: failingCipher(() => true) });
  await assert.rejects(alice.send(alice.id, "hi"), { reason: "cipher_failed", message: /no session/ });
});

test("a cipher that fails once loses neither a message nor the order", async (t) => {
  const [node, [identity, alice]] = [await startNode(t), identities(2)];
  await leave(node, identity, ...numbers(3).map((text) => [alice, text]));
  let calls = 0;
  const bob = startUser(t, node, { identity, cipher: failingCipher(() => calls++ === 0) });
  assert.deepEqual([await bob.texts(3), bob.errors], [numbers(3), ["cipher_failed"]]);
  await untilEmpty(node, identity);
});

test("a message that does not decrypt stays at the relay, lets later ones pass, and is tried again", async (t) => {
  const [node, [identity, alice, stranger]] = [await startNode(t), identities(3)];
  await leave(node, identity, [alice, "early"], [stranger, "perhaps a member"], [alice, "later"]);
  let isBroken = true;
  const cipher = failingCipher((text) => isBroken && text === "early");
  const bob = startUser(t, node, { identity, cipher, isBlocked: (sender) => sender !== alice.id });
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "cipher_failed" });
  await until(async () => (await countBlobs(node, identity)) === 2);
  isBroken = false;
  await untilEmpty(node, identity);
  assert.deepEqual([await bob.texts(2), bob.errors], [["later", "early"], ["cipher_failed"]]);
});

test("messages that never decrypt keep nothing out of the inbox, and go when their sender is blocked", async (t) => {
  const [node, [identity, alice, pest]] = [await startNode(t, HIGH_RATE), identities(3)];
  await leave(node, identity, ...numbers(12).map(() => [pest, "junk"]), [alice, "genuine"]);
  const cipher = failingCipher((text) => text === "junk");
  const small = startUser(t, node, { identity, cipher, maxInboxBytes: 6000 });
  assert.deepEqual(await small.texts(1), ["genuine"]);
  await small.close();
  assert.equal(await countBlobs(node, identity), 12);

  let isBlocked = false;
  await startUser(t, node, { identity, cipher, isBlocked: () => isBlocked }).caughtUp();
  isBlocked = true;
  await untilEmpty(node, identity);
});

test("with onUnreadable, the application decides", async (t) => {
  const [node, [identity, alice], blobs] = [await startNode(t), identities(2), []];
  await leave(node, identity, [alice, "junk"]);
  const onUnreadable = ({ claimedSender, data }) => blobs.push([claimedSender, textOf(data)]);
  const bob = startUser(t, node, { identity, cipher: failingCipher(() => true), onUnreadable });
  await untilEmpty(node, identity);
  assert.deepEqual([blobs, bob.messages, bob.errors], [[[alice.id, "junk"]], [], []]);
});

test("a file outlasts a cipher that throws for its pointer, and a store that cannot be read", async (t) => {
  const [node, identity, memory] = [await startNode(t), Identity.generate(), memoryStore()];
  await startUser(t, node).sendAttachment([identity.id], new Blob(["contents"]));
  let [reads, calls] = [0, 0];
  const list = async (prefix) => (prefix.includes("decrypted") && !reads++ ? assert.fail("busy") : memory.list(prefix));
  const bob = startReader(t, node, { identity, store: { ...memory, list }, cipher: failingCipher(() => !calls++) });
  const [{ attachment }] = await bob.received(1);
  assert.equal(await new Response(attachment.stream()).text(), "contents");
  assert.deepEqual(bob.errors, ["handler_failed", "cipher_failed"]);
});
