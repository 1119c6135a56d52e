import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity } from "waystation-client";
import { DAY_MS } from "../dist/time.js";
import { startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { countBlobs, startUser } from "./support/user.js";

test("a lifetime that the relay would cut short is refused, and the error has the limit", async (t) => {
  const alice = startUser(t, await startNode(t, { RELAY_ATTACHMENT_TTL_SECS: 86_400 }));
  const { id } = Identity.generate();
  const over = (seconds) => ({ reason: "invalid_argument", message: new RegExp(`${seconds} seconds`) });
  await alice.send(id, "hi", { lifetimeMs: 90 * DAY_MS });
  await assert.rejects(alice.send(id, "hi", { lifetimeMs: 91 * DAY_MS }), over(7_776_000));
  await assert.rejects(alice.send(id, "hi", { lifetimeMs: Number.MAX_VALUE }), over(7_776_000));
  await alice.sendAttachment([id], new Blob(["hi"]), { lifetimeMs: DAY_MS });
  await assert.rejects(alice.sendAttachment([id], new Blob(["hi"]), { lifetimeMs: 2 * DAY_MS }), over(86_400));
});

for (const [option, reason] of [["lifetimeMs", "expired"], ["timeoutMs", "timeout"]]) {
  test(`${option} runs on while the device sleeps`, async (t) => {
    const node = await startNode(t);
    const proxy = await startProxy(t, node);
    const network = Promise.withResolvers();
    proxy.up.gate = network.promise;
    const bob = Identity.generate();
    const sending = startUser(t, proxy).send(bob.id, "open", { [option]: 600_000 });
    t.mock.timers.enable({ apis: ["Date"], now: Date.now() + DAY_MS / 3 });
    network.resolve();
    await assert.rejects(sending, { reason });
    assert.equal(await countBlobs(node, bob), 0);
  });
}
