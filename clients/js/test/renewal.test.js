/** The timing of renewals, on a clock that the tests move. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { UnsecuredJWT } from "jose";
import { Renewal } from "../dist/admission/renewal.js";
import { Tokens } from "../dist/admission/tokens.js";
import { RelayClock } from "../dist/relay/clock.js";
import { DAY_MS } from "../dist/time.js";
import { fakeClock } from "./support/clock.js";
import { inTurn } from "./support/tokens.js";

const MINUTE_MS = 60_000;
const HOUR_MS = 3_600_000;

for (const [lifetimeMs, renewedAt] of [[10_000, 5000], [HOUR_MS, 55 * MINUTE_MS]]) {
  test(`a token that lives for ${lifetimeMs} ms is renewed every ${renewedAt} ms`, async (t) => {
    const { clock, sent } = await startRenewal(t, lasting(lifetimeMs));
    await clock.tickAsync(2 * renewedAt);
    assert.deepEqual(sent, [renewedAt, 2 * renewedAt]);
  });
}

test("a token that outlives the range of timers is renewed when it is due, also after a sleep", async (t) => {
  const { clock, sent, calls } = await startRenewal(t, lasting(90 * DAY_MS));
  await clock.tickAsync(HOUR_MS);
  assert.equal(calls(), 1);
  clock.setSystemTime(90 * DAY_MS - MINUTE_MS);
  await clock.tickAsync(15_000);
  assert.equal(sent.length, 1);
});

test("a wall clock that is set back does not delay the renewal", async (t) => {
  const { clock, sent } = await startRenewal(t, inTurn(lasting(HOUR_MS), lasting(2 * DAY_MS)));
  clock.setSystemTime(-DAY_MS);
  await clock.tickAsync(HOUR_MS);
  assert.deepEqual(sent, [55 * MINUTE_MS]);
});

test("a tab whose timers run once a minute renews in time, although two attempts fail", async (t) => {
  const { clock, sent } = await startRenewal(t, inTurn(lasting(HOUR_MS), fail, fail, lasting(HOUR_MS)));
  for (let minute = 1; minute < 60; minute++) {
    clock.jump(MINUTE_MS);
    await clock.tickAsync(0);
  }
  assert.equal(sent.length, 1);
});

for (const [behaviour, source, reasons] of [
  ["throws", fail, ["token_failed"]],
  ["hangs", () => new Promise(() => {}), ["token_failed"]],
  ["returns an error page", () => "<h1>Bad Gateway</h1>", ["token_malformed"]],
  ["returns the same token", () => expiringAt(HOUR_MS), []],
  ["returns an expired token", lasting(-1000), []],
  ["returns nothing", () => undefined, []],
]) {
  test(`a function that ${behaviour} is asked again with pauses, and the connection keeps its token`, async (t) => {
    const { clock, sent, calls, errors } = await startRenewal(t, inTurn(lasting(HOUR_MS), source));
    await clock.tickAsync(HOUR_MS);
    assert.ok(calls() > 10 && calls() < 50, `there were ${calls()} calls in five minutes`);
    assert.deepEqual([sent, [...errors]], [[], reasons]);
  });
}

test("tokens that expire at once are renewed no more than once a second", async (t) => {
  const { clock, sent } = await startRenewal(t, lasting(10));
  await clock.tickAsync(MINUTE_MS);
  assert.equal(sent.length, 60);
});

test("a token that comes after its connection has ended serves the next one, and no timer is left", async (t) => {
  const late = Promise.withResolvers();
  const { clock, sent, calls, renewal, tokens } = await startRenewal(t, inTurn(lasting(4000), () => late.promise));
  await clock.tickAsync(4000);
  renewal.stop();
  const next = tokens.current();
  late.resolve(expiringAt(HOUR_MS));
  await clock.tickAsync(0);
  assert.deepEqual([(await next).expiresAt, sent, calls(), clock.countTimers()], [HOUR_MS, [], 2, 0]);
});

/** Records the times at which tokens are `sent`, and the reasons of `errors`. */
async function startRenewal(t, source) {
  const clock = fakeClock(t);
  const [sent, errors] = [[], new Set()];
  const relayClock = new RelayClock();
  relayClock.set(Date.now());
  const counted = t.mock.fn(source);
  const tokens = new Tokens(counted, relayClock, 15_000, new AbortController().signal);
  const report = ({ reason }) => errors.add(reason);
  const renewal = new Renewal(tokens, relayClock, () => sent.push(performance.now()), report);
  renewal.start(await tokens.current());
  return { clock, sent, errors, renewal, tokens, calls: () => counted.mock.callCount() };
}

function expiringAt(ms) {
  return new UnsecuredJWT({ exp: ms / 1000 }).encode();
}

function lasting(ms) {
  return () => expiringAt(Date.now() + ms);
}

function fail() {
  throw new Error("the application's server is down");
}
