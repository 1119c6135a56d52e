/** Writes the sample of a release for `stored.test.js`. Its argument is the folder of that release's built library. */

import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { Identity, memoryStore } from "waystation-client";
import { startNode } from "../support/node.js";
import { startDead } from "../support/scripted.js";
import { until } from "../support/until.js";
import { leave, startUser, untilEmpty } from "../support/user.js";

const folder = resolve(process.argv[2]);
const { version } = JSON.parse(readFileSync(`${folder}/package.json`));
const library = await import(`${folder}/dist/index.js`);
const { sealChunk } = await import(`${folder}/dist/blob.js`);
const base64 = (bytes) => Buffer.from(bytes).toString("base64");

test(`the library of ${version} leaves a sample`, async (t) => {
  const node = await startNode(t, { RELAY_MAX_BLOBS_PER_USER: 2 });
  const store = { ...memoryStore(), isVolatile: false };
  const [identity, partner] = [library.Identity.generate(), library.Identity.generate()];
  const [handled, fresh] = ["handled", "fresh"].map((text) => library.seal(partner, identity.id, text).body);
  const [first, second] = ["two ", "half"].map((text, index) => {
    const chunk = { stream: "ab".repeat(16), sequence: 1, total: 8, offset: 4 * index, data: Buffer.from(text) };
    return sealChunk(partner, identity.id, chunk);
  });

  const online = startUser(t, node, { library, identity, store });
  for (const blob of [handled, first]) {
    await node.post(identity.id, blob);
    await untilEmpty(node, Identity.fromSecret(identity.secret));
  }
  const pending = [];
  if (online.sendAttachment) {
    // The pointer finds no room in the mailbox, and so stays in the outbox.
    await leave(node, partner, [Identity.generate(), "filler"]);
    await online.sendAttachment([partner.id], new Blob(["file"]), { data: "pointer" });
    await until(() => online.outbox.length > 0);
    pending.push("pointer");
  }
  await online.close();

  const offline = startUser(t, await startDead(t), { library, identity, store });
  const sends = { plain: offline.send(partner.id, "plain") };
  if (offline.sendToMany) sends.shared = offline.sendToMany([partner.id, Identity.generate().id], "shared");
  await Promise.allSettled([...Object.values(sends), offline.close()]);

  const sample = {
    secret: identity.secret,
    partnerSecret: partner.secret,
    store: Object.fromEntries((await store.list("")).map(([key, value]) => [key, base64(value)])),
    waiting: [handled, second, fresh].map(base64),
    pending: [...pending, ...Object.keys(sends)],
  };
  writeFileSync(new URL(`${version}.json`, import.meta.url), `${JSON.stringify(sample, null, 2)}\n`);
});
