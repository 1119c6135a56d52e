import timers from "@sinonjs/fake-timers";

/** Replaces timers and both clocks until the test `t` ends. The wall clock begins at `now`. */
export function fakeClock(t, now = 0) {
  const toFake = ["setTimeout", "clearTimeout", "performance", "Date"];
  const clock = timers.install({ now, toFake, shouldClearNativeTimers: true });
  t.after(() => clock.uninstall());
  return clock;
}

/** Returns an `onWaiting` that lets half a minute pass, once the first `unavailable` has been noted. */
export function skipper(t) {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, "now", () => now() + skippedMs);
  return (reason) => reason === "unavailable" && setImmediate(() => (skippedMs = 30_000));
}
