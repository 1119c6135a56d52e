/** @module waystation-client/libp2p */

export { identityOf, mailboxOf, peerIdOf } from "./ids.js";
export { libp2pTransport } from "./transport.js";
export type * from "./types.js";
