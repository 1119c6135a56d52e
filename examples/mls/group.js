// One member's keys in an MLS group (RFC 9420), with ts-mls. A member's name is the id of its mailbox.

import * as mls from 'ts-mls'

const suite = await mls.getCiphersuiteImpl(mls.getCiphersuiteFromName('MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519'))
const bytes = (/** @type {string} */ text) => new TextEncoder().encode(text)
const text = (/** @type {Uint8Array} */ bytes) => new TextDecoder().decode(bytes)

/** @param {{ credential: mls.Credential }} leaf */
export const nameOf = ({ credential }) => (credential.credentialType === 'basic' ? text(credential.identity) : '')

/** Calls of the result's methods must not overlap, or two of them would use the same key. @param {string} name */
export async function newGroup (name) {
  const credential = /** @type {const} */ ({ credentialType: 'basic', identity: bytes(name) })
  const own = await mls.generateKeyPackage(credential, mls.defaultCapabilities(), mls.defaultLifetime, [], suite)
  /** @type {mls.ClientState} */
  let state

  /**
   * Erasing the used keys is what gives forward secrecy.
   * @param {{ newState: mls.ClientState, consumed: Uint8Array[] }} step
   */
  function advance ({ newState, consumed }) {
    state = newState
    consumed.forEach(mls.zeroOutUint8Array)
  }

  return {
    keyPackage: own.publicPackage,
    /** Is -1 until this member has joined. */
    epoch: () => state?.groupContext.epoch ?? -1n,
    /** The names by leaf, with an empty one where a member was removed. */
    leaves: () => state.ratchetTree.filter((_, at) => at % 2 === 0)
      .map((node) => (node?.nodeType === 'leaf' ? nameOf(node.leaf) : '')),

    /** Founds the group if there is no welcome. @param {mls.Welcome} [welcome] */
    async join (welcome) {
      const { publicPackage, privatePackage } = own
      state = welcome
        ? await mls.joinGroup(welcome, publicPackage, privatePackage, mls.emptyPskIndex, suite)
        : await mls.createGroup(bytes(crypto.randomUUID()), publicPackage, privatePackage, [], suite)
      // With this key, a recorded welcome could be opened again.
      mls.zeroOutUint8Array(privatePackage.initPrivateKey)
    },

    /** @param {mls.Proposal[]} extraProposals */
    async commit (extraProposals) {
      const step = await mls.createCommit({ state, cipherSuite: suite }, { extraProposals, ratchetTreeExtension: true })
      advance(step)
      return step
    },

    /** The sender's name is authenticated too, so no member can pass the line off as its own. @param {string} line */
    async encrypt (line) {
      const step = await mls.createApplicationMessage(state, bytes(line), suite, bytes(name))
      advance(step)
      return step.privateMessage
    },

    /** Returns a line, or applies a commit. @param {string} from @param {mls.PrivateMessage} message */
    async decrypt (from, message) {
      const isLine = message.contentType === 'application'
      if (isLine && text(message.authenticatedData) !== from) throw new Error('another member has written it')
      const step = await mls.processPrivateMessage(state, message, mls.emptyPskIndex, suite)
      advance(step)
      return step.kind === 'applicationMessage' ? text(step.message) : undefined
    }
  }
}
