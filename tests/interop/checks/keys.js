// Peers whose key is not Ed25519 use the relay like any other. js-libp2p has no peers with ECDSA keys.

import { reservationAt, startPeer, through } from '../peer.js'
import { ping } from '../ping.js'
import { inTime } from '../until.js'

export async function peersWithOtherKeysAreReached ({ relays: [one, two] }) {
  const source = await startPeer({ services: {} })
  for (const keyType of ['RSA', 'secp256k1']) {
    const target = await startPeer({ keyType, listen: [reservationAt(one.tcp)] })
    await ping(await source.dial(through(two.tcp, target), { signal: inTime() }))
    await target.stop()
  }
  await source.stop()
}
