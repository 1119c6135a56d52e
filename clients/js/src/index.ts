/** @module waystation-client */

export { connect, type Client } from "./client.js";
export { WaystationError, type Reason } from "./errors.js";
export { fetchWaiting } from "./fetch-waiting.js";
export { fingerprint } from "./fingerprint.js";
export { Identity } from "./identity.js";
export { seal } from "./seal.js";
export { indexedDbStore } from "./stores/indexed-db.js";
export { memoryStore } from "./stores/memory.js";
export type * from "./types.js";
