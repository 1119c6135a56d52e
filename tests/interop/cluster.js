// A cluster of Waystation nodes, on free ports of loopback.

import { randomBytes } from 'node:crypto'
import { WebSocket } from 'ws'
import { makeCertificate } from '../../clients/js/test/support/certificate.js'
import { newDirectory } from '../../clients/js/test/support/node.js'
import { freePort } from '../../clients/js/test/support/ports.js'
import { Balancer } from './balancer.js'
import { Relay, withLogs } from './relay.js'
import { until } from './until.js'

const tls = makeCertificate(newDirectory(), 'localhost', { host: 'DNS:localhost' })

// js-libp2p dials with the global WebSocket, and passes it no options.
globalThis.WebSocket = class extends WebSocket {
  constructor (url) { super(url, { ca: tls.cert }) }
}

// Starts two nodes, each with its own peer id and addresses, and both with `settings`.
export const startPair = (t, settings = {}) => start(t, [settings, settings])

// Starts three nodes with one peer id, which announce only the addresses of load balancers: one in front of their libp2p
// ports, and one in front of their TLS ports.
export async function startBalanced (t) {
  const [plain, secure] = [await Balancer.start(), await Balancer.start()]
  // A node that announces the address of a balancer does not print its own.
  const ports = await Promise.all(Array.from({ length: 6 }, freePort))
  const key = randomBytes(32).toString('hex')
  const cluster = await start(t, [0, 1, 2].map((index) => ({
    RELAY_P2P_KEY: key,
    RELAY_P2P_LISTEN: `/ip4/127.0.0.1/tcp/${ports[index]}`,
    RELAY_P2P_EXTERNAL_ADDRS: `/ip4/127.0.0.1/tcp/${plain.port}`,
    RELAY_TLS_LISTEN_ADDR: `127.0.0.1:${ports[3 + index]}`,
    RELAY_TLS_PUBLIC_ADDR: `localhost:${secure.port}`,
    RELAY_DRAIN_TIMEOUT_SECS: '300'
  })))
  cluster.balanceBetween = (relays) => {
    plain.targets = relays.map((relay) => ports[cluster.relays.indexOf(relay)])
    secure.targets = relays.map((relay) => ports[3 + cluster.relays.indexOf(relay)])
  }
  cluster.balanceBetween(cluster.relays)
  return cluster
}

// Starts a node for each entry of `settings`, which replace the common ones, and waits until all are linked.
async function start (t, settings) {
  const secret = randomBytes(32).toString('base64')
  const seed = `127.0.0.1:${await freePort()}`
  const relays = await Promise.all(settings.map((own, index) => Relay.start(t, `node-${index + 1}`, {
    RELAY_CLUSTER_SECRET: secret,
    RELAY_CLUSTER_SEEDS: seed,
    RELAY_GOSSIP_ADDR: index === 0 ? seed : '127.0.0.1:0',
    RELAY_P2P_LISTEN: '/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/tcp/0/ws',
    RELAY_DRAIN_TIMEOUT_SECS: '10',
    RELAY_LOG_LEVEL: 'info,waystation::p2p=debug',
    ...tls.settings,
    ...own
  })))
  await withLogs(relays, Promise.all(relays.map((relay) => until(`${relay.name} is linked to the others`, async () =>
    await relay.metric('waystation_links_up') === relays.length - 1))))
  return { relays, folder: newDirectory() }
}
