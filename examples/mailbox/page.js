// The mailbox in a browser, with the library. The page's address has the relay, and maybe a recipient: ?relay=URL&to=ID

/* global document, location */

import { connect, Identity, indexedDbStore } from 'waystation-client'

const options = new URLSearchParams(location.search)
const [form] = document.forms
const log = (/** @type {string} */ line) => document.getElementById('log')?.append(`${line}\n`)
globalThis.addEventListener('unhandledrejection', ({ reason }) => log(`${reason}`))

localStorage.seed ??= Identity.generate().exportSecret()
const identity = Identity.fromSecret(localStorage.seed)
const client = connect({
  urls: options.get('relay') ?? 'ws://127.0.0.1:8080',
  identity,
  // With a store, messages that are not sent yet outlive a reload.
  store: indexedDbStore(),
  onMessage: (message) => log(`${message.from.slice(0, 8)}: ${message.text()}`),
  onState: ({ status }) => document.getElementById('state')?.replaceChildren(status),
  onError: (error) => log(error.message)
})

form.to.value = options.get('to')
form.addEventListener('submit', async (event) => {
  event.preventDefault()
  await client.send(form.to.value, form.text.value)
  log('Stored')
})
document.getElementById('me')?.append(identity.id)
