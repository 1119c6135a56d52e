/** Backoff, and waits that end. */

import { WaystationError } from "./errors.js";

export type Timer = ReturnType<typeof setTimeout>;

export const DAY_MS = 86_400_000;
const FIRST_BACKOFF_MS = 250;
const LONGEST_STEP_MS = 10_000;

/** Returns a pause that doubles with each failure. Half of it is random, so that clients do not return together. */
export function backoff(failures: number, longestMs: number): number {
  const ceiling = Math.min(longestMs, FIRST_BACKOFF_MS * 2 ** failures);
  return (ceiling * (1 + Math.random())) / 2;
}

/**
 * Resolves with the result of `work`, or with "timeout". It rejects with the reason of `signal` if that is aborted
 * first. It leaves no timer that would keep a process alive.
 */
export async function within<T>(ms: number, work: Promise<T>, signal?: AbortSignal): Promise<T | "timeout"> {
  const late = Promise.withResolvers<"timeout">();
  const timer = setTimeout(() => late.resolve("timeout"), ms);
  const abort = (): void => late.reject(reasonOf(signal));
  if (signal?.aborted) abort();
  signal?.addEventListener("abort", abort);
  try {
    return await Promise.race([work, late.promise]);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/** Returns the next pause on the way to a time since 1970. It is short, since timers stand still during sleep. */
export function stepTowards(time: number): number {
  return Math.max(0, Math.min(LONGEST_STEP_MS, time - Date.now()));
}

/** Converts the end of a lifetime into the relay's `ttl_secs`. */
export function secondsUntil(time?: number): number | undefined {
  return time && Math.max(1, Math.ceil((time - Date.now()) / 1000));
}

/** The signals of older React Native releases keep no reason. */
export function reasonOf(closed?: AbortSignal): Error {
  return (closed?.reason as Error | undefined) ?? new WaystationError("closed");
}

export async function pause(ms: number, signal: AbortSignal): Promise<void> {
  await within(ms, new Promise(() => {}), signal);
}

/** Like `Promise.withResolvers`, but a rejection that nobody awaits is not an error. */
export function deferred<T>(): PromiseWithResolvers<T> {
  const result = Promise.withResolvers<T>();
  result.promise.catch(() => undefined);
  return result;
}
