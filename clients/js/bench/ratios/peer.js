/** The same work with nats.js and JetStream. libsodium's WebAssembly makes the same boxes as the library. */

import { jetstream, jetstreamManager } from "@nats-io/jetstream";
import { connect } from "@nats-io/transport-node";
import sodium from "libsodium-wrappers";
import { FILE_BYTES, TEXT } from "./works.js";

const CHUNK_BYTES = 250_000;
const NONCE_BYTES = 24;
const TIMEOUT_MS = 60_000;

await sodium.ready;

/** @param {import("./works.js").Measure} measure @param {string} servers @param {number} count */
export function messages(measure, servers, count) {
  return exchange(measure, ["sends", "backlog"], servers, { data: TEXT, count, inFlight: 128 });
}

/** @param {import("./works.js").Measure} measure @param {string} servers */
export function attachment(measure, servers) {
  const load = { data: new Uint8Array(CHUNK_BYTES), count: FILE_BYTES / CHUNK_BYTES, inFlight: 8 };
  return exchange(measure, ["upload", "download"], servers, load);
}

/**
 * @param {import("./works.js").Measure} measure @param {[string, string]} names @param {string} servers
 * @param {{ data: Uint8Array, count: number, inFlight: number }} load
 */
async function exchange(measure, [sending, receiving], servers, { data, count, inFlight }) {
  const [name, sender] = [crypto.randomUUID(), await connect({ servers })];
  const key = sodium.crypto_box_beforenm(sodium.crypto_box_keypair().publicKey, sodium.crypto_box_keypair().privateKey);
  const manager = await jetstreamManager(sender);
  await manager.streams.add({ name, subjects: [name], retention: "workqueue" });
  await manager.consumers.add(name, { durable_name: name, ack_policy: "explicit" });

  const stream = jetstream(sender, { timeout: TIMEOUT_MS });
  let left = count;
  await measure(sending, () => Promise.all(Array.from({ length: inFlight }, async () => {
    while (left-- > 0) {
      const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
      await stream.publish(name, Buffer.concat([nonce, sodium.crypto_box_easy_afternm(data, nonce, key)]));
    }
  })));
  await sender.close();

  await measure(receiving, async () => {
    const recipient = await connect({ servers });
    const consumer = await jetstream(recipient, { timeout: TIMEOUT_MS }).consumers.get(name, name);
    for await (const message of await consumer.consume()) {
      const blob = message.data;
      sodium.crypto_box_open_easy_afternm(blob.subarray(NONCE_BYTES), blob.subarray(0, NONCE_BYTES), key);
      message.ack();
      if (message.seq === count) break;
    }
    await recipient.drain();
  });
}
