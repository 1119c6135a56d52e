// Runs a member of the MLS example in a page, and lets a test act as a dishonest member or as the thief of a device.

import { indexedDbStore, memoryStore } from "../../clients/js/dist/index.js";
import * as keys from "../../examples/mls/keys.js";
import { openMember } from "../../examples/mls/member.js";
import { stateIn } from "../../examples/mls/state.js";
import { decodeRatchetTree, encodeRatchetTree } from "../../examples/node_modules/ts-mls/dist/src/ratchetTree.js";
import { identityOf, readNote, saveNote } from "./device.js";

/** @param {string} name @param {string} relay @param {string} url The group's server. */
export function start(name, relay, url) {
  const [identity, store] = [identityOf(name), indexedDbStore(name)];
  const headers = { device: identity.id };
  const { inTurn, save } = stateIn(store, identity.id);
  /** @type {string[]} */
  const errors = [];
  /** @returns {Promise<Record<string, string>>} The lines by their ids, as a history that outlasts reloads. */
  const history = async () => (await readNote(name)) ?? {};
  const member = openMember(
    { urls: relay, identity, store, onError: ({ reason }) => errors.push(reason) },
    { url, headers },
    async ({ id, from, text }) => saveNote(name, { ...(await history()), [`${from} ${id}`]: text }),
  );

  /** Writes into the log what the example itself would not. @param {number} position @param {object} entry */
  const offer = (position, entry) => fetch(url, { method: "POST", headers, body: JSON.stringify({ position, entry }) });

  async function readLog() {
    const response = await fetch(url, { method: "POST", headers, body: JSON.stringify({ position: 0 }) });
    return /** @type {import("../../examples/mls/server.js").Log} */ (await response.json()).entries;
  }

  /** @param {import("../../examples/mls/state.js").State} state */
  function groupOf({ group }) {
    if (!group) throw new Error(`${name} has never been a member`);
    return group;
  }

  /** @param {string} id */
  async function forgePackage(id) {
    const { publicPackage } = await keys.newPackage(id, await keys.suite.signature.keygen());
    return keys.encode({ wireformat: "mls_key_package", keyPackage: publicPackage });
  }

  return {
    ...member,
    id: identity.id,
    errors,
    heard: () => inTurn(async () => Object.values(await history())),

    /** Returns a line without sending it. @param {string} line */
    write: (line) =>
      inTurn(async (state) => {
        const { group, message } = await keys.encrypt(groupOf(state), line);
        await save({ ...state, group });
        return message;
      }),
    /** @param {string} to @param {string} message */
    pass: (to, message) => member.client.send(to, message),

    /** Adds a key of its own under another device's id. @param {string} id */
    commitForgery: (id) =>
      inTurn(async (state) => {
        const { entry } = await keys.commit(groupOf(state), [keys.adding(id, await forgePackage(id))], () => true);
        await offer(state.position, entry);
      }),
    commitDamaged: () =>
      inTurn(async (state) => {
        const message = keys.decode((await keys.commit(groupOf(state), [], () => true)).entry.message);
        if (message?.wireformat !== "mls_public_message") throw new Error("a commit is a public message");
        message.publicMessage.auth.signature[0] ^= 1;
        await offer(state.position, { message: keys.encode(message) });
        await offer(state.position + 1, { message: "no MLS" });
      }),
    /** @param {string} id */
    publishForgery: (id) =>
      inTurn(async ({ position }) => offer(position, { message: await forgePackage(id), signatureKey: "another" })),

    /** Opens its welcome with a tree in which each parent has this list. @param {number[]} unmergedLeaves */
    joinAltered: (unmergedLeaves) =>
      inTurn(async ({ keyPackage }) => {
        const entry = (await readLog()).find(({ added }) => added === identity.id);
        const [tree] = decodeRatchetTree(Uint8Array.fromBase64(entry?.tree ?? ""), 0) ?? [];
        if (!tree || !keyPackage) throw new Error(`no welcome waits for ${name}`);
        for (const node of tree) if (node?.nodeType === "parent") node.parent.unmergedLeaves = unmergedLeaves;
        const altered = encodeRatchetTree(tree).toBase64();
        await keys.join(undefined, keyPackage, { ...entry, tree: altered }, () => true);
      }),

    /** What a thief reads with a copy of the store: of these lines, and through the welcomes and commits in the log. */
    async stolen(/** @type {[from: string, message: string][]} */ lines) {
      const copy = memoryStore();
      for (const [key, value] of await store.list("")) await copy.put(key, value);
      const { group, offer, keyPackage } = await stateIn(copy, identity.id).inTurn(async (state) => state);
      const groups = [group, offer?.changes.group];
      for (const entry of await readLog()) {
        const steps = groups.map((group) => group && keys.apply(group, entry.from, entry.message, () => true));
        steps.push(keyPackage && keys.join(undefined, keyPackage, entry, () => true));
        groups.push(...(await successes(steps)));
      }
      const opened = await successes(groups.flatMap((group) => lines.map((line) => keys.decrypt(group, ...line))));
      return [...new Set(opened.map(({ line }) => line))];
    },
  };
}

/** @template T @param {(Promise<T> | undefined)[]} attempts */
async function successes(attempts) {
  const results = await Promise.allSettled(attempts);
  return results.flatMap((result) => (result.status === "fulfilled" && result.value ? [result.value] : []));
}
