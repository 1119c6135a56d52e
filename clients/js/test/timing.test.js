import assert from "node:assert/strict";
import { test } from "node:test";
import { Window } from "../dist/attachments/window.js";
import { ChunkSize } from "../dist/outbox/chunk-size.js";
import { Pacer } from "../dist/outbox/pacer.js";
import { Moves, pauseAfterWaste } from "../dist/relay/room.js";
import { Watchdog } from "../dist/relay/watchdog.js";
import { backoff, DAY_MS } from "../dist/time.js";
import { fakeClock } from "./support/clock.js";

function secondsToExpiry(watchdog) {
  watchdog.answered();
  let seconds = 1;
  while (!watchdog.expiresAfter(1000, true)) seconds++;
  return seconds;
}

test("the answer timeout doubles up to its bound, and a quick answer restores it", () => {
  const watchdog = new Watchdog(15_000);
  assert.deepEqual(Array.from({ length: 7 }, () => secondsToExpiry(watchdog)), [15, 30, 60, 120, 240, 480, 480]);
  watchdog.adapt();
  assert.equal(secondsToExpiry(watchdog), 15);
});

test("a tab that wakes rarely gives a node up only on the third look", () => {
  const watchdog = new Watchdog(15_000);
  assert.deepEqual([DAY_MS, 60_000, 60_000].map((ms) => watchdog.expiresAfter(ms, true)), [false, false, true]);
});

test("a long download excuses a missing answer, and a trickle does not", () => {
  for (const [bytesPerSecond, expected] of [[10_000, false], [400, true]]) {
    const watchdog = new Watchdog(15_000);
    let hasExpired = false;
    for (let second = 0; second < 30; second++) {
      hasExpired ||= watchdog.expiresAfter(1000, true);
      watchdog.received(bytesPerSecond);
    }
    assert.equal(hasExpired, expected);
  }
});

test("the pacer allows a burst of one minute, and then the rate, for blobs and for refusals", () => {
  for (const [event, perMinute] of [["sent", 60], ["refused", 300]]) {
    const pacer = new Pacer(60);
    for (let count = 1; count <= 1000; count++) {
      const now = Math.max(0, pacer.readyAt);
      assert.equal(now, (Math.max(0, count - perMinute) * 60_000) / perMinute);
      pacer[event](now);
    }
  }
});

test("chunks shrink from the second fruitless connection on, as far as the sender's share allows", () => {
  const [size, limits] = [new ChunkSize(), { chunkBytes: 524_288, shareBytes: 25e6, shareBlobs: 500 }];
  const afterBreak = (total) => {
    size.disconnected(524_288);
    return size.limitsFor(total, limits).chunkBytes;
  };
  afterBreak(1e6);
  size.answered(524_288);
  const expected = [524_288, 131_072, 32_768, 32_768, 48_000, 524_288];
  assert.deepEqual([1e6, 1e6, 1e6, 1e6, 12e6, 13e6].map(afterBreak), expected);
});

test("a backoff has jitter, and stays within its bound", () => {
  const pauses = Array.from({ length: 100 }, () => backoff(5000, 15_000));
  assert.ok(pauses.every((ms) => ms >= 7500 && ms <= 15_000));
  assert.ok(new Set(pauses).size > 1);
});

test("a client tries each full node at once, and then moves and repeats chunks ever more rarely", (t) => {
  const [clock, moves, seconds] = [fakeClock(t), new Moves(3), []];
  for (let second = 0; second < 2000; second++, clock.tick(1000)) if (moves.take()) seconds.push(second);
  assert.deepEqual(seconds, [0, 1, 16, 76, 316, 916, 1516]);
  clock.tick(DAY_MS);
  assert.deepEqual([moves.take(), moves.take(), moves.take()], [true, true, false]);
  assert.ok(pauseAfterWaste(7) >= 150_000);
});

test("an attachment keeps its line busy and the queue short, with at most 24 chunks in flight", async (t) => {
  const clock = fakeClock(t);
  for (const [chunkMs, expected] of [[2000, 1], [210, 2], [5, 24]]) {
    const window = new Window(100);
    let [freeAt, inFlight, most, queuedMs, began] = [0, 0, 0, 0, clock.now];
    const exchange = async () => {
      most = Math.max(most, ++inFlight);
      freeAt = Math.max(freeAt, clock.now) + chunkMs;
      queuedMs = Math.max(queuedMs, freeAt - clock.now);
      await new Promise((resolve) => setTimeout(resolve, freeAt + 100 - clock.now));
      inFlight--;
      return { type: "success" };
    };
    await Promise.all([...Array.from({ length: 80 }, () => window.carry(262_144, exchange)), clock.runAllAsync()]);
    assert.equal(most, expected);
    assert.ok(queuedMs <= Math.max(chunkMs, 300), `the queue had ${queuedMs} ms`);
    assert.ok(clock.now - began <= 1000 + 84 * chunkMs, `it took ${clock.now - began} ms`);
  }
});
