// Three devices and the application's server, which would each run on a machine of its own.

import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { Identity } from 'waystation-client'
import { fileStore } from 'waystation-client/node'
import { openMember } from './member.js'
import { groupServer } from './server.js'

const relays = process.argv.slice(2)
if (relays.length === 0) throw new Error('usage: demo.js RELAY…')
const folder = mkdtempSync(join(tmpdir(), 'mls-'))
process.on('exit', () => rmSync(folder, { recursive: true }))
const names = ['Alice', 'Bob', 'Carol']
const identities = names.map(() => Identity.generate())
const ids = identities.map(({ id }) => id)

// A REAL LOGIN BELONGS HERE. The demo believes a header, which is why it listens on loopback only.
const server = groupServer(join(folder, 'log.json'), ({ headers }) => ids.find((id) => id === headers.device))
await once(server.listen(0, '127.0.0.1'), 'listening')
const url = `http://127.0.0.1:${/** @type {import('node:net').AddressInfo} */ (server.address()).port}`

let heard = 0
/** @param {number} lines */
async function untilHeard (lines) {
  while (heard < lines) await pause(20)
}

/** @param {number} at */
async function start (at) {
  const store = fileStore(join(folder, names[at]))
  const options = { urls: relays[at % relays.length], identity: identities[at], store, token: process.env.TOKEN }
  const member = openMember(options, { url, headers: { device: ids[at] } }, ({ from, text }) => {
    console.log(`${names[at]} hears ${names[ids.indexOf(from)]}: ${JSON.stringify(text)}`)
    heard++
  })
  await member.sync()
  return member
}

const [alice, bob] = [await start(0), await start(1)]
// Carol publishes a key package, and goes offline.
await (await start(2)).client.close()
await alice.add(ids[1])
await bob.add(ids[2])
await Promise.all([alice.rotate(), bob.rotate()])
await alice.say('Hello, all')
await untilHeard(1)

console.log('Carol comes back')
const carol = await start(2)
await untilHeard(2)

await alice.remove(ids[2])
await bob.say('Just us now')
await untilHeard(3)
await carol.say('Wait for me').catch((error) => console.log(`Carol cannot write: ${error.message}`))

await Promise.all([alice, bob, carol].map(({ client }) => client.close()))
server.close()
