import type { Store } from "../types.js";

/** Returns a store that outlives a client but not the process, which suits tests. */
export function memoryStore(): Store {
  const entries = new Map<string, Uint8Array>();
  return {
    isVolatile: true,
    list: (prefix) => Promise.resolve([...entries].filter(([key]) => key.startsWith(prefix))),
    put(key, value) {
      entries.set(key, value);
      return Promise.resolve();
    },
    delete(key) {
      entries.delete(key);
      return Promise.resolve();
    },
  };
}
