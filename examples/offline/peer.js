// A stock js-libp2p peer with a mailbox. A peer id is all that it needs to encrypt a message for another peer.
//
// usage: peer.js KEY_FILE                 print the peer id
//        peer.js KEY_FILE RELAY ID TEXT   leave a message for the peer with this id
//        peer.js KEY_FILE RELAY           print the messages that are waiting

import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { generateKeyPairFromSeed } from '@libp2p/crypto/keys'
import { tcp } from '@libp2p/tcp'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { connect, fetchWaiting } from 'waystation-client'
import { identityOf, libp2pTransport, mailboxOf, peerIdOf } from 'waystation-client/libp2p'

const [keyFile, relay, to, text] = process.argv.slice(2)
if (!keyFile || (to && !text)) throw new Error('usage: peer.js KEY_FILE [RELAY [ID TEXT]]')
if (!existsSync(keyFile)) writeFileSync(keyFile, randomBytes(32), { mode: 0o600 })
const privateKey = await generateKeyPairFromSeed('Ed25519', readFileSync(keyFile))

const peer = await createLibp2p({
  privateKey,
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()]
})
const options = { urls: relay, transport: libp2pTransport(peer, multiaddr), identity: identityOf(privateKey) }

if (!relay) {
  console.log(peer.peerId.toString())
} else if (to) {
  const client = connect(options)
  await client.send(mailboxOf(to), text, { timeoutMs: 30_000 }).finally(() => client.close())
  console.log('Stored')
} else {
  const { complete, reason } = await fetchWaiting({
    ...options,
    onMessage: (message) => console.log(`${peerIdOf(message.from)}: ${JSON.stringify(message.text())}`)
  })
  if (!complete) throw new Error(`more messages may be waiting: ${reason}`)
}
await peer.stop()
