// The checks, in order. Each is a function of the cluster, whose `target` is the peer that later checks dial. It may
// return a text about what it has counted.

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

export const checks = [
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
]

// The checks of three nodes with one peer id, behind a load balancer.
export const balancedChecks = [
  ['one id: js-libp2p and kubo reserve through a balancer, and dial each other', oneId.bothReserveAndAreDialled],
  ['one id: so do peers with secure WebSocket, at the TLS ports', oneId.browsersShareTheTlsPort],
  ['one id: a node drains, js-libp2p moves, kubo stays, and all are dialled', oneId.bothAreDialledWhileANodeDrains],
  ['one id: the node ends with its last circuit, and all but its kubo are dialled', oneId.bothAreDialledAfterTheDrain]
]
