// A cluster of Waystation nodes, on free ports of loopback.

import { randomBytes } from 'node:crypto'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freePort } from '../../clients/js/test/support/ports.js'
import { Balancer } from './balancer.js'
import { trustedCertificate } from './certificate.js'
import { Relay } from './relay.js'
import { until } from './until.js'

const LISTEN = '/ip4/127.0.0.1/tcp/0,/ip4/127.0.0.1/tcp/0/ws'

export class Cluster {
  // Starts two nodes, each with its own peer id and addresses, and both with `settings`.
  static start (binary, settings = {}) {
    return Cluster.#start(binary, [settings, settings])
  }

  // Starts three nodes with one peer id, which announce only the addresses of load balancers: one in front of their libp2p
  // ports, and one in front of their TLS ports.
  static async startBalanced (binary) {
    const [plain, secure] = [await Balancer.start(), await Balancer.start()]
    // A node that announces the address of a balancer does not print its own.
    const ports = await Promise.all(Array.from({ length: 6 }, freePort))
    const key = randomBytes(32).toString('hex')
    const cluster = await Cluster.#start(binary, [0, 1, 2].map((index) => ({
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

  // Starts a node for each entry of `settings`, which replace the common ones.
  static async #start (binary, settings) {
    const cluster = new Cluster()
    cluster.folder = await mkdtemp(join(tmpdir(), 'waystation-interop-'))
    const secret = randomBytes(32).toString('base64')
    const certificate = await trustedCertificate(cluster.folder)
    const seed = `127.0.0.1:${await freePort()}`
    cluster.relays = settings.map((_, index) => index + 1).map((number) => new Relay(`node-${number}`, binary, {
      RELAY_NODE_ID: `node-${number}`,
      RELAY_DATA_DIR: join(cluster.folder, `${number}`),
      RELAY_CLUSTER_SECRET: secret,
      RELAY_CLUSTER_SEEDS: seed,
      RELAY_GOSSIP_ADDR: number === 1 ? seed : '127.0.0.1:0',
      RELAY_GRPC_ADDR: '127.0.0.1:0',
      RELAY_ADMIN_ADDR: '127.0.0.1:0',
      RELAY_LISTEN_ADDR: '127.0.0.1:0',
      RELAY_TLS_LISTEN_ADDR: '127.0.0.1:0',
      ...certificate,
      RELAY_P2P_LISTEN: LISTEN,
      RELAY_DRAIN_TIMEOUT_SECS: '10',
      RELAY_LOG_LEVEL: 'info,waystation::p2p=debug',
      ...settings[number - 1]
    }))
    return cluster
  }

  // Waits until all nodes serve and are linked to each other.
  async ready () {
    for (const relay of this.relays) await relay.ready()
    for (const relay of this.relays) {
      await until(`${relay.name} is linked to the others`, async () =>
        await relay.metric('waystation_links_up') === this.relays.length - 1)
    }
  }

  // The logs of all nodes.
  logs () {
    return (this.relays ?? []).flatMap(({ name, lines }) => [`--- ${name}`, ...lines]).join('\n')
  }

  // Kills the nodes that still run, without waiting for them. May be called at any time.
  kill () {
    for (const relay of this.relays ?? []) relay.kill()
  }

  // Kills the nodes, waits for them, and deletes their data.
  async end () {
    this.kill()
    await Promise.all((this.relays ?? []).map((relay) => relay.ended))
    if (this.folder) await rm(this.folder, { recursive: true, force: true })
  }
}
