// A club whose devices learn its members from the founder's announcements, and block everybody else.

import { connect, Identity } from "../../../../clients/js/dist/index.js";
import { contents, describe } from "./contents.js";

/** @typedef {import("../../../../clients/js/dist/index.js").Options} Options */
/** @typedef {(kind: string, members: object) => void} Note */

const ROLES = ["member", "leaver", "member", "stranger"];
// A file has two chunks.
const FILE_BYTES = 300_000;
const LATE_DOWNLOAD_MS = 10_000;
const SLOW_MS = 50;
// This is longer than the default of `stallTimeoutMs`.
const FIRST_WRITE_MS = 2500;
const DISK_FULL = new Error("the disk is full");
// The checks judge these by what arrives in the end.
const HARMLESS = ["unavailable", "closed", "aborted"];

/**
 * Runs the club until its result is closed. Each round has a new writer, who may be at any node.
 * @param {import("./exchange.js").Plan} plan
 * @param {(name: string) => import("../../../../clients/js/dist/index.js").Store} openStore
 * @param {number} answerTimeoutMs
 * @param {Note} note
 */
export function club(plan, openStore, answerTimeoutMs, note) {
  /** @param {any} error */
  function onError(error) {
    const causes = [error, error.cause, error.cause?.cause];
    if (causes.some((cause) => cause === DISK_FULL || HARMLESS.includes(cause?.reason))) return;
    note("error", { what: `in the club: ${causes.filter(Boolean).join(", ")}` });
  }

  /** @param {Pick<Options, "identity"> & Partial<Options>} options */
  function open(options) {
    const first = Math.floor(Math.random() * plan.allUrls.length);
    const urls = [...plan.allUrls.slice(first), ...plan.allUrls.slice(0, first)];
    const client = connect({ urls, answerTimeoutMs, onError, onState() {}, ...options });
    clients.add(client);
    return client;
  }

  /** @type {Set<ReturnType<typeof connect>>} */
  const clients = new Set();
  let isClosed = false;
  const founderKey = Identity.generate();
  const founder = open({ identity: founderKey, urls: plan.urls });
  const devices = plan.devices.map(startDevice);
  const ids = devices.map(({ id }) => id);

  /** Resolves never, if the club closes meanwhile. @param {number} ms @returns {Promise<void>} */
  function idle(ms) {
    return new Promise((resolve) => setTimeout(() => isClosed || resolve(), ms));
  }

  /** @param {string} device `steady` stays online, the others come and go, and `slow` does everything slowly. */
  function startDevice(device) {
    const [identity, members, handled] = [Identity.generate(), new Set([founderKey.id]), new Set()];
    const [store, isSlow] = [openStore(device), device === "slow"];

    /** @param {string} item @param {object} facts */
    function handle(item, facts) {
      handled.add(item);
      note("handled", { device, item, ...facts });
    }

    /** @param {string} sender */
    function isBlocked(sender) {
      if (!members.has(sender)) note("blocked", { device, sender });
      return !members.has(sender);
    }

    /** @param {import("../../../../clients/js/dist/index.js").Message} message */
    async function onMessage({ from, text }) {
      if (isSlow) await sleep(SLOW_MS);
      const [, verb, id] = text().split(" ");
      if (from === founderKey.id) members[verb === "joins" ? "add" : "delete"](id);
      handle(text(), { from });
    }

    /** @param {import("../../../../clients/js/dist/index.js").AttachmentMessage} message */
    async function save({ from, attachment }) {
      if (!handled.has(attachment.name)) {
        const data = await new Response(attachment.stream({ onWaiting() {} })).arrayBuffer();
        handle(attachment.name, { from, digest: (await describe(new Uint8Array(data))).digest });
      }
      await attachment.release();
    }

    /** @param {number} start */
    function connectDevice(start) {
      const before = new Set(handled);
      let writes = 0;
      /** @type {typeof store.put} */
      const put = (key, value) => store.put(key, value).then(() => sleep(writes++ ? SLOW_MS : FIRST_WRITE_MS));
      return open({
        identity,
        store: isSlow ? { ...store, put } : store,
        isBlocked: isSlow ? (sender) => sleep(SLOW_MS).then(() => isBlocked(sender)) : isBlocked,
        onState: ({ status, url }) => note("device", { device, start, status, url }),
        onMessage,
        async onAttachment(message) {
          if (device === "steady") return void idle(LATE_DOWNLOAD_MS).then(() => save(message)).catch(onError);
          const round = parseInt(message.attachment.name);
          // Only a start after the sender's next line mends the download, so that line has to pass the file.
          if (round % ROLES.length > 0 || before.has(`${round} after`)) return save(message);
          const cancel = new AbortController();
          const write = () => (isSlow ? cancel.abort() : Promise.reject(DISK_FULL));
          const stream = message.attachment.stream({ signal: cancel.signal, onWaiting() {} });
          note("download-fails", { device, start, from: message.from, item: message.attachment.name });
          await stream.pipeTo(new WritableStream({ write }));
        },
      });
    }

    async function comeAndGo() {
      for (let start = 0; ; start++) {
        const client = connectDevice(start);
        if (device === "steady") return;
        await idle(6000 + 6000 * Math.random());
        await client.close();
        await idle(5000 * Math.random());
      }
    }

    comeAndGo().catch(onError);
    return { id: identity.id, handled };
  }

  /** @param {typeof founder} client @param {{ from: string, role: string }} writer @param {string} item */
  async function write(client, writer, item) {
    const data = item.endsWith("file") ? contents(0, FILE_BYTES) : undefined;
    const copies = data
      ? (await client.sendAttachment(ids, new Blob([data]), { name: item, onWaiting() {} })).copies
      : await client.sendToMany(ids, item, { onWaiting() {} });
    const [{ url }] = await Promise.all(copies.map(({ result }) => result));
    note("written", { ...writer, item, url, digest: data && (await describe(data)).digest });
  }

  /** @param {string[]} items */
  async function handledEverywhere(items) {
    while (!devices.every(({ handled }) => items.every((item) => handled.has(item)))) await idle(200);
  }

  /** @param {number} round */
  async function play(round) {
    await idle((round / plan.rounds) * plan.seconds * 1000);
    const [identity, role] = [Identity.generate(), ROLES[round % ROLES.length]];
    const [from, client] = [identity.id, open({ identity })];
    /** @param {string} verb */
    const announce = (verb) => write(founder, { from: founderKey.id, role: "member" }, `${round} ${verb} ${from}`);
    const items = ["before", "file", "after"].map((word) => `${round} ${word}`);
    if (role !== "stranger") await announce("joins");
    for (const item of items) await write(client, { from, role: role === "stranger" ? role : "member" }, item);
    if (role !== "stranger") await handledEverywhere(items);
    if (role === "leaver") {
      // A departure may overtake her lines, and a line her departure, so each waits until the other is handled.
      await announce("leaves");
      await handledEverywhere([`${round} leaves ${from}`]);
      await write(client, { from, role }, `${round} late`);
    }
    await client.close();
    note("round-over", { round });
  }

  for (let round = 0; round < plan.rounds; round++) play(round).catch(onError);
  return {
    async close() {
      isClosed = true;
      await Promise.all([...clients].map((client) => client.close()));
    },
  };
}

/** @param {number} ms @returns {Promise<void>} */
function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
