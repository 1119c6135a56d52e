// Leaves a copy of a user's history at the relay, for a new device when no other one is at hand.
// The identity in `options` is the user's recovery key, not a device's. It writes the copy to its own mailbox.

import { connect } from 'waystation-client'

/**
 * Returns the id of the copy.
 * @param {import('waystation-client').Options} options @param {Blob} history
 * @param {string} [previous] the id of this device's last copy, which is deleted once the new one is stored
 */
export async function leaveCopy (options, history, previous) {
  const client = connect(options)
  try {
    const { id, copies } = await client.sendAttachment([options.identity.id], history, { wake: false })
    await copies[0].result
    if (previous) await client.withdrawAttachment(previous)
    return id
  } finally {
    await client.close()
  }
}

/**
 * Passes each copy to `save`, and resolves like `caughtUp`. This uses the copies up, so leave a new one afterwards.
 * @param {import('waystation-client').Options} options @param {(history: Uint8Array) => unknown} save
 */
export async function restore (options, save) {
  const client = connect({
    ...options,
    isBlocked: (sender) => sender !== options.identity.id,
    onMessage () {},
    async onAttachment ({ attachment }) {
      await save(new Uint8Array(await new Response(attachment.stream()).arrayBuffer()))
      await attachment.release()
    }
  })
  return client.caughtUp().finally(() => client.close())
}
