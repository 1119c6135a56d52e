import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity, seal } from "waystation-client";
import { decodeFrame } from "../dist/frame.js";
import { encodeRequest } from "../dist/relay/protocol.js";
import { fakeClock } from "./support/clock.js";
import { WELCOME } from "./support/scripted.js";
import { startUser } from "./support/user.js";

const HOUR_MS = 3_600_000;

/** Connects a client to a node in memory, so that hours can pass. With `seesPings`, the socket is like that of `ws`. */
async function startIdle(t, { seesPings = false } = {}) {
  const clock = fakeClock(t, Date.now());
  const node = { pings: 0, webSocketPings: 0, isFrozen: false };
  class Socket {
    OPEN = 1;
    readyState = 1;
    #bytes = 0;
    countBytesRead = seesPings ? () => (node.isFrozen ? this.#bytes : ++this.#bytes) : undefined;
    ping = seesPings ? () => node.webSocketPings++ : undefined;

    constructor() {
      node.say = (id, payload, data) => this.onmessage({ data: encodeRequest(id, payload, data).buffer });
      queueMicrotask(() => this.onopen());
    }

    send(frame) {
      const { message_id: id, payload } = decodeFrame(frame).header;
      if (payload.type === "Ping") node.pings++;
      const answers = {
        Handshake: [{ ...WELCOME, limits: { idle_timeout_ms: 300_000 } }, { type: "CaughtUp", complete: true }],
        Ping: [{ type: "Pong" }],
        EncryptedUpdate: [{ type: "Acknowledgment", message_id: id, status: "Stored" }],
      }[payload.type];
      if (!node.isFrozen) queueMicrotask(() => answers?.forEach((answer) => node.say(id, answer)));
    }

    close() {}
  }
  const user = startUser(t, { url: "ws://relay.test" }, { WebSocket: Socket });
  await user.caughtUp();
  node.pings = 0;
  return { clock, node, user };
}

/** Freezes the node, and resolves with the seconds until the client has left it. */
async function secondsToLeave({ clock, node, user }, afterwards) {
  node.isFrozen = true;
  afterwards?.();
  let seconds = 0;
  for (; user.state.status === "connected" && seconds < 1000; seconds++) await clock.tickAsync(1000);
  node.isFrozen = false;
  await user.close();
  return seconds;
}

for (const [platform, seesPings, seconds] of [["a browser", false, 221], ["Node", true, 77]]) {
  test(`an idle client in ${platform} pings rarely, and leaves a frozen node within ${seconds} seconds`, async (t) => {
    const scene = await startIdle(t, { seesPings });
    await scene.clock.tickAsync(10 * 205_000);
    assert.deepEqual([scene.node.pings, scene.node.webSocketPings], seesPings ? [0, 50] : [10, 0]);
    assert.ok((await secondsToLeave(scene)) <= seconds);
  });
}

test("a reading every 70 seconds needs no ping, and a frozen node fails it in 15 seconds", async (t) => {
  const scene = await startIdle(t);
  const { id } = Identity.generate();
  for (let count = 0; count < 10; count++) {
    await Promise.all([scene.user.send(id, "21.5"), scene.clock.tickAsync(70_000)]);
  }
  assert.equal(scene.node.pings, 0);
  assert.ok((await secondsToLeave(scene, () => scene.user.send(id, "21.5").catch(() => {}))) <= 17);
});

const DOUBTS = {
  "a delivery": ({ node, user }) => node.say("1", { type: "EncryptedUpdate" }, seal(user.identity, user.id, "").body),
  "a night's sleep": ({ clock }) => clock.setSystemTime(Date.now() + 8 * HOUR_MS),
  "a change of the network": (_, events) => events.dispatchEvent(new Event("online")),
};

for (const [cause, happen] of Object.entries(DOUBTS)) {
  test(`after ${cause}, a client leaves a frozen node within 26 seconds`, async (t) => {
    const events = new EventTarget();
    globalThis.addEventListener = events.addEventListener.bind(events);
    t.after(() => delete globalThis.addEventListener);
    const scene = await startIdle(t);
    assert.ok((await secondsToLeave(scene, () => happen(scene, events))) <= 26);
  });
}
