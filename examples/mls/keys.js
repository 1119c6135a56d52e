// The steps of MLS (RFC 9420), with ts-mls. Each returns a new state of the group, and leaves the old one as it was.

import * as mls from 'ts-mls'
import { defaultClientConfig } from 'ts-mls/clientConfig.js'
import { addHistoricalReceiverData } from 'ts-mls/clientState.js'
import { decryptSenderData } from 'ts-mls/privateMessage.js'
import { decodeRatchetTree, encodeRatchetTree } from 'ts-mls/ratchetTree.js'
import { forJoining } from './tree.js'

/** @typedef {mls.ClientState} Group */
/** @typedef {Awaited<ReturnType<typeof mls.generateKeyPackage>>} Package A key package with its secrets. */
/** @typedef {(id: string, signatureKey: string) => boolean} IsListed */

// To resist a quantum computer, choose 'MLS_256_XWING_AES256GCM_SHA512_Ed25519' before the group is founded.
const SUITE = 'MLS_128_DHKEMX25519_AES128GCM_SHA256_Ed25519'
export const suite = await mls.getCiphersuiteImpl(mls.getCiphersuiteFromName(SUITE))
// By default, ts-mls cannot read a line that is five commits or eleven lines late. member.js erases old epochs itself.
const keyRetentionConfig = {
  retainKeysForEpochs: Infinity, retainKeysForGenerations: 1000, maximumForwardRatchetSteps: 1000
}
export const config = { ...defaultClientConfig, keyRetentionConfig }

const bytes = (/** @type {string} */ text) => new TextEncoder().encode(text)
const text = (/** @type {Uint8Array} */ bytes) => new TextDecoder().decode(bytes)

/** @param {mls.MlsMessageContent} message */
export const encode = (message) => mls.encodeMlsMessage({ ...message, version: 'mls10' }).toBase64()
/** @param {string} [message] */
export const decode = (message = '') => mls.decodeMlsMessage(Uint8Array.fromBase64(message), 0)?.[0]

/** A credential names a device by the id of its mailbox. @param {mls.Credential} credential */
const idOf = (credential) => (credential.credentialType === 'basic' ? text(credential.identity) : '')

/** The ids by leaf, with an empty one for each free leaf. @param {{ ratchetTree: mls.RatchetTree }} epoch */
export const leaves = ({ ratchetTree }) => ratchetTree.filter((_, at) => at % 2 === 0)
  .map((node) => (node?.nodeType === 'leaf' ? idOf(node.leaf.credential) : ''))

/** @param {IsListed} isListed @returns {mls.ClientConfig} */
const checking = (isListed) => ({
  ...config,
  authService: { validateCredential: async (credential, key) => isListed(idOf(credential), key.toBase64()) }
})

/** @param {string} id @param {{ signKey: Uint8Array, publicKey: Uint8Array }} signer */
export function newPackage (id, signer) {
  const credential = /** @type {const} */ ({ credentialType: 'basic', identity: bytes(id) })
  return mls.generateKeyPackageWithKey(credential, mls.defaultCapabilities(), mls.defaultLifetime, [], signer, suite)
}

/** @param {Package} own */
export function found ({ publicPackage, privatePackage }) {
  return mls.createGroup(bytes(crypto.randomUUID()), publicPackage, privatePackage, [], suite, config)
}

/**
 * @param {Group | undefined} former The state of an earlier membership, whose lines may still be waiting.
 * @param {Package} own @param {{ welcome?: string, tree?: string }} entry @param {IsListed} isListed
 */
export async function join (former, { publicPackage, privatePackage }, { welcome, tree = '' }, isListed) {
  const [message, ratchetTree] = [decode(welcome), decodeRatchetTree(Uint8Array.fromBase64(tree), 0)?.[0]]
  if (message?.wireformat !== 'mls_welcome' || !ratchetTree) throw new Error('it is no welcome')
  const group = await mls.joinGroup(message.welcome, publicPackage, privatePackage, mls.emptyPskIndex, suite,
    forJoining(ratchetTree), undefined, checking(isListed))
  const historicalReceiverData = former ? addHistoricalReceiverData(former)[0] : new Map()
  // ts-mls prefers a tree inside the welcome, so the one that it has verified may not be the log's. The copy is plain.
  return { ...group, ratchetTree: [...group.ratchetTree], historicalReceiverData }
}

/** @param {string} id @param {string} [keyPackage] @returns {mls.Proposal} */
export function adding (id, keyPackage) {
  const message = decode(keyPackage)
  if (message?.wireformat !== 'mls_key_package') throw new Error(`${id} has no key package`)
  if (idOf(message.keyPackage.leafNode.credential) !== id) throw new Error(`the key package of ${id} is another's`)
  return { proposalType: 'add', add: { keyPackage: message.keyPackage } }
}

/**
 * A commit renews its author's keys, unless it only adds. It is not encrypted, so one that loses a race uses up no key.
 * @param {Group} group @param {mls.Proposal[]} extraProposals @param {IsListed} isListed
 */
export async function commit (group, extraProposals, isListed) {
  const context = { state: { ...group, clientConfig: checking(isListed) }, cipherSuite: suite }
  const { newState, commit, welcome } = await mls.createCommit(context, { extraProposals, wireAsPublicMessage: true })
  const invitation = welcome && {
    welcome: encode({ wireformat: 'mls_welcome', welcome }),
    tree: encodeRatchetTree(newState.ratchetTree).toBase64()
  }
  return { group: newState, entry: { message: encode(commit), ...invitation } }
}

/** @param {Group} group @param {string} from @param {string} encoded @param {IsListed} isListed */
export async function apply (group, from, encoded, isListed) {
  const message = decode(encoded)
  if (message?.wireformat !== 'mls_public_message') throw new Error('it is no commit')
  const { content } = message.publicMessage
  if (content.contentType !== 'commit') throw new Error('it is no commit')
  const author = content.sender.senderType === 'member' && leaves(group)[content.sender.leafIndex]
  if (author !== from) throw new Error('somebody else has written it')
  const state = { ...group, clientConfig: checking(isListed) }
  const { newState } = await mls.processPublicMessage(state, message.publicMessage, mls.emptyPskIndex, suite)
  if (newState.groupActiveState.kind === 'suspendedPendingReinit') throw new Error('it would end the group')
  return newState
}

/** @param {Group} group @param {string} line */
export async function encrypt (group, line) {
  const { newState, privateMessage } = await mls.createApplicationMessage(group, bytes(line), suite)
  return { group: newState, message: encode({ wireformat: 'mls_private_message', privateMessage }) }
}

/** @param {Group | undefined} group @param {string} from @param {string} encoded */
export async function decrypt (group, from, encoded) {
  const message = decode(encoded)
  if (message?.wireformat !== 'mls_private_message') throw new Error('it is no line')
  const line = message.privateMessage
  const epoch = line.epoch === group?.groupContext.epoch
    ? { ...group, ...group.keySchedule }
    : group?.historicalReceiverData.get(line.epoch)
  if (!group || !epoch) throw new Error('this device has no keys for its epoch')
  // ts-mls checks the signature of this leaf, but does not tell which one it was.
  const sender = await decryptSenderData(line, epoch.senderDataSecret, suite)
  if (!sender || leaves(epoch)[sender.leafIndex] !== from) throw new Error('somebody else has written it')
  const step = await mls.processPrivateMessage(group, line, mls.emptyPskIndex, suite)
  if (step.kind !== 'applicationMessage') throw new Error('it is no line')
  return { group: step.newState, line: text(step.message) }
}
