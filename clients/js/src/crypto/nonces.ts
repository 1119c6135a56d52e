/**
 * Random bytes that are no secret, but must never repeat. A call of the platform's generator costs far more than its
 * bytes, so one call serves a burst of messages or recipients.
 */

import { randomBytes } from "@noble/ciphers/utils.js";

const POOL_BYTES = 1536;

let pool: Uint8Array | undefined;
let used = 0;

export function nonce(bytes: number): Uint8Array {
  if (!pool || used + bytes > pool.length) {
    [pool, used] = [randomBytes(POOL_BYTES), 0];
    // Nothing is kept for later, since each copy of a suspended process would go on with the same bytes.
    void Promise.resolve().then(() => (pool = undefined));
  }
  return pool.subarray(used, (used += bytes));
}
