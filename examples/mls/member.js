// Carries an MLS group over mailboxes. Only one member commits, because two commits for one epoch would fork the group.

import * as mls from 'ts-mls'
import { connect } from 'waystation-client'
import { nameOf, newGroup } from './group.js'

/**
 * @param {import('waystation-client').Options} options
 * @param {string[]} invited the ids that may join, of which the first is the committer
 * @param {(from: string, line: string) => unknown} onLine
 */
export async function join (options, invited, onLine) {
  const [me, committer, admitted] = [options.identity.id, invited[0], new Set()]
  const group = await newGroup(me)
  const others = () => group.leaves().filter((id) => id && id !== me)
  if (me === committer) await group.join()

  let last = /** @type {Promise<unknown>} */ (Promise.resolve())
  /** A line may be said during a handler, so all use of keys takes turns. @template T @param {() => Promise<T>} work */
  function inTurn (work) {
    const result = last.then(work)
    last = Promise.allSettled([result])
    return result
  }

  /** @param {string[]} ids @param {mls.MlsMessageContent} message */
  async function send (ids, message, wake = false) {
    const copies = await client.sendToMany(ids, mls.encodeMlsMessage({ ...message, version: 'mls10' }), { wake })
    for (const { to, result } of copies) result.catch((error) => console.warn(`Not sent to ${to}: ${error}`))
  }

  /** @param {string} from @param {mls.MLSMessage} [message] */
  async function handle (from, message) {
    if (message?.wireformat === 'mls_key_package' && me === committer) {
      // Each id joins once, so a removed member cannot come back by itself.
      if (admitted.has(from) || nameOf(message.keyPackage.leafNode) !== from) return
      const { commit, welcome } = await group.commit([{ proposalType: 'add', add: { keyPackage: message.keyPackage } }])
      admitted.add(from)
      await send(others().filter((id) => id !== from), commit)
      if (welcome) await send([from], { wireformat: 'mls_welcome', welcome })
    } else if (message?.wireformat === 'mls_welcome' && from === committer) {
      await group.join(message.welcome)
    } else if (message?.wireformat === 'mls_private_message' && others().includes(from)) {
      const { privateMessage } = message
      if (privateMessage.contentType === 'application' || from === committer) return group.decrypt(from, privateMessage)
    }
  }

  /** @param {import('waystation-client').Message} received */
  const onMessage = ({ from, data }) => inTurn(async () => {
    const drop = (/** @type {unknown} */ error) => console.warn(`Dropped a message of ${from}: ${error}`)
    const [message] = (await Promise.resolve(data).then((bytes) => mls.decodeMlsMessage(bytes, 0)).catch(drop)) ?? []
    const isEarly = message?.wireformat === 'mls_private_message' && message.privateMessage.epoch > group.epoch()
    // The library then tries again, and meanwhile handles the committer's messages.
    if (isEarly) throw new Error('a line has overtaken the commit that it needs')
    await handle(from, message).then((line) => line && onLine(from, line)).catch(drop)
  })

  const client = connect({ ...options, onMessage, isBlocked: (sender) => !invited.includes(sender) })
  if (me !== committer) await send([committer], { wireformat: 'mls_key_package', keyPackage: group.keyPackage })

  /** @param {string} line */
  const say = (line) => inTurn(async () => {
    const privateMessage = await group.encrypt(line)
    await send(others(), { wireformat: 'mls_private_message', privateMessage }, true)
    return privateMessage
  })
  /** @param {string} id */
  const remove = (id) => inTurn(async () => {
    if (me !== committer || !others().includes(id)) throw new Error('only the committer removes, and only members')
    const before = others()
    const { commit } = await group.commit([{ proposalType: 'remove', remove: { removed: group.leaves().indexOf(id) } }])
    await send(before, commit)
  })
  return { client, group, say, remove }
}
