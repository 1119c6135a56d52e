/**
 * Cuts work that grows with its input into slices, between which the event loop runs. All clients of a program share
 * the slices, as they share the thread.
 */

const SLICE_MS = 8;

/** In Node, a port is also an event emitter. */
type Port = MessagePort & { once?(event: "message", listener: () => void): void };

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
    const { port1, port2 }: Record<"port1" | "port2", Port> = new MessageChannel();
    const resume = (): void => resolve(port1.close());
    // To make an event for `onmessage`, Node first loads its HTTP client, which takes as long as several slices.
    if (port1.once) port1.once("message", resume);
    else port1.onmessage = resume;
    port1.start();
    port2.postMessage(null);
  });
  beganAt = performance.now();
}
