// People with a js-libp2p peer in a page. They know each other only by peer id, and are online only during a visit.

import { connect } from "../../clients/js/dist/index.js";
import { identityOf, libp2pTransport, mailboxOf, peerIdOf } from "../../clients/js/dist/libp2p/index.js";
import { generateKeyPair, multiaddr, peerIdFromPrivateKey, startWebPeer } from "../interop/web-peer.js";

const TIMEOUT_MS = 60_000;

export async function newPerson() {
  const key = await generateKeyPair("Ed25519");

  /**
   * Sends the texts, and returns the sender and text of each message that has waited. Any reconnect fails the visit.
   *
   * @param {{ address: string, token?: string, sends: [string, string][] }} plan
   */
  async function visit({ address, token, sends }) {
    const peer = await startWebPeer(key);
    /** @type {string[][]} */
    const received = [];
    const { promise: failed, reject } = Promise.withResolvers();
    const timer = setTimeout(() => reject(new Error("the visit takes too long")), TIMEOUT_MS);
    const client = connect({
      urls: address,
      transport: libp2pTransport(peer, multiaddr),
      identity: identityOf(key),
      token,
      onMessage: (message) => received.push([peerIdOf(message.from), message.text()]),
      onError: reject,
    });
    try {
      const sent = sends.map(([to, text]) => client.send(mailboxOf(to), text));
      await Promise.race([failed, Promise.all([client.caughtUp(), ...sent])]);
      return received;
    } finally {
      clearTimeout(timer);
      await client.close();
      await peer.stop();
    }
  }
  return { id: peerIdFromPrivateKey(key).toString(), visit };
}
