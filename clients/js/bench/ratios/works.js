/** What the library is measured on, in Node and in a page alike. */

import { connect, Identity } from "../../dist/index.js";

/** @typedef {(name: string, work: () => Promise<unknown>) => Promise<void>} Measure */

export const TEXT = new Uint8Array(256);
export const FILE_BYTES = 50_000_000;

/**
 * Sends so many messages at once, and then fetches them as a backlog.
 * @param {Measure} measure @param {string} urls @param {number} count
 * @param {import("../../dist/index.js").Store} [store]
 */
export async function messages(measure, urls, count, store) {
  const [sender, identity] = [connect({ urls, identity: Identity.generate(), store }), Identity.generate()];
  await sender.caughtUp();
  await measure("sends", () => Promise.all(Array.from({ length: count }, () => sender.send(identity.id, TEXT))));
  await sender.close();
  let received = 0;
  await measure("backlog", async () => {
    const recipient = connect({ urls, identity, store, onMessage: () => void received++ });
    await recipient.caughtUp();
    await recipient.close();
  });
  if (received !== count) throw new Error(`${received} of ${count} messages have come`);
}

/** @param {Measure} measure @param {string} urls */
export async function attachment(measure, urls) {
  const [identity, file] = [Identity.generate(), new Blob([new Uint8Array(FILE_BYTES)])];
  const sender = connect({ urls, identity: Identity.generate() });
  await measure("upload", () => sender.sendAttachment([identity.id], file));
  await sender.close();
  await measure("download", async () => {
    const onAttachment = ({ attachment }) => attachment.stream().pipeTo(new WritableStream());
    const recipient = connect({ urls, identity, onMessage() {}, onAttachment });
    const { reason } = await recipient.caughtUp();
    await recipient.close();
    if (reason) throw new Error(`the download has failed: ${reason}`);
  });
}

/** @param {Measure} measure @param {string} urls @param {string[]} ids */
export async function group(measure, urls, ids) {
  const sender = connect({ urls, identity: Identity.generate() });
  await sender.caughtUp();
  await measure("group", async () => {
    for (const { result } of await sender.sendToMany(ids, TEXT)) await result;
  });
  await sender.close();
}
