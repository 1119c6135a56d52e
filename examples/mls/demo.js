// Three members talk, and one is removed. In an application, each of them runs on a device of its own.

import { setTimeout as pause } from 'node:timers/promises'
import { Identity } from 'waystation-client'
import { join } from './member.js'

const relays = process.argv.slice(2)
if (relays.length === 0) throw new Error('usage: demo.js RELAY…')
const names = ['Alice', 'Bob', 'Carol']
const identities = names.map(() => Identity.generate())
const ids = identities.map(({ id }) => id)

let lines = 0
const members = await Promise.all(identities.map((identity, at) => {
  return join({ urls: relays[at % relays.length], identity, token: process.env.TOKEN }, ids, (from, line) => {
    console.log(`${names[at]} hears ${names[ids.indexOf(from)]}: ${JSON.stringify(line)}`)
    lines++
  })
}))
const [alice, bob, carol] = members

/** @param {() => boolean} condition */
async function until (condition) {
  while (!condition()) await pause(20)
}

await until(() => members.every(({ group }) => group.epoch() === 2n))
const greeting = await carol.say('Hello, all')
await until(() => lines === 2)
await bob.group.decrypt(ids[2], greeting).catch(() => console.log("Bob's keys no longer open that line"))

await alice.remove(ids[2])
await until(() => bob.group.epoch() === alice.group.epoch())
const secret = await bob.say('Just us now')
await until(() => lines === 3)
await carol.client.close()
await carol.group.decrypt(ids[1], secret).catch(() => console.log('Carol cannot read a copy of it'))
await Promise.all([alice.client.close(), bob.client.close()])
