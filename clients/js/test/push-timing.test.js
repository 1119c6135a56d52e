/** The retries and bounds of subscribing, with scripted connections and a clock that the tests move. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity, memoryStore, WaystationError } from "waystation-client";
import { Push } from "../dist/push/push.js";
import { Records } from "../dist/stores/records.js";
import { DAY_MS } from "../dist/time.js";
import { fakeClock } from "./support/clock.js";

const SUBSCRIPTION = { endpoint: "https://push.invalid/1", keys: { p256dh: "key", auth: "secret" } };
const STORED = { type: "success" };
const LIMITED = { type: "refusal", reason: "rate_limited", retryAfterMs: 20_000 };
const identity = Identity.generate();

test("a subscription is repeated daily, and each refusal is retried when the relay allows it", async (t) => {
  const clock = fakeClock(t);
  const { push, connect } = startPush();
  const askedAt = connect([LIMITED, STORED, LIMITED]);
  await Promise.all([push.subscribe(SUBSCRIPTION), clock.tickAsync(2 * DAY_MS)]);
  assert.deepEqual(askedAt, [0, 20_000, DAY_MS, DAY_MS + 20_000]);
});

test("a call ends within 45 seconds, with the relay's refusal or the obstacle to a connection", async (t) => {
  const clock = fakeClock(t);
  const { push, connect } = startPush();
  const cause = new WaystationError("token_failed");
  push.pause(cause);
  await Promise.all([assert.rejects(push.key(), { reason: "timeout", cause }), clock.tickAsync(45_000)]);
  connect([LIMITED, LIMITED, LIMITED]);
  await Promise.all([assert.rejects(push.unsubscribe(), { reason: "rate_limited" }), clock.tickAsync(45_000)]);
});

test("a browser that never answers fails the call after a minute", async (t) => {
  const clock = fakeClock(t);
  const { push, connect } = startPush();
  connect();
  const call = push.subscribe({ pushManager: { getSubscription: () => new Promise(() => {}) } });
  await Promise.all([assert.rejects(call, { reason: "push_failed" }), clock.tickAsync(60_000)]);
});

test("a call waits for the next connection if the node has no key yet", async (t) => {
  const clock = fakeClock(t);
  const { push, connect } = startPush();
  const early = connect([], { hasPush: true });
  const call = push.subscribe(SUBSCRIPTION);
  await clock.tickAsync(1000);
  const later = connect();
  await Promise.all([call, clock.tickAsync(0)]);
  assert.deepEqual([early, later[0]], [[], 1000]);
});

test("a tab does not bring back a subscription that another tab has removed", async (t) => {
  const clock = fakeClock(t);
  const store = { ...memoryStore(), lock: (_, task) => task() };
  const tabs = [startPush(store), startPush(store)];
  const [askedAt] = tabs.map((tab) => tab.connect());
  await tabs[0].push.subscribe(SUBSCRIPTION);
  await tabs[1].push.unsubscribe();
  await clock.tickAsync(2 * DAY_MS);
  assert.deepEqual(askedAt, [0]);
});

function startPush(store) {
  const push = new Push(new Records(store, identity, assert.fail), new AbortController().signal, assert.fail);

  /** The connection gives these answers, and `Stored` after them. Returns the times of its requests. */
  function connect(answers = [], offer = { hasPush: true, pushKey: "key" }) {
    const askedAt = [];
    const ask = async () => {
      askedAt.push(Date.now());
      return answers.shift() ?? STORED;
    };
    push.resume({ offer, ask, end: (error) => push.pause(error) });
    return askedAt;
  }
  return { push, connect };
}
