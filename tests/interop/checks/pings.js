// js-libp2p pings each connection every ten seconds, also without its ping service, and hangs up if no answer comes.

import assert from 'node:assert/strict'
import { isReachedThrough, reservationAt, startPeer, through } from '../peer.js'
import { ping } from '../ping.js'
import { inTime, until } from '../until.js'

// Other checks run while this peer waits for its first ping.
export async function peerWithoutPingServiceReserves (state) {
  const [one] = state.relays
  const peer = await startPeer({ listen: [reservationAt(one.tcp)], services: {} })
  await until('the peer has a reservation', () => isReachedThrough(peer, one.id))
  state.pingless = { peer, connection: peer.getConnections()[0] }
}

// It holds on to the connection, so that a redial cannot pass for it.
export async function peerWithoutPingServiceStays ({ pingless: { peer, connection }, relays: [, two] }) {
  await until('the connection monitor has pinged', () => connection.rtt !== undefined || connection.status !== 'open')
  assert.equal(connection.status, 'open')
  // These are the pings of the monitor's next minute, each on a new stream.
  for (let count = 0; count < 6; count++) await ping(connection)
  const source = await startPeer({ services: {} })
  await source.dial(through(two.tcp, peer), { signal: inTime() })
  assert.equal(connection.status, 'open')
  await Promise.all([source.stop(), peer.stop()])
}
