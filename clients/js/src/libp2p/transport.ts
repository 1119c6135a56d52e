/** Opens mailbox streams on the connections of a js-libp2p node, which it shares with the application. */

import { invalid } from "../arguments.js";
import type { Reason } from "../errors.js";
import type { Transport } from "../types.js";
import { mailboxOf } from "./ids.js";
import { StreamSocket } from "./stream-socket.js";
import type { Peer, PeerConnection, PeerStream } from "./types.js";

const PROTOCOL = "/waystation/mailbox/1.0.0";
/** After these failures another node may do better. */
const OF_ONE_NODE: Reason[] = [
  "draining", "disconnected", "unresponsive", "node_full", "too_large",
  "unavailable", "keys_unavailable", "admission_unavailable",
];
/** The transport adds no connection to a peer id that has so many. */
const MAX_CONNECTIONS = 3;

/** Returns the option `transport`. `multiaddr` is the function of that name in `@multiformats/multiaddr`. */
export function libp2pTransport<Address>(peer: Peer<Address>, multiaddr: (text: string) => Address): Transport {
  if (typeof peer?.dial !== "function" || typeof multiaddr !== "function") {
    throw invalid("libp2pTransport takes the awaited result of createLibp2p, and the function multiaddr");
  }
  const connections = new Connections(peer);
  return {
    provenId: peer.peerId.type === "Ed25519" ? mailboxOf(peer.peerId) : undefined,
    parse(text) {
      // Without the peer id, libp2p would accept any server, and the token would go to it.
      if (!/\/p2p\/\w+$/.test(text)) throw invalid(`"${text}" must end in /p2p/ and the relay's peer id`);
      try {
        return String(multiaddr(text));
      } catch {
        throw invalid(`"${text}" is not a multiaddr`);
      }
    },
    open(address, token) {
      let connection: PeerConnection | undefined;
      const open = async (signal: AbortSignal): Promise<PeerStream> => {
        connection = await connections.choose(multiaddr(address), signal);
        return connection.newStream(PROTOCOL, { signal });
      };
      return new StreamSocket(open, token, (reason) => {
        if (connection && OF_ONE_NODE.includes(reason)) connections.avoid(connection);
      });
    },
  };
}

/**
 * libp2p answers a dial with any connection that it has to the peer id. Nodes may share an id, though, so leaving one
 * takes a new connection. The old one may still carry the application's circuits.
 */
class Connections<Address> {
  readonly #avoided = new WeakSet<PeerConnection>();
  readonly #added = new WeakSet<PeerConnection>();

  constructor(private readonly peer: Peer<Address>) {}

  avoid(connection: PeerConnection): void {
    this.#avoided.add(connection);
  }

  async choose(address: Address, signal: AbortSignal): Promise<PeerConnection> {
    const usual = await this.peer.dial(address, { signal });
    if (!this.#avoided.has(usual)) return usual;
    const kept = [];
    for (const each of this.peer.getConnections(usual.remotePeer).filter(({ status }) => status === "open")) {
      if (!this.#avoided.has(each)) return each;
      if (this.#added.has(each) && each.streams.length === 0) each.abort(new Error("the connection is unused"));
      else kept.push(each);
    }
    // If the new connection fails too, the old ones get another turn, because their nodes may have recovered.
    for (const each of kept) this.#avoided.delete(each);
    if (kept.length >= MAX_CONNECTIONS) return kept[0]!;
    const added = await this.peer.dial(address, { signal, force: true });
    this.#added.add(added);
    return added;
  }
}
