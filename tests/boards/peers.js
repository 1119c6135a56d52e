// Two libp2p peers: one has a reservation at the first relay, the other finds and dials it through each.
// usage: node peers.js RELAY_ADDRESS…

// This folder has no modules of its own.
import { multiaddr } from '../interop/node_modules/@multiformats/multiaddr/dist/src/index.js'
import { reservationAt, startPeer, stopPeers, through } from '../interop/peer.js'
import { ping } from '../interop/ping.js'
import { discover, register } from '../interop/rendezvous.js'
import { inTime } from '../interop/until.js'

const NAMESPACE = 'waystation/boards'
// Prometheus must see a counter at two values before it has a rate.
const ROUNDS = 3

const relays = process.argv.slice(2).map((address) => multiaddr(address))
const target = await startPeer({ listen: [reservationAt(relays[0])] })
await register(target, target.getConnections()[0], NAMESPACE)

const source = await startPeer({ services: {} })
const nobody = (await startPeer()).peerId
for (const relay of Array(ROUNDS).fill(relays).flat()) {
  const connection = await source.dial(relay)
  await discover(connection, NAMESPACE)
  await searchDirectory(connection)
  const circuit = await source.dial(through(relay, target), { signal: inTime(), force: true })
  await ping(circuit)
  await circuit.close()
  await source.dial(through(relay, nobody), { signal: inTime() }).then(
    () => { throw new Error('a peer without a reservation was reached') },
    () => {}
  )
}
await stopPeers()

// Sends {"Search": {"query": "a"}} in CBOR, and reads the answer to its end.
async function searchDirectory (connection) {
  const stream = await connection.newStream('/dusk/directory/1.0.0', { signal: inTime() })
  stream.send(Buffer.from('\xa1\x66Search\xa1\x65query\x61a', 'latin1'))
  const closed = stream.close({ signal: inTime() })
  let answer = 0
  for await (const part of stream) answer += part.byteLength
  await closed
  if (answer === 0) throw new Error('the directory did not answer')
}
