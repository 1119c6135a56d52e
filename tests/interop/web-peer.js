// A stock js-libp2p peer for a page. The tests of the library import it, since the packages are installed here.

import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { webSockets } from '@libp2p/websockets'
import { createLibp2p } from 'libp2p'

export { generateKeyPair } from '@libp2p/crypto/keys'
export { peerIdFromPrivateKey } from '@libp2p/peer-id'
export { multiaddr } from '@multiformats/multiaddr'

/** @param {import('libp2p').Libp2pOptions['privateKey']} privateKey */
export const startWebPeer = (privateKey) => createLibp2p({
  privateKey,
  transports: [webSockets()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  // By default a page dials neither loopback nor a WebSocket without TLS.
  connectionGater: { denyDialMultiaddr: () => false }
})
