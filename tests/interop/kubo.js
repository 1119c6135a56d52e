// kubo, the IPFS node, as a stock peer of go-libp2p. It knows its relay, and contacts nothing else.

import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { inTime, until } from './until.js'

const VERSION = '0.40.1'
const CONDA = join(import.meta.dirname, '../../scripts/tools/conda.sh')

// These switch off bootstrap peers, mDNS, port mapping, AutoTLS, the download of settings, and announcements.
const PROFILES = 'test,autoconf-off,announce-off'

const run = promisify(execFile)
const started = []

// Fetches kubo, once for this machine, and returns the path of its program.
export const fetchKubo = async () => join((await run(CONDA, ['kubo', VERSION])).stdout.trim(), 'ipfs')

export function killKubos () {
  for (const daemon of started.splice(0)) daemon.kill('SIGKILL')
}

export class Kubo {
  // Starts a peer that listens on no port, with its files below `folder`. It takes a reservation at `relay`, if given.
  static async start (program, folder, relay) {
    const home = await mkdtemp(join(folder, 'kubo-'))
    const env = { HOME: home, IPFS_PATH: home, IPFS_TELEMETRY: 'off' }
    await run(program, ['init', '--empty-repo', '--profile', PROFILES], { env })
    const config = JSON.parse(await readFile(join(home, 'config'), 'utf8'))
    Object.assign(config.Addresses, { Swarm: [], Gateway: [] })
    config.Routing.Type = 'none'
    config.Swarm.RelayClient = { Enabled: Boolean(relay), StaticRelays: relay ? [relay.toString()] : [] }
    config.Swarm.EnableHolePunching = false
    // AutoNAT does not dial loopback, so it would never tell kubo that it needs a relay.
    config.Internal.Libp2pForceReachability = 'private'
    await writeFile(join(home, 'config'), JSON.stringify(config))
    started.push(spawn(program, ['daemon'], { env, stdio: ['ignore', 'ignore', 'inherit'] }))
    await once(started.at(-1), 'spawn')

    const kubo = new Kubo()
    kubo.peerId = config.Identity.PeerID
    await until('kubo serves its API', async () => {
      kubo.port = (await readFile(join(home, 'api'), 'utf8')).split('/').at(-1)
      return kubo.#call('id')
    }, 60_000)
    return kubo
  }

  // Opens a circuit to the peer at the end of `address`, pings it, and closes the circuit.
  async reach (address) {
    const target = address.getComponents().at(-1).value
    await this.#call('swarm/connect', { arg: address })
    const lines = (await this.#call('ping', { arg: address, count: 1 })).trim().split('\n').map((line) => JSON.parse(line))
    if (!lines.some(({ Success, Time }) => Success && Time > 0)) throw new Error(`kubo's ping: ${JSON.stringify(lines)}`)
    await this.#call('swarm/disconnect', { arg: `/p2p/${target}` })
  }

  async #call (command, options) {
    const url = `http://127.0.0.1:${this.port}/api/v0/${command}?${new URLSearchParams(options)}`
    const response = await fetch(url, { method: 'POST', signal: inTime() })
    if (!response.ok) throw new Error(`kubo's ${command}: ${await response.text()}`)
    return response.text()
  }
}
