// Whatever a relay sends, the client keeps only a bounded part of it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import WebSocket from "ws";
import { Intake } from "../dist/relay/intake.js";
import { encodeRequest, parseIncoming } from "../dist/relay/protocol.js";
import { startRefusing, startScripted, WELCOME } from "./support/scripted.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

const MIB = 1024 * 1024;

test("overlong JSON is passed over without being parsed", (t) => {
  const frame = encodeRequest("1", { type: "News", items: Array(200_000).fill([0]) });
  const { mock } = t.mock.method(JSON, "parse");
  assert.deepEqual([parseIncoming(frame), mock.callCount()], [{ type: "other" }, 0]);
});

test("a small blob keeps no large frame in memory, and a chunk has no more than a chunk's size", () => {
  const long = "x".repeat(100_000);
  for (const type of ["EncryptedUpdate", "BlobPart"]) {
    const { data, claimedSender } = parseIncoming(encodeRequest("1", { type, sender_id: long }, Uint8Array.of(1)));
    assert.deepEqual([data.buffer.byteLength, claimedSender], [1, ""]);
    assert.throws(() => parseIncoming(encodeRequest(long, { type })), /too long/);
  }
  assert.equal(parseIncoming(encodeRequest("1", { type: "AttachmentChunk" }, new Uint8Array(2 * MIB))).data, undefined);
});

test("a message that never ends is cut off", async (t) => {
  const server = await startScripted(t, ({ reply, socket }) => {
    reply(WELCOME);
    socket.on("error", () => {});
    for (let count = 0; count < 33; count++) socket.send(new Uint8Array(MIB), { fin: false });
  });
  const alice = startUser(t, server);
  assert.match((await until(() => alice.state.error)).message, /Max payload size/);
});

test("a socket that cannot pause is given up when too much waits, after the events that had room", async () => {
  const handler = Promise.withResolvers();
  const overflow = Promise.withResolvers();
  const intake = new Intake({}, overflow.resolve);
  let handled = 0;
  intake.add(() => handler.promise);
  for (let count = 0; count < 1000; count++) intake.add(() => void handled++, MIB);
  handler.resolve();
  await overflow.promise;
  assert.equal(handled, 127);
});

test("a node that does not read is left before frames for it pile up", async (t) => {
  let unsent = 0;
  class Clogged extends WebSocket {
    get bufferedAmount() {
      return unsent;
    }
  }
  const alice = startUser(t, await startRefusing(t, []), { WebSocket: Clogged });
  await alice.send(alice.id, "hi");
  unsent = 17 * MIB;
  const sending = alice.send(alice.id, "hi");
  assert.match((await until(() => alice.state.error)).message, /does not read/);
  unsent = 0;
  await sending;
});

test("an endless answer to a request for TURN credentials is not read to its end", async (t) => {
  const site = createServer((_, response) => response.write(" ".repeat(MIB)));
  await once(site.on("upgrade", (_, socket) => socket.destroy()).listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close().closeAllConnections());
  const alice = startUser(t, { url: `ws://127.0.0.1:${site.address().port}` });
  await assert.rejects(alice.turnCredentials(), { reason: "refused" });
});
