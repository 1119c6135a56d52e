// A stock js-libp2p peer, as an application would make it.

import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { circuitRelayTransport } from '@libp2p/circuit-relay-v2'
import { generateKeyPair } from '@libp2p/crypto/keys'
import { identify } from '@libp2p/identify'
import { ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { tls } from '@libp2p/tls'
import { webSockets } from '@libp2p/websockets'
import { createLibp2p } from 'libp2p'

// The running peers, which are stopped at the end.
const started = new Set()

// Starts a peer that listens at `listen`, and offers `security` in this order. `userAgent` is its name in identify. The peer
// has its private key as `key`, which is a new one unless it is given. `services` replace the ping service.
export async function startPeer (options = {}) {
  const { listen = [], security = [noise(), tls()], userAgent, keyType = 'Ed25519' } = options
  const { services = { ping: ping() }, peerDiscovery = [] } = options
  const key = options.key ?? await generateKeyPair(keyType)
  const peer = await createLibp2p({
    privateKey: key,
    nodeInfo: { userAgent },
    addresses: { listen: listen.map(String) },
    transports: [tcp(), webSockets(), circuitRelayTransport()],
    connectionEncrypters: security,
    streamMuxers: [yamux()],
    // By default a peer refuses more than five connections a second from one address, and here all come from one.
    connectionManager: { inboundConnectionThreshold: Infinity },
    peerDiscovery,
    services: { identify: identify(), ...services }
  })
  started.add(peer)
  peer.addEventListener('stop', () => started.delete(peer))
  return Object.assign(peer, { key })
}

// A peer that listens at this address makes a reservation at `relay`.
export const reservationAt = (relay) => relay.encapsulate('/p2p-circuit')

// The address of `peer` through `relay`.
export const through = (relay, peer) => relay.encapsulate(`/p2p-circuit/p2p/${peer.peerId ?? peer}`)

// Whether `peer` announces an address through the relay with this id.
export const isReachedThrough = (peer, relayId) =>
  peer.getMultiaddrs().some((address) => address.toString().includes(`/p2p/${relayId}/p2p-circuit`))

export async function stopPeers () {
  await Promise.allSettled([...started].map((peer) => peer.stop()))
}
