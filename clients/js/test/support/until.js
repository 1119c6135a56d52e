import { setTimeout as pause } from "node:timers/promises";

const PATIENCE_MS = 60_000;

/** Resolves with the first truthy result of `condition`. */
export async function until(condition) {
  const deadline = performance.now() + PATIENCE_MS;
  while (performance.now() < deadline) {
    const result = await condition();
    if (result) return result;
    await pause(10);
  }
  throw new Error(`this never became true: ${condition}`);
}
