import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { Identity } from "waystation-client";
import { startNode } from "./support/node.js";
import { ADMISSION, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { startReader, startUser } from "./support/user.js";

const summary = (results) => results.map(({ status, error }) => (error ? `${status}: ${error.reason}` : status));

async function blockForGood(node, { id }) {
  const [, address] = await until(() => /admin=(\S+)\s/.exec(node.output()));
  await promisify(execFile)(process.env.BINARY, ["admin", "block", id, "--addr", address]);
}

test("a full quota is named, and holds up only the copies for absent devices", async (t) => {
  const node = await startNode(t, ADMISSION);
  const token = await sign({ waystation_limits: { storage_bytes: 10_000 } });
  const [laptop, phone, lost] = [startUser(t, node, { token }), startUser(t, node, { token }), Identity.generate()];
  await phone.caughtUp();
  await laptop.send(lost.id, new Uint8Array(9000));
  const results = await laptop.sendToMany([lost.id, phone.id], "a change");
  assert.deepEqual(summary(results), ["waiting: subject_quota", "stored"]);
  assert.deepEqual(await phone.texts(1), ["a change"]);
});

test("a key that is blocked for good fails its own copies, of messages and of attachments", async (t) => {
  const node = await startNode(t);
  const [alice, bob, lost] = [startUser(t, node), startReader(t, node), Identity.generate()];
  await blockForGood(node, lost);
  await assert.rejects(alice.send(lost.id, new Uint8Array(3_000_000)), { reason: "recipient_gone" });
  const expected = ["failed: recipient_gone", "stored"];
  assert.deepEqual(summary(await alice.sendToMany([lost.id, bob.id], "hello")), expected);
  const { copies } = await alice.sendAttachment([lost.id, bob.id], new Blob(["a photo"]));
  assert.deepEqual(summary(copies), expected);
  await bob.received(2);
});
