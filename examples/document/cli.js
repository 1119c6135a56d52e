// One visit to a shared list: it fetches the others' edits, adds an item, and prints the list.
// The key file is that of mailbox/cli.js, and the lists are saved beside it.

import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { Identity } from 'waystation-client'
import { fileStore } from 'waystation-client/node'
import * as Y from 'yjs'
import { share } from './provider.js'

const [keyFile, relay, name, members, item] = process.argv.slice(2)
if (!members) throw new Error('usage: cli.js KEY_FILE RELAY LIST ID,ID,… [ITEM]')
const identity = Identity.fromSecret(readFileSync(keyFile))

const [doc, file] = [new Y.Doc({ guid: name }), `${keyFile}.${encodeURIComponent(name)}.yjs`]
if (existsSync(file)) Y.applyUpdate(doc, readFileSync(file))

function save () {
  writeFileSync(`${file}~`, Y.encodeStateAsUpdate(doc), { mode: 0o600, flush: true })
  renameSync(`${file}~`, file)
}

const options = { urls: relay, identity, token: process.env.TOKEN, store: fileStore(`${keyFile}.store`) }
const sharing = share(doc, members.split(','), options, save)
await sharing.caughtUp()
if (item) doc.getArray('list').push([item])
console.log(JSON.stringify(doc.getArray('list')))
await sharing.close()
