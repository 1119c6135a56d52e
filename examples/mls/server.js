// The application's server for one group. It keeps the list of devices, their key packages, and a log that puts all
// commits into one order. It holds no secret, and lines never pass through it.

import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'

const MAX_REQUEST_BYTES = 1_000_000

/**
 * @typedef {object} Entry
 * @property {string} message A commit or, with `signatureKey`, a key package.
 * @property {string} [signatureKey]
 * @property {string} [added] The device for which `welcome` and `tree` are meant.
 * @property {string} [welcome]
 * @property {string} [tree]
 * @typedef {Record<string, { signatureKey: string, since: number, keyPackage?: string }>} Devices
 * @typedef {{ devices: Devices, entries: (Entry & { from: string })[] }} Log
 */

/**
 * @param {string} file
 * @param {(request: import('node:http').IncomingMessage) => string | undefined} authenticate Your login, which returns
 *   the id of the caller's device if that may take part in the group.
 */
export function groupServer (file, authenticate) {
  /** @type {() => Log} */
  const read = () => (existsSync(file) ? JSON.parse(readFileSync(file, 'utf8')) : { devices: {}, entries: [] })

  /** This must be one transaction. @type {(from: string, body: { position: number, entry?: Entry }) => Log} */
  function exchange (from, { position, entry }) {
    const { devices, entries } = read()
    if (!(position <= entries.length)) throw new Error('the log is shorter than this device knows it')
    // Only the first offer for each position is taken, so its author has seen all earlier commits and key packages.
    if (entry && position === entries.length) {
      const { message, signatureKey, added = '' } = entry
      // A device keeps its first signature key for good, and each key package serves once.
      if (signatureKey) (devices[from] ??= { signatureKey, since: position }).keyPackage = message
      else if (Object.hasOwn(devices, added)) delete devices[added].keyPackage
      entries.push({ ...entry, from })
      writeFileSync(`${file}~`, JSON.stringify({ devices, entries }), { flush: true })
      renameSync(`${file}~`, file)
    }
    return { devices, entries: entries.slice(position) }
  }

  return createServer(async (request, response) => {
    try {
      const from = authenticate(request)
      if (!from) return response.writeHead(403).end()
      if (!(Number(request.headers['content-length']) <= MAX_REQUEST_BYTES)) return response.writeHead(413).end()
      const body = Buffer.concat(await request.toArray())
      response.end(JSON.stringify(exchange(from, JSON.parse(`${body}`))))
    } catch (error) {
      console.warn(`A request has failed: ${error}`)
      response.writeHead(500).end()
    }
  })
}
