// Pings as the connection monitor does. The ping service allows one stream, so it fails while the monitor has one open.

import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { byteStream } from '@libp2p/utils'
import { inTime } from './until.js'

export async function ping (connection) {
  const signal = inTime()
  const stream = await connection.newStream('/ipfs/ping/1.0.0', { signal })
  const [bytes, sent] = [byteStream(stream), randomBytes(32)]
  await bytes.write(sent, { signal })
  assert.ok(sent.equals((await bytes.read({ bytes: sent.length, signal })).subarray()), 'the ping came back unchanged')
  await stream.close({ signal })
}
