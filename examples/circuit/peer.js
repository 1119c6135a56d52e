// A stock js-libp2p peer that listens on no port, and is reached through a circuit of the relay.
//
// usage: peer.js RELAY[,RELAY]   keep a reservation at one of these nodes, print the peer id, and answer greetings
//        peer.js RELAY ID TEXT   greet the peer with this id, whose reservation may be at any node

import { setTimeout as pause } from 'node:timers/promises'
import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { circuitRelayTransport } from '@libp2p/circuit-relay-v2'
import { identify } from '@libp2p/identify'
import { tcp } from '@libp2p/tcp'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'

const PROTOCOL = '/example/greeting/1.0.0'

const [relay, target, text] = process.argv.slice(2)
if (!relay || (target && !text)) throw new Error('usage: peer.js RELAY[,RELAY] | RELAY ID TEXT')

const peer = await createLibp2p({
  // The peer reserves at any relay that it is connected to. With a relay's address here, it would do so only once.
  addresses: { listen: target ? [] : ['/p2p-circuit'] },
  transports: [tcp(), circuitRelayTransport()],
  // The two peers encrypt the circuit between themselves.
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  services: { identify: identify() }
})

if (target) {
  const stream = await peer.dialProtocol(multiaddr(`${relay}/p2p-circuit/p2p/${target}`), PROTOCOL)
  stream.send(Buffer.from(text))
  for await (const answer of stream) console.log(Buffer.from(answer.subarray()).toString())
  await peer.stop()
} else {
  await peer.handle(PROTOCOL, async (stream, connection) => {
    const { value: greeting } = await stream[Symbol.asyncIterator]().next()
    if (greeting) stream.send(Buffer.from(`${Buffer.from(greeting.subarray())} to you too, ${connection.remotePeer}`))
    await stream.close()
  })
  peer.addEventListener('peer:disconnect', ({ detail: id }) => {
    if (relay.includes(id.toString())) console.warn(`Lost the relay ${id}`)
  })
  // js-libp2p gives up on a relay that is down, so dial it again. While it is connected, this does nothing.
  const connect = () => Promise.allSettled(relay.split(',').map((address) => peer.dial(multiaddr(address))))
  setInterval(connect, 2000)
  await connect()
  while (peer.getMultiaddrs().length === 0) await pause(100)
  console.log(peer.peerId.toString())
}
