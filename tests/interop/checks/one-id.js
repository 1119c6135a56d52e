// Three nodes have one peer id, and peers know only the address of a load balancer in front of them.

import assert from 'node:assert/strict'
import { Kubo } from '../kubo.js'
import { isReachedThrough, startPeer, through } from '../peer.js'
import { ping } from '../ping.js'
import { answerTransfers, transfer } from '../transfer.js'
import { inTime, until, within } from '../until.js'

// Time-out for peers to find a relay by themselves.
const MOVE_MS = 60_000

const reservations = (relays) => Promise.all(relays.map((relay) => relay.metric('waystation_p2p_reservations')))
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0)

// Starts a js-libp2p peer that takes a reservation at `address`, and another by itself when it loses that.
async function listener (address) {
  const peer = await startPeer({ listen: ['/p2p-circuit'] })
  await peer.dial(address, { signal: inTime() })
  await until('the peer has a reservation', () => isReachedThrough(peer, address.getComponents().at(-1).value))
  return peer
}

// Has `count` new js-libp2p peers, which the balancer deals out to the nodes, dial each of the targets.
async function reachFromJs (address, targets, count) {
  for (let started = 0; started < count; started++) {
    const source = await startPeer({ services: {} })
    for (const target of targets) {
      const connection = await source.dial(through(address, target), { signal: inTime() })
      await ping(connection)
      await connection.close()
    }
    await source.stop()
  }
  return count * targets.length
}

async function reachFromBoth ({ relays: [{ tcp }], caller }, targets) {
  const fromJs = await reachFromJs(tcp, targets, 3)
  for (const target of targets) await caller.reach(through(tcp, target))
  return `${fromJs} circuits from js-libp2p and ${targets.length} from kubo`
}

export async function bothReserveAndAreDialled (state) {
  const { relays, program, folder } = state
  const [{ tcp }] = relays
  assert.deepEqual(relays.map((relay) => relay.tcp.toString()), Array(3).fill(tcp.toString()))
  state.targets = [await Kubo.start(program, folder, tcp)]
  await until('kubo has a reservation', async () => sum(await reservations(relays)) === 1, MOVE_MS)
  // The node of kubo drains later, and so do two peers of js-libp2p with it.
  const leaving = (await reservations(relays)).indexOf(1)
  state.leaving = relays[leaving]
  for (let started = 0; started < 6; started++) {
    const before = await reservations(relays)
    const peer = await listener(tcp)
    state.targets.push(peer)
    if ((await reservations(relays))[leaving] > before[leaving]) state.busy = peer
  }
  assert.deepEqual((await reservations(relays)).sort(), [2, 2, 3])
  state.caller = await Kubo.start(program, folder)
  return reachFromBoth(state, state.targets)
}

export async function browsersShareTheTlsPort ({ relays: [{ secureWebsocket }] }) {
  const targets = [await listener(secureWebsocket), await listener(secureWebsocket), await listener(secureWebsocket)]
  const circuits = await reachFromJs(secureWebsocket, targets, 3)
  for (const target of targets) await target.stop()
  return `${circuits} circuits`
}

export async function bothAreDialledWhileANodeDrains (state) {
  const { relays, leaving, busy, targets, program, folder } = state
  const [{ tcp }] = relays
  const staying = relays.filter((relay) => relay !== leaving)
  // This circuit keeps the node from ending.
  await answerTransfers(busy)
  state.held = await (await startPeer()).dial(through(tcp, busy), { signal: inTime() })
  leaving.drain()
  await until('the node is not ready', async () => !(await fetch(`${leaving.http}/ready`)).ok)

  // The balancer has not noticed that yet, and sends it every third peer.
  const granted = () => leaving.metric('waystation_p2p_reservations_granted_total')
  const before = await granted()
  for (let started = 0; started < relays.length; started++) targets.push(await listener(tcp))
  await until('the draining node has granted a reservation', async () => await granted() > before, MOVE_MS)

  state.balanceBetween(staying)
  targets.push(await Kubo.start(program, folder, tcp))
  await until('only the peer with a circuit and the first kubo stay, and all others reserve elsewhere', async () =>
    sum(await reservations(staying)) === targets.length - 2 && sum(await reservations([leaving])) === 2, MOVE_MS)
  const circuits = await reachFromBoth(state, targets)
  await transfer(state.held)
  return circuits
}

export async function bothAreDialledAfterTheDrain (state) {
  const { relays, leaving, targets } = state
  await state.held.close()
  assert.equal(await within('the node ends', leaving.ended), 0)
  const staying = relays.filter((relay) => relay !== leaving)
  // The kubo of that node takes no other reservation at this peer id within an hour of its first.
  targets.shift()
  await until('all other peers have a reservation', async () => sum(await reservations(staying)) === targets.length, MOVE_MS)
  return reachFromBoth(state, targets)
}
