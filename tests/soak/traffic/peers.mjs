// @ts-check
// js-libp2p peers visit a resident, who stays at the steady node. Each result is a line of JSON on standard output.
// usage: node peers.mjs RATE TCP_ADDRESS,TLS_ADDRESS…   (a pair for each node, that of the steady node first)

import { randomBytes } from 'node:crypto'
import { setTimeout as pause } from 'node:timers/promises'
// This folder has no modules of its own.
import { byteStream } from '../../interop/node_modules/@libp2p/utils/dist/src/index.js'
import { multiaddr } from '../../interop/node_modules/@multiformats/multiaddr/dist/src/index.js'
import { reservationAt, startPeer, through } from '../../interop/peer.js'
import { discover, register } from '../../interop/rendezvous.js'
import { inTime, until } from '../../interop/until.js'

/** @typedef {Awaited<ReturnType<typeof startPeer>>} Peer */
/** @typedef {ReturnType<typeof multiaddr>} Address */

const ECHO = '/waystation/soak/echo/1'
const ECHO_BYTES = 2048
const ECHOES = 8
const VISIT_MS = 12_000
const TIMEOUT_MS = 5000
// A registration lives for at least two hours. Only so many peers register, or the table would fill for that long.
const RETURNING_PEERS = 15
const VANISH_EVERY = 5

const rate = Number(process.argv[2])
const [steady, ...others] = process.argv.slice(3).map((pair) => pair.split(',').map((text) => multiaddr(text)))
/** @type {Peer['key'][]} */
const keys = []

const resident = await arrive(steady[1])
for (let number = 0; ; number++) {
  const visited = visit(number).catch((error) => report('circuit', { error: String(error) }))
  await Promise.all([visited, pause(VISIT_MS / rate)])
}

/**
 * A returning peer registers at another node, where the resident finds and dials it. It then dials a new peer at the
 * steady node.
 * @param {number} number
 */
async function visit (number) {
  const transport = (number >> 1) % 2
  const other = others[number % 2][transport]
  const visitors = []
  try {
    const returning = await arrive(other, keys[number % RETURNING_PEERS])
    visitors.push(returning)
    keys[number % RETURNING_PEERS] = returning.key
    await timed('rendezvous', () => meet(returning, other))
      .catch((error) => report('rendezvous', { error: String(error) }))
    await talk(resident, through(steady[1], returning))
    const stranger = await arrive(steady[transport])
    visitors.push(stranger)
    await talk(returning, through(other, stranger))
  } finally {
    const cut = number % VANISH_EVERY === 0 ? visitors.flatMap((peer) => peer.getConnections()) : []
    for (const connection of cut) connection.abort(new Error('the peer vanishes'))
    await Promise.allSettled(visitors.map((peer) => peer.stop()))
  }
}

/**
 * Starts a peer that has a reservation at `relay`, and echoes what it gets.
 * @param {Address} relay
 * @param {Peer['key']} [key]
 */
async function arrive (relay, key) {
  const peer = await startPeer({ listen: [reservationAt(relay)], key })
  await peer.handle(ECHO, async (stream) => {
    for await (const part of stream) stream.send(part)
    await stream.close()
  })
  return peer
}

/**
 * @param {Peer} peer
 * @param {Address} relay
 */
async function meet (peer, relay) {
  const namespace = `soak/${peer.peerId}`
  await register(peer, await peer.dial(relay, { signal: inTime(TIMEOUT_MS) }), namespace)
  const connection = await resident.dial(steady[1], { signal: inTime(TIMEOUT_MS) })
  await until('the peer is discovered', async () => (await discover(connection, namespace)).length > 0, TIMEOUT_MS)
}

/**
 * Opens a circuit, which stays open until one of its peers leaves, and times echoes through it.
 * @param {Peer} source
 * @param {Address} target
 */
async function talk (source, target) {
  const signal = inTime(TIMEOUT_MS)
  const stream = await source.dialProtocol(target, ECHO, { signal, force: true })
  const bytes = byteStream(stream)
  for (let count = 0; count < ECHOES; count++) {
    const sent = randomBytes(ECHO_BYTES)
    await timed('circuit', async () => {
      await bytes.write(sent, { signal })
      const echo = await bytes.read({ bytes: ECHO_BYTES, signal })
      if (!sent.equals(echo.subarray())) throw new Error('the echo differs')
    })
  }
  await stream.close({ signal })
}

/**
 * @param {string} service
 * @param {() => Promise<void>} step
 */
async function timed (service, step) {
  const began = performance.now()
  await step()
  report(service, { seconds: (performance.now() - began) / 1000 })
}

/**
 * @param {string} service
 * @param {{ seconds: number } | { error: string }} result
 */
function report (service, result) {
  process.stdout.write(`${JSON.stringify({ service, ...result })}\n`)
}
