// Topics under a prefix, with OrbitDB and floodsub. These checks have clusters of their own.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { bitswap } from '@helia/block-brokers'
import { Helia } from '@helia/utils'
import { floodsub } from '@libp2p/floodsub'
import { gossipsub } from '@libp2p/gossipsub'
import { pubsubPeerDiscovery } from '@libp2p/pubsub-peer-discovery'
import { createOrbitDB, IPFSAccessController } from '@orbitdb/core'
import { MemoryBlockstore } from 'blockstore-core'
import { MemoryDatastore } from 'datastore-core'
import { startPeer } from '../peer.js'
import { inTime, until, within } from '../until.js'

export const PREFIX = { RELAY_P2P_GOSSIP_TOPICS: '/orbitdb/*' }
export const ADMISSION = { RELAY_AUTH_SERVICES: 'p2p', RELAY_AUTH_SECRET: randomBytes(32).toString('hex') }
const DISCOVERY = '/orbitdb/peers'

// A peer that knows no other, and announces itself on a topic under the prefix.
const startSeeker = () => startPeer({
  listen: ['/p2p-circuit'],
  services: { pubsub: gossipsub({ allowPublishToZeroTopicPeers: true }) },
  peerDiscovery: [pubsubPeerDiscovery({ topics: [DISCOVERY], interval: 500 })]
})

// Returns a list that grows with the messages that the peer receives.
function heardBy (peer) {
  const messages = []
  peer.services.pubsub.addEventListener('message', ({ detail }) => messages.push(detail))
  return messages
}

const relayFollows = (peer, relay, topic) => until(`${relay.name} subscribes to ${topic}`, () =>
  peer.services.pubsub.getSubscribers(topic).some((id) => id.equals(relay.id)))

export async function replicate ({ relays, folder }, beforeDial) {
  const orbits = await Promise.all(relays.map(async (relay) => {
    const libp2p = await startSeeker()
    // Unlike `createHelia`, this contacts no public gateway or router.
    const stores = { blockstore: new MemoryBlockstore(), datastore: new MemoryDatastore() }
    const ipfs = new Helia({ libp2p, ...stores, blockBrokers: [bitswap()] })
    await ipfs.start()
    await beforeDial?.(libp2p, relay)
    await libp2p.dial(relay.tcp, { signal: inTime() })
    return createOrbitDB({ ipfs, directory: join(folder, `orbitdb-${relay.name}`) })
  }))
  const [alice, bob] = orbits.map(({ ipfs }) => ipfs.libp2p)
  const original = await orbits[0].open('notes', { AccessController: IPFSAccessController({ write: ['*'] }) })
  await original.add('before')
  await relayFollows(alice, relays[0], original.address)

  await until('the peers find each other', async () =>
    (await bob.peerStore.get(alice.peerId)).addresses.length > 0 && alice.peerStore.has(bob.peerId))
  await bob.dial(alice.peerId, { signal: inTime() })
  const copy = await within('the database opens', orbits[1].open(original.address))
  const has = (database, entries) => until(`a database has ${entries}`, async () =>
    (await database.all()).map(({ value }) => value).join() === entries)
  await has(copy, 'before')
  await relayFollows(bob, relays[1], original.address)
  await copy.add('answer')
  await has(original, 'before,answer')
  await original.add('after')
  await has(copy, 'before,answer,after')
  await Promise.all(orbits.map((orbit) => orbit.stop()))
  await Promise.all(orbits.map(({ ipfs }) => ipfs.stop()))
}

async function admit (peer, relay) {
  const command = ['token', '--subject', `user-at-${relay.name}`]
  const { stdout } = await promisify(execFile)(process.env.BINARY, command, { env: ADMISSION })
  const headers = { authorization: `Bearer ${stdout.trim()}` }
  const response = await fetch(`${relay.http}/v1/peers/${peer.peerId}`, { method: 'POST', headers })
  assert.equal(response.status, 200, await response.text())
}

export async function strangerGetsNothing (cluster) {
  const stranger = await startSeeker()
  const heard = heardBy(stranger)
  await stranger.dial(cluster.relays[0].tcp, { signal: inTime() })
  await until('the stranger tries to gossip', () => stranger.services.pubsub.getPeers().length > 0)
  await replicate(cluster, admit)
  assert.deepEqual(heard, [])
  assert.deepEqual(stranger.services.pubsub.getSubscribers(DISCOVERY), [])
  assert.deepEqual(stranger.getMultiaddrs(), [], 'it has no reservation')
}

export async function floodsubHearsAndIsHeard ({ relays }) {
  const topic = '/orbitdb/room'
  const member = async (pubsub, relay) => {
    const peer = await startPeer({ services: { pubsub } })
    await peer.dial(relay.tcp, { signal: inTime() })
    peer.services.pubsub.subscribe(topic)
    await relayFollows(peer, relay, topic)
    return { heard: heardBy(peer), publish: () => peer.services.pubsub.publish(topic, randomBytes(8)) }
  }
  const first = await member(floodsub(), relays[0])
  const second = await member(floodsub(), relays[1])
  const gossiper = await member(gossipsub(), relays[1])
  // Gossipsub rejects a floodsub message whose random sequence number begins with a zero byte, with or
  // without a relay. Of eight messages, some have another number.
  for (const peer of [first, second, gossiper]) await Promise.all(Array.from({ length: 8 }, peer.publish))
  await until('each peer hears both others', () =>
    [first, second, gossiper].every(({ heard }) => new Set(heard.map(({ from }) => `${from}`)).size === 2))
}
