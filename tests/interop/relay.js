// A Waystation node, as libp2p peers see it.

import { multiaddr } from '@multiformats/multiaddr'
import { startNode } from '../../clients/js/test/support/node.js'
import { until, within } from './until.js'

export class Relay {
  // Starts a node with the default services and store, and waits until it accepts clients. It ends with the test `t`.
  static async start (t, name, settings) {
    const defaults = { RELAY_SERVICES: undefined, RELAY_STORAGE_BACKEND: undefined }
    const own = { ...defaults, RELAY_NODE_ID: name, RELAY_PUBLIC_METRICS: 'true' }
    const node = await within(`${name} serves`, startNode(t, { ...own, ...settings }))
    const http = `http://127.0.0.1:${node.port}`
    await withLogs([{ name, ...node }], until(`${name} is ready`, async () =>
      node.output().includes('Press Ctrl+C') && (await fetch(`${http}/ready`)).ok))
    const addresses = node.output().match(/(?<=^relay address: )\S+/gm).map((address) => multiaddr(address))
    return Object.assign(new Relay(), node, { name, http, addresses })
  }

  // Reads a metric without labels.
  async metric (name) {
    const text = await (await fetch(`${this.http}/metrics`)).text()
    const [, value] = text.match(new RegExp(`^${name} (\\S+)$`, 'm')) ?? []
    return Number(value)
  }

  // The addresses for peers over plain TCP, over WebSocket, and over secure WebSocket at the TLS port.
  get tcp () { return this.addresses.find((address) => !has(address, 'ws')) }
  get websocket () { return this.addresses.find((address) => has(address, 'ws') && !has(address, 'tls')) }
  get secureWebsocket () { return this.addresses.find((address) => has(address, 'tls')) }

  // Its peer id, as text.
  get id () { return this.tcp.getComponents().at(-1).value }

  // Asks the node to drain.
  drain () { this.signal('SIGTERM') }
}

// Waits for `promise`, and prints the last lines of the nodes if it fails.
export const withLogs = (relays, promise) => promise.catch((error) => {
  for (const { name, output } of relays) console.error([`--- ${name}`, ...output().split('\n').slice(-200)].join('\n'))
  throw error
})

const has = (address, protocol) => address.getComponents().some(({ name }) => name === protocol)
