// One visit to a shared list: it fetches the others' edits, adds an item, and prints the list.
// The key file is that of mailbox/cli.js, and the document is saved beside it.

import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { Identity } from 'waystation-client'
import * as Y from 'yjs'
import { share } from './provider.js'

const [keyFile, relay, devices, item] = process.argv.slice(2)
if (!devices) throw new Error('usage: cli.js KEY_FILE RELAY ID,ID,… [ITEM]')
const identity = Identity.fromSecret(readFileSync(keyFile))

const [doc, file] = [new Y.Doc(), `${keyFile}.yjs`]
if (existsSync(file)) Y.applyUpdate(doc, readFileSync(file))

function save () {
  writeFileSync(`${file}~`, Y.encodeStateAsUpdate(doc), { mode: 0o600, flush: true })
  renameSync(`${file}~`, file)
}

const client = share(doc, devices.split(','), { urls: relay, identity, token: process.env.TOKEN }, save)
await client.caughtUp()
if (item) doc.getArray('list').push([item])
console.log(JSON.stringify(doc.getArray('list')))

// Whatever is not stored in time is sent on the next visit.
const timeout = setTimeout(() => client.close(), 30_000)
await Promise.allSettled(client.outbox.map(({ result }) => result))
clearTimeout(timeout)
await client.close()
