/** The library reads what each release has left on a device and at the relay. `stored/record.js` writes the samples. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import { startNode } from "./support/node.js";
import { startReader, startUser, untilEmpty } from "./support/user.js";

for (const version of ["0.2.1", "0.3.0", "0.4.0", "0.5.0", "0.6.0"]) {
  test(`the secret, pending sends, handled messages, partial file and mail of ${version} are read`, async (t) => {
    const sample = JSON.parse(readFileSync(new URL(`stored/${version}.json`, import.meta.url)));
    const [node, identity, store] = [await startNode(t), Identity.fromSecret(sample.secret), memoryStore()];
    for (const [key, value] of Object.entries(sample.store)) await store.put(key, Buffer.from(value, "base64"));
    for (const blob of sample.waiting) await node.post(identity.id, Buffer.from(blob, "base64"));

    const user = startUser(t, node, { identity, store });
    const partner = startReader(t, node, { identity: Identity.fromSecret(sample.partnerSecret) });
    assert.deepEqual(await partner.texts(sample.pending.length), sample.pending);
    await untilEmpty(node, identity);
    assert.deepEqual([await user.texts(2), user.errors], [["two half", "fresh"], []]);
  });
}
