// Waits for the application's server, which may be away for a moment.

import { showError } from "./view";

export const RETRY_MS = 2000;

export function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export async function retry<Result>(attempt: () => Promise<Result>): Promise<Result> {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      showError(error);
      await pause(RETRY_MS);
    }
  }
}
