// One side of an exchange, for Node and browsers: it sends by a plan, and reports all that the library tells it.

import { connect, fetchWaiting, Identity } from "../../../../clients/js/dist/index.js";
import { contents, describe } from "./contents.js";
import { club } from "./members.js";

/**
 * @typedef {object} Plan
 * @property {string[]} urls
 * @property {string[]} allUrls
 * @property {string} secret
 * @property {string} partnerSecret
 * @property {number} messages
 * @property {number} files
 * @property {number} fileBytes
 * @property {number} filePhase the share of the time between two files that passes before the first
 * @property {number} seconds
 * @property {number} rounds the number of writers who come to the club
 * @property {string[]} devices the names of the club's devices
 */

// With the default timeout a client would sit out every pause. With this one it leaves a paused node, which later wakes
// up and stores what the client has meanwhile repeated elsewhere.
const ANSWER_TIMEOUT_MS = 3000;
const NOTICE = { lifetimeMs: 10_000, wake: false, onWaiting() {} };
// On a busy machine all other notices may expire behind a file, but this one must arrive.
const FIRST_NOTICE = { ...NOTICE, lifetimeMs: 3_600_000 };
const MESSAGES_PER_NOTICE = 10;
const NUMBER_BYTES = 4;
const MAX_MESSAGE_BYTES = 2000;

/**
 * Starts the exchange, until its result is closed.
 * @param {Plan} plan
 * @param {(name: string) => import("../../../../clients/js/dist/index.js").Store} openStore
 * @param {(line: string) => void} print
 */
export function exchange(plan, openStore, print) {
  /** @param {string} kind @param {object} members */
  function note(kind, members) {
    print(JSON.stringify({ is: kind, wall: wallSeconds(), ...members }));
  }

  const store = openStore("exchange");
  const identity = Identity.fromSecret(plan.secret);
  const partner = Identity.fromSecret(plan.partnerSecret).id;
  const client = connect({
    urls: plan.urls,
    identity,
    store,
    answerTimeoutMs: ANSWER_TIMEOUT_MS,
    onMessage: (message) => receive("deliver", message),
    onAttachment: (message) => startDownload("first", message),
    onError: (error) => note("error", { reason: error.reason, what: String(error) }),
    onState: ({ status, url, reason }) => note(status, { url, reason }),
  });

  // A second device is the third member of the partner's group. It tries the nodes in the opposite order.
  const second = connect({
    urls: plan.urls.toReversed(),
    identity: secondDevice(plan.secret),
    store,
    answerTimeoutMs: ANSWER_TIMEOUT_MS,
    onMessage: (message) => receive("copy", message),
    onAttachment: (message) => startDownload("second", message),
    onError: (error) => error.reason === "unavailable" || note("error", { what: String(error) }),
    onState() {},
  });
  const group = [partner, secondDevice(plan.partnerSecret).id];
  const members = club(plan, openStore, ANSWER_TIMEOUT_MS, note);

  /** @param {string} kind @param {import("../../../../clients/js/dist/index.js").Message} message */
  async function receive(kind, { from, sequence, data }) {
    if (data.length === 0) note("notice", { as: kind, sequence });
    else note(kind, { from, sequence, ...(await describe(data)) });
  }

  /** @param {number} number @param {Uint8Array} data @param {boolean} isForGroup */
  async function send(number, data, isForGroup) {
    // The promise also waits for the client's own store, so the last progress has the time of the relay's answer.
    let wall = 0;
    /** @type {import("../../../../clients/js/dist/index.js").SendOptions} */
    const options = {
      onProgress: () => (wall = wallSeconds()),
      onWaiting: (reason) => note("waiting", { number, reason }),
    };
    if (!isForGroup) return note("stored", { number, url: (await client.send(partner, data, options)).url, wall });
    // The progress of a group may be that of the other copy, so its time is only known to be no later than now.
    const [first, other] = await client.sendToMany(group, data, options);
    note("stored", { number, url: (await first.result).url });
    await other.result;
    note("stored-for-group", { item: number });
  }

  /** @param {string} device @param {import("../../../../clients/js/dist/index.js").AttachmentMessage} message */
  function startDownload(device, { from, attachment }) {
    async function download() {
      const data = new Uint8Array(await new Response(attachment.stream({ onWaiting() {} })).arrayBuffer());
      await attachment.release();
      note("download", { device, from, name: attachment.name, ...(await describe(data)) });
    }
    const subject = { device, item: attachment.name };
    note("found", subject);
    download().catch((error) => {
      if (error.reason === "not_found") note("gone", subject);
      note("error", { what: String(error) });
    });
  }

  /** Sends the group an attachment beside each file. @param {number} number */
  async function attach(number) {
    const [data, name] = [contents(number, plan.fileBytes), `${number}.bin`];
    note("attach", { from: identity.id, name, ...(await describe(data)) });
    const { copies } = await client.sendAttachment(group, new Blob([data]), { name, onWaiting() {} });
    await Promise.all(copies.map(({ result }) => result));
    note("stored-for-group", { item: name });
  }

  /** @param {typeof NOTICE} options */
  async function sendNotice(options) {
    for (const { result } of await client.sendToMany(group, "", options)) {
      result.catch((error) => error.reason === "expired" || note("error", { what: String(error) }));
    }
  }

  async function sendAll() {
    const began = performance.now();
    for (const [number, { share, bytes, isForGroup }] of timetable(plan).entries()) {
      const earlyMs = began + share * plan.seconds * 1000 - performance.now();
      if (earlyMs > 0) await new Promise((resolve) => setTimeout(resolve, earlyMs));
      const data = contents(number, bytes);
      note("send", { from: identity.id, isForGroup, ...(await describe(data)) });
      if (number % MESSAGES_PER_NOTICE === 0) void sendNotice(number === 0 ? FIRST_NOTICE : NOTICE);
      if (bytes === plan.fileBytes) attach(number).catch((error) => note("error", { what: String(error) }));
      send(number, data, isForGroup).catch((error) => note("rejected", { number, what: String(error) }));
    }
  }

  /** Reports what a mailbox still holds, which is too late to count. @param {string} device @param {Identity} owner */
  async function visit(device, owner) {
    const wall = wallSeconds();
    const { complete } = await fetchWaiting({
      urls: plan.urls,
      identity: owner,
      store,
      onMessage: async ({ data }) => data.length > 0 && note("found", { device, item: (await describe(data)).number }),
      onAttachment: ({ attachment }) => note("found", { device, item: attachment.name }),
      onState() {},
    });
    if (complete) note("read-to-end", { device, wall });
  }

  /** @param {boolean} hasStalled */
  async function close(hasStalled) {
    await Promise.all([client.close(), second.close(), members.close()]);
    if (hasStalled) await Promise.all([visit("first", identity), visit("second", secondDevice(plan.secret))]);
  }

  sendAll().catch((error) => note("error", { what: String(error) }));
  return { close };
}

/** @param {string} secret */
function secondDevice(secret) {
  return Identity.fromSecret([...secret].reverse().join(""));
}

function wallSeconds() {
  return (performance.timeOrigin + performance.now()) / 1000;
}

/** The size of each message, and the share of the run after which it is due. @param {Plan} plan */
function timetable(plan) {
  const messages = Array.from({ length: plan.messages }, (_, index) => ({
    share: index / plan.messages,
    bytes: NUMBER_BYTES + (index % (MAX_MESSAGE_BYTES - NUMBER_BYTES)),
    isForGroup: index % 3 === 0,
  }));
  const files = Array.from({ length: plan.files }, (_, index) => ({
    share: (index + plan.filePhase) / plan.files,
    bytes: plan.fileBytes,
    isForGroup: index % 2 === 0,
  }));
  return [...messages, ...files].sort((first, second) => first.share - second.share);
}
