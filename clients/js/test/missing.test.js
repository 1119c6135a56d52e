// Without a store, a client cannot know what an earlier one has handled. It still counts what that cannot have had.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity, seal } from "waystation-client";
import { encodeRequest } from "../dist/relay/protocol.js";
import { startScripted, WELCOME } from "./support/scripted.js";
import { startUser } from "./support/user.js";

const CASES = [
  ["the backlog is incomplete", { complete: false, reason: "unavailable" }, +60_000, 1],
  ["the sender began after the client had connected", { complete: true }, -60_000, 1],
  ["an earlier client may have had it", { complete: true }, +60_000, 0],
];

for (const [situation, backlog, connectedAfterMs, missing] of CASES) {
  test(`a sender's first message counts as ${missing} missing if ${situation}`, async (t) => {
    const identity = Identity.generate();
    const sender = Identity.generate();
    const [, ...arriving] = ["open", "close", "lock"].map((text) => seal(sender, identity.id, text));
    const server = await startScripted(t, ({ type, reply, socket }) => {
      if (type === "Ping") reply({ type: "Pong" });
      if (type !== "Handshake") return;
      reply({ ...WELCOME, server_time_ms: Date.now() + connectedAfterMs });
      for (const { id, body } of arriving) socket.send(encodeRequest(id, { type: "EncryptedUpdate" }, body));
      reply({ type: "CaughtUp", ...backlog });
    });
    const messages = await startUser(t, server, { identity }).received(2);
    assert.deepEqual(messages.map((message) => [message.text(), message.missing]), [["close", missing], ["lock", 0]]);
  });
}
