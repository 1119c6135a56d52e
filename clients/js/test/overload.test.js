import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { Turn } from "../dist/admission/turn.js";
import { Channel } from "../dist/attachments/channel.js";
import { Task } from "../dist/attachments/task.js";
import { RefusedSenders } from "../dist/refused-senders.js";
import { Connection } from "../dist/relay/connection.js";
import { encodeRequest } from "../dist/relay/protocol.js";
import { RetryTimes } from "../dist/relay/retry-times.js";
import { Watchdog } from "../dist/relay/watchdog.js";
import { fakeClock } from "./support/clock.js";
import { startDead } from "./support/scripted.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

/** Answers every request and upgrade with 503, and records their times. */
async function startBusy(t, seconds) {
  const times = [];
  const server = createServer((_, response) => {
    times.push(performance.now());
    response.writeHead(503, { "Retry-After": seconds, Connection: "close" }).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return { url: `ws://127.0.0.1:${server.address().port}/mail`, times };
}

/** A connection that refuses its first request for three seconds, and records the times of all. */
function refusingOnce() {
  const [times, success] = [[], { type: "success" }];
  const refusal = { type: "refusal", reason: "rate_limited", retryAfterMs: 3000 };
  const ask = async () => (times.push(Date.now()) === 1 ? refusal : success);
  return { times, ask, ping: async () => success, offer: { hasPush: true } };
}

test("a refused upgrade is repeated after its Retry-After", async (t) => {
  const { url, times } = await startBusy(t, 1);
  startUser(t, { url });
  await until(() => times.length > 1);
  assert.ok(times[1] - times[0] >= 1000);
});

test("a node that has asked for a pause does not keep the client from the others", async (t) => {
  const busy = await startBusy(t, 300);
  const alice = startUser(t, [busy, await startDead(t)]);
  await until(() => alice.reconnects.length > 2);
  assert.equal(busy.times.length, 1);
});

test("a node that has asked for a pause is not asked for TURN credentials", async (t) => {
  const [busy, turn] = [await startBusy(t, 300), new Turn({ current() {} }, 60_000)];
  await assert.rejects(turn.credentials([busy.url]), /503/);
  await assert.rejects(turn.credentials([busy.url]), { reason: "unavailable" });
  assert.equal(busy.times.length, 1);
});

test("a Retry-After is limited, and ignored unless it is a number of seconds", (t) => {
  fakeClock(t);
  for (const [header, waitMs] of [["2", 2000], ["99999", 300_000], ["-1", 0], ["soon", 0], [null, 0]]) {
    const times = new RetryTimes();
    times.note("node", header);
    assert.equal(times.waitMs("node"), waitMs);
  }
});

test("each step of a handshake may be late", (t) => {
  const [clock, socket] = [fakeClock(t), { send() {}, close() {} }];
  const connection = new Connection("node", socket, () => ({}), new Watchdog(15_000), undefined, { ended() {} });
  clock.tick(14_000);
  socket.onopen();
  clock.tick(14_000);
  socket.onmessage({ data: encodeRequest("0", { type: "Challenge", challenge: "00".repeat(32) }) });
  clock.tick(14_000);
  assert.ok(!connection.hasEnded);
  clock.tick(1000);
  assert.ok(connection.hasEnded);
});

test("the chunks behind a refused one wait with it", async (t) => {
  const [clock, connection] = [fakeClock(t), refusingOnce()];
  const channel = new Channel(1, (events) => {
    events.connected(connection, {});
    return { stop() {} };
  });
  const store = () => channel.complete({ payload: {}, data: new Uint8Array(1) }, new Task());
  await Promise.all([store(), store(), clock.runAllAsync()]);
  assert.deepEqual(connection.times.map((time) => time >= 3000), [false, true, true]);
});

test("a refused verdict, and a refused review of verdicts, are repeated after their time", async (t) => {
  const [clock, senders, first, second] = [fakeClock(t), new RefusedSenders(), refusingOnce(), refusingOnce()];
  senders.resume(first);
  for (let seconds = 0; seconds < 5; seconds++, await clock.tickAsync(1000)) senders.follow("sender", true);
  senders.resume(second);
  await Promise.all([senders.review(() => false), clock.runAllAsync()]);
  assert.deepEqual([first.times, second.times], [[0, 3000], [5000, 8000]]);
});
