// All that a device knows of its group is one record in its store, so each change is atomic and replaces the old keys.

import { decodeGroupState, encodeGroupState } from 'ts-mls'
import { config, suite } from './keys.js'

/**
 * @typedef {object} State
 * @property {{ signKey: Uint8Array, publicKey: Uint8Array }} signer
 * @property {number} position The number of entries of the server's log that this device has read.
 * @property {import('./keys.js').Group} [group]
 * @property {import('./keys.js').Package} [keyPackage]
 * @property {{ entry: import('./server.js').Entry, changes: Partial<State> }} [offer] It may or may not be in the log.
 * @property {{ epoch: bigint, time: number }} [mark] All earlier epochs had ended at this time.
 */

/** @param {State} state */
const stringify = (state) => JSON.stringify(state, (key, value) => {
  if (key === 'group' && value) return encodeGroupState(value).toBase64()
  if (value instanceof Uint8Array) return { bytes: value.toBase64() }
  return typeof value === 'bigint' ? { bigint: `${value}` } : value
})

/** @param {string} json @returns {State} */
const parse = (json) => JSON.parse(json, (key, value) => {
  if (key === 'group') return { ...decodeGroupState(Uint8Array.fromBase64(value), 0)?.[0], clientConfig: config }
  if (value?.bytes !== undefined) return Uint8Array.fromBase64(value.bytes)
  return value?.bigint !== undefined ? BigInt(value.bigint) : value
})

/** @param {import('waystation-client').Store} store @param {string} id */
export function stateIn (store, id) {
  const key = `mls.${id}`
  let last = Promise.resolve()

  /** @returns {Promise<State>} */
  async function load () {
    const [entry] = await store.list(key)
    return entry ? parse(new TextDecoder().decode(entry[1])) : { signer: await suite.signature.keygen(), position: 0 }
  }

  return {
    /** @param {State} state */
    save: (state) => store.put(key, new TextEncoder().encode(stringify(state))),

    /**
     * Runs `work` on the saved state, while no other call or tab does. Otherwise two of them could use the same key.
     * @template T @param {(state: State) => Promise<T>} work @returns {Promise<T>}
     */
    inTurn: (work) => new Promise((resolve, reject) => {
      const task = () => load().then(work).then(resolve)
      // The lock of `indexedDbStore` is a Web Lock. Stores without a lock have only one client.
      last = last.then(() => store.lock?.(key, task) ?? task()).catch(reject)
    })
  }
}
