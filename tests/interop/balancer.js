// A load balancer for TCP. It deals connections out in turn, and tries the next port if one refuses.

import { once } from 'node:events'
import { connect, createServer } from 'node:net'

export class Balancer {
  // The ports of loopback to which new connections go.
  targets = []
  #turn = 0

  static async start () {
    const balancer = new Balancer()
    const server = createServer({ allowHalfOpen: true, noDelay: true }, (client) => balancer.#forward(client))
    await once(server.listen(0, '127.0.0.1').unref(), 'listening')
    balancer.port = server.address().port
    return balancer
  }

  async #forward (client) {
    client.on('error', () => {})
    const first = this.#turn++
    for (const port of this.targets.map((_, offset, all) => all[(first + offset) % all.length])) {
      const node = connect({ port, host: '127.0.0.1', allowHalfOpen: true, noDelay: true })
      if (!await once(node, 'connect').catch(() => false)) continue
      node.on('error', () => client.destroy())
      client.on('close', () => node.end())
      client.pipe(node).pipe(client)
      return
    }
    client.destroy()
  }
}
