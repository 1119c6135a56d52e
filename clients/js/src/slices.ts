/**
 * Cuts work that grows with its input into slices, between which the event loop runs. All clients of a program share
 * the slices, as they share the thread.
 */

const SLICE_MS = 8;

let beganAt = 0;
let last = Promise.resolve();

/** Whether a short step may run at once, without the cost of waiting for `timeSlice`. */
export function hasTime(): boolean {
  // An application's tests may set the clock back.
  return Math.abs(performance.now() - beganAt) < SLICE_MS;
}

/** Resolves when there is time for one more short step. Callers get their turns in the order of their calls. */
export function timeSlice(): Promise<void> {
  return (last = last.then(() => (hasTime() ? undefined : nextSlice())));
}

/** A hidden tab runs its timers only once a second or a minute, but gets messages at once. */
async function nextSlice(): Promise<void> {
  await new Promise((resolve) => {
    if (!globalThis.MessageChannel) return void setTimeout(resolve);
    const { port1, port2 } = new MessageChannel();
    port1.onmessage = () => resolve(port1.close());
    port2.postMessage(null);
  });
  beganAt = performance.now();
}
