/** Names what a platform lacks, before that causes an error which seems to be about something else. */

import { WaystationError } from "./errors.js";

const GLOBALS = ["TextEncoder", "TextDecoder", "URL", "AbortController", "performance", "atob", "queueMicrotask"];

export function checkPlatform(): void {
  const missing = GLOBALS.filter((name) => !Reflect.get(globalThis, name));
  if (typeof globalThis.crypto?.getRandomValues !== "function") missing.push("crypto.getRandomValues");
  if (!Promise.withResolvers) missing.push("Promise.withResolvers");
  if (missing.length > 0) throw new WaystationError("platform", `load a polyfill for ${missing.join(" and ")}`);
}
