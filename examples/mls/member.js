// One device in an MLS group. Lines travel through the relay's mailboxes, and all else through the log of server.js.

import { connect } from 'waystation-client'
import * as keys from './keys.js'
import { stateIn } from './state.js'

/** @typedef {import('./state.js').State} State */
/** @typedef {import('./server.js').Devices} Devices */
/** @typedef {import('./server.js').Entry} Entry */

const SERVER_TIMEOUT_MS = 15_000
// The time that a line may take to reach the relay after its epoch has ended.
const GRACE_MS = 7 * 24 * 3600_000

/** @param {State} state */
const activeGroup = ({ group }) => (group?.groupActiveState.kind === 'active' ? group : undefined)

/** @param {State} state */
function groupOf (state) {
  const group = activeGroup(state)
  if (!group) throw new Error('this device is no member')
  return group
}

/**
 * The list counts as it was at the entry in question, so that a device which reads it later gives the same verdict.
 * @param {Devices} devices @param {State} state @returns {keys.IsListed}
 */
function listedIn (devices, { position }) {
  return (id, key) => devices[id]?.signatureKey === key && devices[id].since < position
}

/**
 * @param {import('waystation-client').Options & { store: import('waystation-client').Store }} options
 * @param {{ url: string, headers?: Record<string, string> }} server
 * @param {(line: { id: string, from: string, text: string }) => unknown} onLine It must not await this member's calls.
 */
export function openMember (options, { url, headers }, onLine) {
  const me = options.identity.id
  const { save, inTurn } = stateIn(options.store, me)

  /** Makes the saved offer, if there is one, and follows the log to its end. @param {State} state */
  async function follow (state) {
    const body = JSON.stringify({ position: state.position, entry: state.offer?.entry })
    const response = await fetch(url, { method: 'POST', headers, body, signal: AbortSignal.timeout(SERVER_TIMEOUT_MS) })
    if (!response.ok) throw new Error(`the group's server answered with ${response.status}`)
    const { devices, entries } = /** @type {import('./server.js').Log} */ (await response.json())
    let isAccepted = false
    for (const entry of entries) {
      const { offer } = state
      const isOwn = entry.from === me && entry.message === offer?.entry.message
      const passOver = (/** @type {Error} */ error) => console.warn(`Passed over an entry of ${entry.from}: ${error}`)
      const changes = isOwn ? offer.changes : await changesOf(entry, state, listedIn(devices, state)).catch(passOver)
      Object.assign(state, changes, { offer: undefined, position: state.position + 1 })
      isAccepted ||= isOwn
    }
    if (entries.length > 0) await save(state)
    return { devices, isAccepted }
  }

  /** @param {Entry & { from: string }} entry @param {State} state @param {keys.IsListed} isListed */
  async function changesOf (entry, state, isListed) {
    const group = activeGroup(state)
    if (entry.signatureKey) return {}
    if (group) return { group: await keys.apply(group, entry.from, entry.message, isListed) }
    if (entry.added !== me || !state.keyPackage) return {}
    // The welcome stays in the log, and the package's secret could open it again.
    return { group: await keys.join(state.group, state.keyPackage, entry, isListed), keyPackage: undefined }
  }

  /**
   * Appends an entry, and prepares it anew whenever another device was faster. It is saved before it is offered,
   * because a device cannot apply its own commit from the log.
   * @param {(state: State, devices: Devices) => Promise<State['offer']>} prepare
   */
  const append = (prepare) => inTurn(async (state) => {
    let answer = await follow(state)
    do {
      state.offer = await prepare(state, answer.devices)
      if (!state.offer) break
      await save(state)
      answer = await follow(state)
    } while (!answer.isAccepted)
    const group = activeGroup(state)
    return { epoch: Number(group?.groupContext.epoch ?? -1), members: group ? keys.leaves(group).filter(Boolean) : [] }
  })

  /** The first device in the log founds the group. @param {State} state */
  async function newPackage ({ signer, position }) {
    const keyPackage = await keys.newPackage(me, signer)
    const message = keys.encode({ wireformat: 'mls_key_package', keyPackage: keyPackage.publicPackage })
    const founded = position === 0 && { group: await keys.found(await keys.newPackage(me, signer)) }
    return { entry: { message, signatureKey: signer.publicKey.toBase64() }, changes: { keyPackage, ...founded } }
  }

  /**
   * @param {State} state @param {Devices} devices
   * @param {import('ts-mls').Proposal[]} proposals @param {string} [added]
   */
  async function newCommit (state, devices, proposals, added) {
    const { group, entry } = await keys.commit(groupOf(state), proposals, listedIn(devices, state))
    return { entry: { ...entry, added }, changes: { group } }
  }

  /** Erases the epochs that ended long ago, once the relay has said that none of their lines is waiting. */
  async function eraseOldEpochs () {
    const time = Date.now()
    if (!(await client.caughtUp()).complete) return
    await inTurn(async (state) => {
      const { group, mark = { epoch: 0n, time: 0 } } = state
      if (!group || time - mark.time < GRACE_MS) return
      const past = group.historicalReceiverData
      for (const epoch of past.keys()) if (epoch < mark.epoch) past.delete(epoch)
      await save({ ...state, mark: { epoch: group.groupContext.epoch, time: Date.now() } })
    })
  }

  /** If the server, the store or `onLine` fails, so does this, and the line stays at the relay. */
  const onMessage = (/** @type {import('waystation-client').Message} */ { id, from, text }) => inTurn(async (state) => {
    const open = () => keys.decrypt(state.group, from, text())
    // An offer has a copy of the keys, which would bring back the key of this line.
    if (state.offer) await follow(state)
    // A commit is in the log before any line of its epoch is written, so only the second failure is final.
    const opened = await open().catch(async () => {
      await follow(state)
      return open().catch((error) => console.warn(`Dropped a message of ${from}: ${error}`))
    })
    if (!opened) return
    await onLine({ id, from, text: opened.line })
    await save({ ...state, group: opened.group })
  })

  const client = connect({ ...options, onMessage })

  return {
    client,

    /** Follows the log, and publishes a key package if the server has none. Call it at each start. */
    sync: () => append(async (state, devices) => (devices[me]?.keyPackage ? undefined : newPackage(state))),

    /** @param {string} id */
    add: (id) => append(async (state, devices) => {
      if (keys.leaves(groupOf(state)).includes(id)) return undefined
      return newCommit(state, devices, [keys.adding(id, devices[id]?.keyPackage)], id)
    }),

    /** @param {string} id */
    remove: (id) => append(async (state, devices) => {
      const removed = keys.leaves(groupOf(state)).indexOf(id)
      return removed < 0 ? undefined : newCommit(state, devices, [{ proposalType: 'remove', remove: { removed } }])
    }),

    /** Replaces this device's keys in the group and its key package. */
    async rotate () {
      await append(async (state, devices) => activeGroup(state) && newCommit(state, devices, []))
      await append(newPackage)
      await eraseOldEpochs()
    },

    /** Resolves as `sendToMany` does. @param {string} line */
    async say (line) {
      const { copies } = await inTurn(async (state) => {
        // Somebody may have been removed meanwhile.
        await follow(state)
        const { group, message } = await keys.encrypt(groupOf(state), line)
        await save({ ...state, group })
        // The turn does not wait for the relay.
        return { copies: client.sendToMany(keys.leaves(group).filter((id) => id && id !== me), message) }
      })
      return copies
    }
  }
}
