// js-libp2p and kubo against clusters of the Waystation that BINARY names: `make interop`.


import { test } from 'node:test'
import * as dial from './checks/dial.js'
import { peerMovesWhenItsNodeDrains } from './checks/drain.js'
import { peersWithOtherKeysAreReached } from './checks/keys.js'
import * as oneId from './checks/one-id.js'
import { peerWithoutPingServiceReserves, peerWithoutPingServiceStays } from './checks/pings.js'
import { identifyAndPing } from './checks/protocols.js'
import { peerWithoutReservationIsNotReached } from './checks/refusals.js'
import { registeredPeerIsFoundAtOtherNode } from './checks/rendezvous.js'
import { peerListensAtOneNode, reservationHasAddressesAndVoucher } from './checks/reserve.js'
import { peersMeetThroughTlsPorts } from './checks/tls-port.js'
import { ADMISSION, floodsubHearsAndIsHeard, PREFIX, replicate, strangerGetsNothing } from './checks/topics.js'
import { startBalanced, startPair } from './cluster.js'
import { fetchKubo, killKubos } from './kubo.js'
import { stopPeers } from './peer.js'
import { withLogs } from './relay.js'

const program = await fetchKubo()
process.once('exit', killKubos)
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1))

// Runs checks in order on one cluster. Each is a function of the cluster, in which it may leave peers for later checks. It
// may return a text about what it has counted.
const onCluster = (name, start, checks) => test(name, { timeout: 400_000 }, async (t) => {
  t.after(() => stopPeers().then(killKubos))
  const cluster = Object.assign(await start(t), { program })
  for (const [what, check] of checks) {
    await t.test(what, async (t) => {
      const counted = await withLogs(cluster.relays, check(cluster))
      if (counted) t.diagnostic(counted)
    })
  }
})

onCluster('two nodes', startPair, [
  ['identify lists the protocols of a relay, and it answers pings', identifyAndPing],
  ['a peer without the ping service reserves', peerWithoutPingServiceReserves],
  ['a reservation has the addresses of both nodes and a valid voucher', reservationHasAddressesAndVoucher],
  ['a peer that listens at node 1 is reached through both', peerListensAtOneNode],
  ['8 MiB each way through node 1', dial.throughItsOwnNode],
  ['8 MiB each way through node 2', dial.throughTheOtherNode],
  ['8 MiB each way through node 2 over WebSocket', dial.overWebSocket],
  ['8 MiB each way through node 2 over TLS', dial.overTls],
  ['8 MiB each way over secure WebSocket, through the TLS ports of both nodes', peersMeetThroughTlsPorts],
  ['peers with RSA and secp256k1 keys reserve, and are reached', peersWithOtherKeysAreReached],
  ['a peer without a reservation is not reached: NO_RESERVATION, promptly', peerWithoutReservationIsNotReached],
  ['a peer that registers at node 1 is discovered at node 2, and reached', registeredPeerIsFoundAtOtherNode],
  ['the peer without the ping service gets its pings back, on its first connection', peerWithoutPingServiceStays],
  ['a peer whose node drains moves to node 2, and is reached', peerMovesWhenItsNodeDrains]
])

onCluster('three nodes with one peer id, behind a load balancer', startBalanced, [
  ['js-libp2p and kubo reserve through a balancer, and dial each other', oneId.bothReserveAndAreDialled],
  ['so do peers with secure WebSocket, at the TLS ports', oneId.browsersShareTheTlsPort],
  ['a node drains, js-libp2p moves, kubo stays, and all are dialled', oneId.bothAreDialledWhileANodeDrains],
  ['the node ends with its last circuit, and all but its kubo are dialled', oneId.bothAreDialledAfterTheDrain]
])

onCluster('topics under a prefix', (t) => startPair(t, PREFIX), [
  ['OrbitDB peers at two nodes find each other, and replicate a new database', replicate],
  ['floodsub peers hear each other and a gossipsub peer, which hears them', floodsubHearsAndIsHeard]
])

onCluster('topics with admission', (t) => startPair(t, { ...PREFIX, ...ADMISSION }), [
  ['admitted OrbitDB peers replicate, and a stranger gets nothing', strangerGetsNothing]
])
