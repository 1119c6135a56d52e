// Keeps Yjs documents the same on the devices of their members, which need never be online together.
//
// A message is a line of JSON that names its document, followed by a Yjs update. A device sends its own edits in
// batches, and notes in its store how much each other device has been sent, so a start sends only what is new. Mail can
// expire or be lost, so a device also *asks*: it tells the others what it has, and they answer with the difference.

import { connect } from 'waystation-client'
import * as Y from 'yjs'

/** Each batch takes room in the mailbox of an absent device, so they are frequent only while somebody else is there. */
const BATCH_EVERY_MS = { inCompany: 100, alone: 2000 }
const COMPANY_MS = 60_000
const CLOSE_MS = 10_000
/** A question is for the devices that are online. Only now and then may one wait, or they would fill a mailbox. */
const QUESTION_LIFETIME_MS = 60_000
const WAITING_QUESTION_EVERY_MS = { usually: 7 * 86_400_000, withGap: 3_600_000 }
/** The limit for mail that no open document takes. Each message counts 1 kB more than its size. */
const MAX_HELD_BYTES = 64_000_000
/** The name is part of the store's keys, whose length is limited. */
const MAX_NAME_BYTES = 60

/** @typedef {import('waystation-client').Options & { store: import('waystation-client').Store }} Options */
/** @typedef {Map<number, number>} Vector A state vector: how many edits of each author a document has. */
/** @typedef {{ vector: number[], digest: number, isReply?: boolean }} Question */
/** @typedef {{ name: string, question?: Question, isBrief?: boolean }} Header */
/** @typedef {{ askedAt: number, digest?: number, sent: Record<string, number[]>, behind: string[] }} Progress */

/** Clients with one identity would take each other's mail, so all documents share one. @type {Map<string, Device>} */
const devices = new Map()

/**
 * Shares a document with its members, until `close()` is called on the result.
 * @param {Y.Doc} doc as it was saved. Its `guid` is its name, which must be the same on all devices
 * @param {string[]} members the ids of all devices that may read and edit it
 * @param {Options} options of `connect`, with a store. Those of an identity's first open document apply to all
 * @param {(update: Uint8Array) => unknown} save makes an update durable, whether it is this device's or another's
 */
export function share (doc, members, options, save) {
  if (!options.store) throw new Error('a store is needed, or each start would send the whole document')
  if (!isName(doc.guid)) throw new Error(`the guid of a document may have at most ${MAX_NAME_BYTES} bytes`)
  const { id } = options.identity
  const known = devices.get(id)
  const device = known && known.client.state.status !== 'closed' ? known : new Device(options)
  devices.set(id, device)
  return new Sharing(device, doc, new Set(members.filter((member) => member !== id)), save)
}

/** The client of one identity. It passes each message to its document, or holds it until that is shared. */
class Device {
  /** @type {Set<Sharing>} */
  documents = new Set()
  /** The size of each held message by its key, the oldest first. @type {Map<string, number>} */
  #held = new Map()
  /** @type {Promise<void> | undefined} */
  #counted
  #handedOver = Promise.resolve()

  /** @param {Options} options */
  constructor (options) {
    this.store = options.store
    this.prefix = `documents.${options.identity.id.slice(0, 16)}`
    this.client = connect({ ...options, onMessage: ({ from, data }) => this.#receive(from, data) })
  }

  /** @param {string} from @param {Uint8Array} data */
  async #receive (from, data) {
    const message = decode(data)
    // A handler that throws is retried, and would hold up this sender for ever.
    if (!isName(message.header?.name)) return console.warn('Dropped a malformed message of', from)
    const { name, isBrief } = message.header
    const document = this.documents.values().find((one) => one.doc.guid === name && one.takes(from))
    if (document) await document.receive(from, message)
    else if (!isBrief) await this.#hold(name, from, data)
  }

  /**
   * The document may be opened later or in another tab, and the sender may be a member of whom this device has not
   * heard yet. Beyond the limit the oldest message goes, which its sender can replace when it is asked.
   * @param {string} name @param {string} from @param {Uint8Array} data
   */
  async #hold (name, from, data) {
    await (this.#counted ??= this.#countHeld().catch(warn))
    const key = `${this.prefix}.held.${hex(name)}.${from}.${Date.now()}-${Math.random().toString(36).slice(2, 10)}`
    await this.store.put(key, data)
    this.#held.set(key, data.length + 1000)
    let bytes = this.#held.values().reduce((sum, size) => sum + size)
    for (const [oldest, size] of this.#held) {
      if (bytes <= MAX_HELD_BYTES) break
      await this.#drop(oldest)
      bytes -= size
    }
    const tabs = this.channelOf(name)
    tabs.postMessage({ isHeld: true })
    tabs.close()
  }

  async #countHeld () {
    const timeOf = (/** @type {string} */ key) => parseInt(key.slice(key.lastIndexOf('.') + 1))
    const held = (await this.store.list(`${this.prefix}.held.`)).sort(([a], [b]) => timeOf(a) - timeOf(b))
    this.#held = new Map(held.map(([key, data]) => [key, data.length + 1000]))
  }

  /** Gives a document what its members have sent to it meanwhile. @param {Sharing} document */
  handOver (document) {
    return (this.#handedOver = this.#handedOver.catch(() => {}).then(() => this.#handOver(document)))
  }

  /** @param {Sharing} document */
  async #handOver (document) {
    const prefix = `${this.prefix}.held.${hex(document.doc.guid)}.`
    for (const [key, data] of await this.store.list(prefix)) {
      const [from] = key.slice(prefix.length).split('.')
      if (!document.takes(from)) continue
      await document.receive(from, decode(data))
      await this.#drop(key)
    }
  }

  /** @param {string} key */
  async #drop (key) {
    await this.store.delete(key)
    this.#held.delete(key)
  }

  /** A message reaches only one tab of a device, so tabs tell each other. @param {string} name */
  channelOf (name) {
    return new BroadcastChannel(`${this.prefix}.${name}`)
  }
}

/** One open document, and what each of the other members has been sent of it. */
class Sharing {
  #device
  #others
  #save
  #key
  #tabs
  /** The local edits since the last batch. @type {Uint8Array[]} */
  #edits = []
  /** What each member has, or will find in its mailbox. @type {Map<string, Vector>} */
  #sent = new Map()
  /** The members that lack more than the next batch. @type {Set<string>} */
  #behind = new Set()
  /** Members with a full mailbox. Each gets one update for all that it misses, so nothing piles up here. */
  #paused = new Set()
  /** The last unanswered question of each member. @type {Map<string, Question>} */
  #questions = new Map()
  #hasToAsk = true
  #hadGap = false
  #askedAt = 0
  #heardAt = -Infinity
  #batchAt = -Infinity
  #isScheduled = false
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer
  #loaded
  /** Resolves when the last batch is in the client's outbox, and the store says so. @type {Promise<unknown>} */
  #queued
  /** Resolves when the relay has answered that batch. Slow lines and rate limits thus make batches larger. */
  #answered
  /** @type {Promise<void> | undefined} */
  #closing

  /**
   * @param {Device} device @param {Y.Doc} doc @param {Set<string>} others
   * @param {(update: Uint8Array) => unknown} save
   */
  constructor (device, doc, others, save) {
    for (const other of device.documents) {
      const isSame = other.#others.symmetricDifference(others).size === 0
      if (other.doc.guid === doc.guid && !isSame) throw new Error(`${doc.guid} is shared with other members already`)
    }
    this.doc = doc
    this.client = device.client
    this.#device = device
    this.#others = others
    this.#save = save
    this.#key = `${device.prefix}.sent.${hex(doc.guid)}.`
    this.#queued = this.#loaded = this.#load(vectorOf(doc), digestOf(doc))
    // The backlog may say that others have more than the store knows.
    this.#answered = /** @type {Promise<unknown>} */ (this.caughtUp().catch(() => {}))
    device.documents.add(this)

    doc.on('update', this.#edited)
    this.#tabs = device.channelOf(doc.guid)
    this.#tabs.onmessage = ({ data: { update, isEdit, isNew, isHeld } }) => {
      if (isHeld) return void device.handOver(this).catch(warn)
      Y.applyUpdate(doc, update, this)
      // The other tab may be closed before its next batch, so this one sends the edit too. Yjs ignores what it has.
      if (isEdit) this.#edits.push(update)
      if (isNew) this.#tabs.postMessage({ update: Y.encodeStateAsUpdate(doc) })
      this.#schedule()
    }
    this.#tabs.postMessage({ update: Y.encodeStateAsUpdate(doc), isNew: true })
    this.#schedule()
  }

  /** The client's pending sends, of all documents. */
  get outbox () {
    return this.client.outbox
  }

  /** Resolves like the client's `caughtUp`, when the document has the edits that were waiting. */
  async caughtUp () {
    const backlog = await this.client.caughtUp()
    await this.#loaded
    await this.#device.handOver(this)
    return backlog
  }

  /** Sends the last edits, or leaves them in the store for the next start. The last document closes the client. */
  close () {
    return (this.#closing ??= this.#close())
  }

  /** @param {string} sender */
  takes (sender) {
    return !this.#closing && this.#others.has(sender)
  }

  /** @param {string} from @param {{ header: Header, update: Uint8Array }} message */
  async receive (from, { header: { question }, update }) {
    await this.#loaded
    if (this.#isAlone) {
      clearTimeout(this.#timer)
      this.#isScheduled = false
    }
    this.#heardAt = performance.now()
    this.#schedule()
    try {
      if (question) {
        this.#sent.set(from, Y.decodeStateVector(Uint8Array.from(question.vector)))
        this.#questions.set(from, question)
      }
      if (update.length > 0) {
        Y.applyUpdate(this.doc, update, this)
        const has = new Map(this.#sent.get(from))
        Y.parseUpdateMeta(update).to.forEach((clock, author) => has.set(author, Math.max(clock, has.get(author) ?? 0)))
        this.#sent.set(from, has)
      }
    } catch (error) {
      return console.warn('Dropped a malformed update:', error)
    }
    if (update.length === 0) return
    // Yjs has no event for an update that must wait for an earlier one, so the tabs get it as it came.
    if (!this.#closing) this.#tabs.postMessage({ update })
    // The relay deletes the update when this returns.
    await this.#save(update)
  }

  /** Compares the document as it was shared with that of the last run. @param {Vector} own @param {number} digest */
  async #load (own, digest) {
    const [[, saved] = []] = await this.#device.store.list(this.#key).catch((error) => warn(error) ?? [])
    /** @type {Progress} */
    const progress = (saved && decode(saved).header) ?? { askedAt: 0, sent: {}, behind: [] }
    this.#askedAt = progress.askedAt
    for (const id of this.#others) {
      const sent = Y.decodeStateVector(Uint8Array.from(progress.sent[id] ?? [0]))
      this.#sent.set(id, sent)
      const isCurrent = progress.digest === digest && id in progress.sent && !progress.behind.includes(id)
      if (!isCurrent && own.size > 0) this.#behind.add(id)
      // This device has lost edits, or was restored from an older copy.
      if (sent.entries().some(([author, clock]) => clock > (own.get(author) ?? 0))) this.#askedAt = 0
    }
  }

  /** @param {Uint8Array} update @param {unknown} origin */
  #edited = (update, origin) => {
    if (origin === this) return
    this.#edits.push(update)
    this.#tabs.postMessage({ update, isEdit: true })
    this.#schedule()
    Promise.resolve(update).then(this.#save).catch(warn)
  }

  get #isAlone () {
    return performance.now() - this.#heardAt > COMPANY_MS
  }

  #schedule () {
    if (this.#isScheduled || this.#closing) return
    this.#isScheduled = true
    const due = this.#batchAt + BATCH_EVERY_MS[this.#isAlone ? 'alone' : 'inCompany']
    this.#timer = setTimeout(async () => {
      await this.#answered
      if (!this.#closing) await this.#flush()
    }, Math.max(0, due - performance.now()))
  }

  #flush () {
    return (this.#queued = this.#queued.then(() => this.#sendBatch()).catch(warn))
  }

  async #sendBatch () {
    this.#isScheduled = false
    this.#batchAt = performance.now()
    if (this.client.state.status === 'closed') return
    const [edits, own, digest] = [this.#edits.splice(0), vectorOf(this.doc), digestOf(this.doc)]
    const batch = edits.length > 0 ? Y.mergeUpdates(edits) : undefined
    const { asks, mayWait } = this.#decideToAsk()

    /** Members that get the same message share one upload. @type {Map<string, string[]>} */
    const groups = new Map()
    for (const id of this.#others) {
      const question = this.#questions.get(id)
      const differs = question !== undefined && question.digest !== digest
      this.#questions.delete(id)
      if (differs || (batch && this.#paused.has(id))) this.#behind.add(id)
      if (this.#paused.has(id)) continue
      // Either side may be the one that lacks something, so an answer asks back.
      const isReply = differs && !question.isReply
      const since = this.#behind.delete(id) ? bytesOf(this.#sent.get(id)) : undefined
      const kind = JSON.stringify({ since, isReply })
      if (since || batch || asks) groups.set(kind, [...(groups.get(kind) ?? []), id])
    }
    const sends = [...groups].map(([kind, ids]) => {
      const { since, isReply } = JSON.parse(kind)
      const update = since ? Y.encodeStateAsUpdate(this.doc, Uint8Array.from(since)) : batch
      const question = asks || isReply ? { vector: bytesOf(own), digest, isReply } : undefined
      return this.#send(ids, { name: this.doc.guid, question, isBrief: !update && !mayWait }, update)
    })
    for (const id of this.#others) if (!this.#behind.has(id)) this.#sent.set(id, own)
    this.#answered = Promise.all(sends.map(({ answered }) => answered))

    await Promise.all(sends.map(({ queued }) => queued))
    const sent = Object.fromEntries([...this.#sent].map(([id, vector]) => [id, bytesOf(vector)]))
    await this.#device.store.put(this.#key, encode({ askedAt: this.#askedAt, digest, sent, behind: [...this.#behind] }))
  }

  /** A device asks at each start, and when it has got an edit that builds on a missing one. */
  #decideToAsk () {
    const hasGap = Boolean(this.doc.store.pendingStructs ?? this.doc.store.pendingDs)
    const mayWait = Math.abs(Date.now() - this.#askedAt) > WAITING_QUESTION_EVERY_MS[hasGap ? 'withGap' : 'usually']
    const asks = mayWait || this.#hasToAsk || (hasGap && !this.#hadGap)
    if (mayWait) this.#askedAt = Date.now()
    this.#hasToAsk = false
    this.#hadGap = hasGap
    return { asks, mayWait }
  }

  /** @param {string[]} ids @param {Header} header @param {Uint8Array} [update] */
  #send (ids, header, update) {
    const before = new Map(this.#sent)
    /** The next start sends what the member lacks. @param {string} id @param {{ reason: string }} error */
    const fail = (id, error) => {
      // A closed client leaves its sends in the store.
      if (error.reason === 'closed') return
      if (update) {
        warn(error)
        this.#sent.set(id, before.get(id) ?? new Map())
        this.#behind.add(id)
        this.#paused.add(id)
      } else this.#paused.delete(id)
      this.#schedule()
    }
    const { promise: isSaved, resolve } = Promise.withResolvers()
    const onProgress = () => resolve(true)
    const options = { wake: false, onProgress, lifetimeMs: header.isBrief ? QUESTION_LIFETIME_MS : undefined }
    const answered = this.client.sendToMany(ids, encode(header, update), options).then((copies) => {
      for (const copy of copies) {
        if (copy.status === 'failed') fail(copy.to, copy.error)
        if (copy.status !== 'waiting') continue
        this.#paused.add(copy.to)
        copy.result.then(() => this.#paused.delete(copy.to) && this.#schedule(), (error) => fail(copy.to, error))
      }
    }, (error) => ids.forEach((id) => fail(id, error)))
    return { answered, queued: Promise.race([isSaved, answered]) }
  }

  async #close () {
    this.doc.off('update', this.#edited)
    this.#tabs.close()
    clearTimeout(this.#timer)
    const earlier = this.#answered
    await this.#flush()
    const answered = Promise.all([earlier, this.#answered]).then(() => true)
    const deadline = performance.now() + CLOSE_MS
    while (this.client.state.status === 'connected' && performance.now() < deadline) {
      if (await Promise.race([answered, new Promise((resolve) => setTimeout(resolve, 50))])) break
    }
    // The relay may have refused a copy, which the store has to know.
    await this.#flush()
    this.#device.documents.delete(this)
    if (this.#device.documents.size === 0) await this.client.close()
  }
}

/** @param {object} header @param {Uint8Array} [update] */
function encode (header, update = new Uint8Array()) {
  const line = new TextEncoder().encode(`${JSON.stringify(header)}\n`)
  const data = new Uint8Array(line.length + update.length)
  data.set(line)
  data.set(update, line.length)
  return data
}

/** A malformed message has no header. @param {Uint8Array} data */
function decode (data) {
  const update = data.subarray(data.indexOf(0x0a) + 1)
  try {
    return { header: JSON.parse(new TextDecoder().decode(data.subarray(0, data.length - update.length))), update }
  } catch {
    return { header: undefined, update }
  }
}

/** @param {unknown} name */
function isName (name) {
  return typeof name === 'string' && hex(name).length <= 2 * MAX_NAME_BYTES
}

/** @param {string} text */
function hex (text) {
  return new TextEncoder().encode(text).toHex()
}

/** @param {Y.Doc} doc */
function vectorOf (doc) {
  return Y.decodeStateVector(Y.encodeStateVector(doc))
}

/** @param {Vector} [vector] */
function bytesOf (vector = new Map()) {
  return [...Y.encodeStateVector(vector)]
}

/** A state vector does not count deletions, so documents are compared by a hash (FNV-1a) of both. @param {Y.Doc} doc */
function digestOf (doc) {
  return Y.encodeSnapshot(Y.snapshot(doc)).reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5)
}

/** @param {unknown} error @returns {undefined} */
function warn (error) {
  console.warn('An update was not saved or sent:', error)
}
