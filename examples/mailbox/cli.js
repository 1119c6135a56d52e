// The mailbox in Node, with the library. Its arguments and key files are those of client.py.
// With --seal in place of the relay, it prints the encrypted message for somebody else to post.

import { randomBytes } from 'node:crypto'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { connect, Identity, seal } from 'waystation-client'

const [keyFile, relay, to, text] = process.argv.slice(2)
if (!keyFile || (to && !text)) throw new Error('usage: cli.js KEY_FILE [RELAY [ID TEXT] | --seal ID TEXT]')
if (!existsSync(keyFile)) writeFileSync(keyFile, randomBytes(32), { mode: 0o600 })
const identity = Identity.fromSecret(readFileSync(keyFile))

if (!relay) {
  console.log(identity.id)
} else if (relay === '--seal') {
  process.stdout.write(seal(identity, to, text).body)
} else if (to) {
  // Without `onMessage`, the client leaves its own mail where it is.
  const client = connect({ urls: relay, identity })
  await client.send(to, text, { timeoutMs: 30_000 }).finally(() => client.close())
  console.log('Stored')
} else {
  connect({
    urls: relay,
    identity,
    onMessage: (message) => console.log(`${message.from.slice(0, 8)}: ${JSON.stringify(message.text())}`),
    onUnreadable: () => console.warn('Dropped a message that does not decrypt.')
  })
}
