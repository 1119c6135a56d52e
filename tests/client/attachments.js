// The page's half of attachments.py.

import { sha256 } from "../../clients/js/node_modules/@noble/hashes/sha2.js";
import { connect } from "../../clients/js/dist/index.js";
import { identityOf } from "./device.js";

/** @typedef {{ urls: string[], tokens: string[], timeoutMs: number }} Setup The lists are for Alice and for Bob. */

const NAMES = ["alice", "bob"];
const IDS = NAMES.map((name) => identityOf(name).id);
/** This is no multiple of the time of a chunk, so the messages meet the queue at every length. */
const MESSAGE_INTERVAL_MS = 470;
const OFFER_BYTES = 7000;

/** @type {number[]} */
const delays = [];
let handle = "";

/** @param {Setup} setup */
async function connectBoth({ urls, tokens }) {
  const clients = NAMES.map((name, index) => connect({
    urls: urls[index],
    token: tokens[index],
    identity: identityOf(name),
    onMessage: (message) => delays.push(performance.now() - Number(message.text())),
    onAttachment: ({ attachment }) => (handle ||= attachment.handle),
  }));
  await Promise.all(clients.map((client) => client.caughtUp()));
  return clients;
}

/** @param {() => unknown} condition @param {AbortSignal} signal */
async function until(condition, signal) {
  for (; !condition(); signal.throwIfAborted()) await new Promise((resolve) => setTimeout(resolve, 10));
}

const pickedFile = () => /** @type {File} */ (globalThis.document.querySelector("input")?.files?.[0]);
const savedFile = async () => (await navigator.storage.getDirectory()).getFileHandle("saved", { create: true });

/** @param {Setup} setup */
export async function upload(setup) {
  const [[alice, bob], signal] = [await connectBoth(setup), AbortSignal.timeout(setup.timeoutMs)];
  await alice.sendAttachment([IDS[1]], pickedFile(), { signal });
  await until(() => handle, signal);
  await Promise.all([alice.close(), bob.close()]);
}

/** @param {Setup} setup */
export async function save(setup) {
  const [[alice, bob], signal] = [await connectBoth(setup), AbortSignal.timeout(setup.timeoutMs)];
  await bob.attachment(handle).stream({ signal }).pipeTo(await (await savedFile()).createWritable());
  await Promise.all([alice.close(), bob.close()]);
}

export async function hashSaved() {
  const [hash, file] = [sha256.create(), await (await savedFile()).getFile()];
  await file.stream().pipeTo(new WritableStream({ write: (piece) => void hash.update(piece) }));
  return [...hash.digest()];
}

/** Alice uploads while Bob downloads, so her messages to him cross two busy lines. @param {Setup} setup */
export async function talk(setup) {
  const [[alice, bob], signal] = [await connectBoth(setup), AbortSignal.timeout(setup.timeoutMs)];
  /** @type {Promise<unknown>[]} */
  const sends = [];
  const timer = setInterval(() => {
    const now = String(performance.now());
    sends.push(alice.send(IDS[1], now), alice.send(IDS[1], now.padEnd(OFFER_BYTES), { lifetimeMs: setup.timeoutMs }));
  }, MESSAGE_INTERVAL_MS);
  await Promise.all([
    alice.sendAttachment([IDS[1]], pickedFile(), { signal }),
    bob.attachment(handle).stream({ signal }).pipeTo(new WritableStream()),
  ]).finally(() => clearInterval(timer));
  await Promise.all([...sends, until(() => delays.length === sends.length, signal)]);
  await Promise.all([alice.close(), bob.close()]);
  return delays;
}
