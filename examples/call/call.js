// A WebRTC call through TURN. Offer and answer travel by mailbox, so the relay can neither read nor change them.
// The page's address has the settings: ?relay=URL&turn=URI&username=NAME&credential=PASSWORD

/* global confirm, document, location, RTCPeerConnection */

import { connect, Identity } from 'waystation-client'

const { relay, turn, username, credential } = Object.fromEntries(new URLSearchParams(location.search))
const [form] = document.forms
const [video] = document.getElementsByTagName('video')
const log = (/** @type {string} */ line) => document.getElementById('log')?.append(`${line}\n`)
globalThis.addEventListener('unhandledrejection', ({ reason }) => log(`${reason}`))

const peer = new RTCPeerConnection({
  iceServers: [{ urls: turn, username, credential }],
  // Without this line, browsers that can reach each other do so directly.
  iceTransportPolicy: 'relay'
})
peer.addEventListener('icecandidateerror', ({ url, errorCode, errorText }) => log(`${url}: ${errorCode} ${errorText}`))
peer.addEventListener('connectionstatechange', () => log(peer.connectionState))
peer.addEventListener('track', ({ streams }) => { video.srcObject = streams[0] })

const chat = peer.createDataChannel('chat', { negotiated: true, id: 0 })
chat.addEventListener('open', () => chat.send(`Hello through ${turn}`))
chat.addEventListener('message', ({ data }) => log(`The other side says: ${data}`))

try {
  const camera = await navigator.mediaDevices.getUserMedia({ audio: true, video: { width: 320 } })
  for (const track of camera.getTracks()) peer.addTrack(track, camera)
} catch {
  log('There is no camera, so this side sends text only.')
}

/** Sends the offer or the answer, once it has all candidates. @param {string} to */
async function describe (to) {
  const gathered = new Promise((resolve) => {
    peer.onicecandidate = ({ candidate }) => candidate ?? resolve(null)
  })
  await peer.setLocalDescription()
  await gathered
  await mailbox.send(to, JSON.stringify(peer.localDescription))
}

// The id of the other side. Messages of all others are ignored once it is known.
let other = ''

/** @param {import('waystation-client').Message} message */
async function onMessage (message) {
  const sender = message.from
  if (!other && confirm(`Take a call from ${sender}?`)) other = sender
  if (sender !== other) return
  await peer.setRemoteDescription(JSON.parse(message.text()))
  if (peer.signalingState === 'have-remote-offer') await describe(sender)
}

const identity = Identity.generate()
const mailbox = connect({ urls: relay, identity, onMessage, onError: (error) => log(error.message) })

form.addEventListener('submit', async (event) => {
  event.preventDefault()
  other = form.to.value
  await describe(other)
})
document.getElementById('me')?.append(identity.id)
