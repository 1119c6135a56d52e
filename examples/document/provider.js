// Keeps a Yjs document the same on several devices, which need never be online together.

import { connect } from 'waystation-client'
import * as Y from 'yjs'

/**
 * Returns the client. Closing it ends the sharing.
 * @param {Y.Doc} doc
 * @param {string[]} devices the ids of all devices that may read and edit
 * @param {import('waystation-client').Options} options
 * @param {(update: Uint8Array) => unknown} save makes an update durable, whether it is this device's or another's
 */
export function share (doc, devices, options, save) {
  const others = devices.filter((id) => id !== options.identity.id)
  /** Devices whose mailbox is full. Each gets one update for all that it misses, so nothing piles up here. */
  const behind = new Set()
  /** Each message reaches only one tab of a device, and no tab writes to its own mailbox, so tabs tell each other. */
  const tabs = new BroadcastChannel(`document of ${options.identity.id}`)

  const client = connect({
    ...options,
    onState (state) {
      if (state.status === 'closed') tabs.close()
      return options.onState?.(state)
    },
    isBlocked: (sender) => !others.includes(sender),
    async onMessage ({ data }) {
      try {
        Y.applyUpdate(doc, data, client)
      } catch (error) {
        // A handler that throws is retried, and would hold up this sender for ever.
        return console.warn('Dropped a malformed update:', error)
      }
      // Yjs has no event for an update that must wait for an earlier one, so the tabs get it as it came.
      tellTabs(data)
      // The relay deletes the update when this handler returns.
      await save(data)
    }
  })

  /** @param {string[]} ids @param {Uint8Array} update */
  async function publish (ids, update) {
    for (const { to, status, error, result } of await client.sendToMany(ids, update, { wake: false })) {
      if (status === 'failed') report(error)
      if (status !== 'waiting' || behind.has(to)) continue
      behind.add(to)
      result.finally(() => behind.delete(to)).then(() => publish([to], Y.encodeStateAsUpdate(doc))).catch(report)
    }
  }

  /** @param {Uint8Array} update */
  function tellTabs (update) {
    if (client.state.status !== 'closed') tabs.postMessage({ update })
  }

  /** @param {unknown} error */
  function report (error) {
    if (client.state.status !== 'closed') console.warn('An update was not saved or sent:', error)
  }

  doc.on('update', (update, origin) => {
    if (origin === tabs || origin === client) return
    tellTabs(update)
    Promise.all([save(update), publish(others.filter((id) => !behind.has(id)), update)]).catch(report)
  })
  tabs.onmessage = ({ data: { update, isNew } }) => {
    Y.applyUpdate(doc, update, tabs)
    if (isNew) tabs.postMessage({ update: Y.encodeStateAsUpdate(doc) })
  }
  tabs.postMessage({ update: Y.encodeStateAsUpdate(doc), isNew: true })
  // This covers whatever the last run has not sent, and gives a new device the document. Yjs ignores what it has.
  publish(others, Y.encodeStateAsUpdate(doc)).catch(report)
  return client
}
