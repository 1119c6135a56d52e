/** Subscriptions in the manner of UnifiedPush, at real nodes. Those of a browser are tested in tests/client. */

import assert from "node:assert/strict";
import { createECDH, generateKeyPairSync, randomBytes } from "node:crypto";
import { test } from "node:test";
import { fetchWaiting, Identity, memoryStore } from "waystation-client";
import { newDirectory, startNode } from "./support/node.js";
import { startPushService } from "./support/push-service.js";
import { until } from "./support/until.js";
import { startUser, untilEmpty } from "./support/user.js";

test("a subscription wakes its device, and of calls that overlap the last one decides", async (t) => {
  const service = await startService(t);
  const node = await startNode(t, service.settings);
  const [alice, bob] = [startSleeper(t, node), startSleeper(t, node)];
  const key = await alice.pushKey();
  const [removed, replaced, kept] = [service.subscribe(key), service.subscribe(key), service.subscribe(key)];
  await Promise.all([alice.subscribeToPush(removed), alice.unsubscribeFromPush()]);
  await Promise.all([bob.subscribeToPush(replaced), bob.subscribeToPush(kept, key)]);
  await node.post(alice.id, "hi");
  await service.wakes(node, bob, kept);
  await service.wakes(node, bob, kept);
});

test("a later connection, and a worker with the same store, register the subscription again", async (t) => {
  const service = await startService(t);
  // These nodes form no cluster, so each knows only the subscriptions that it was sent itself.
  const settings = { ...service.settings, RELAY_WEB_PUSH_KEY: newVapidKey() };
  const nodes = [await startNode(t, settings), await startNode(t, settings), await startNode(t, settings)];
  const store = memoryStore();
  const alice = startSleeper(t, nodes, { store });
  const subscription = service.subscribe(await alice.pushKey());
  await alice.subscribeToPush(subscription);

  await nodes[0].kill();
  await until(() => alice.state.status === "connected" && alice.state.url === nodes[1].url);
  await alice.close();
  await service.wakes(nodes[1], alice, subscription);

  await fetchWaiting({ urls: nodes[2].url, identity: alice.identity, store, onMessage() {} });
  await service.wakes(nodes[2], alice, subscription);
});

test("a subscription for a generated key outlives a change of the key, which is reported", async (t) => {
  const service = await startService(t);
  const settings = { ...service.settings, RELAY_STORAGE_BACKEND: "rocksdb", RELAY_DATA_DIR: newDirectory() };
  const device = { identity: Identity.generate(), store: memoryStore() };
  let node = await startNode(t, settings);
  let alice = startSleeper(t, node, device);
  const oldKey = await alice.pushKey();
  const subscription = service.subscribe(oldKey);
  await alice.subscribeToPush(subscription);
  await alice.close();
  await node.kill();

  node = await startNode(t, { ...settings, RELAY_WEB_PUSH_KEY: newVapidKey() });
  alice = startSleeper(t, node, device);
  await until(() => alice.errors.includes("push_key_changed"));
  await assert.rejects(alice.subscribeToPush(subscription, oldKey), { reason: "push_key_changed" });
  await service.wakes(node, alice, subscription);
});

test("a blocked sender is muted until the application no longer blocks it, and its messages still come", async (t) => {
  const service = await startService(t);
  const [node, identity] = [await startNode(t, service.settings), Identity.generate()];
  const [stranger, blocking] = [startUser(t, node), startUser(t, node, { identity, isBlocked: () => true })];
  await stranger.send(identity.id, "deleted");
  await untilEmpty(node, identity);
  const entries = await blocking.refusedSenders();
  assert.deepEqual(entries.map(({ sender, isMuted }) => [sender, isMuted]), [[stranger.id, true]]);
  await blocking.close();

  const unsure = startUser(t, node, { identity, isBlocked: () => assert.fail("the database is busy") });
  await until(() => unsure.errors.includes("handler_failed"));
  assert.equal((await unsure.refusedSenders()).length, 1);
  await unsure.close();

  await stranger.send(identity.id, "quiet");
  const forgiving = startUser(t, node, { identity, isBlocked: () => false });
  assert.deepEqual(await forgiving.texts(1), ["quiet"]);
  await until(async () => (await forgiving.refusedSenders()).length === 0);
});

test("a subscription that cannot work is refused with a reason", async (t) => {
  const service = await startService(t);
  const alice = startSleeper(t, await startNode(t, service.settings));
  const { endpoint, keys } = service.subscribe(await alice.pushKey());
  for (const [reason, subscription] of [
    ["invalid_argument", undefined],
    ["invalid_argument", { endpoint }],
    ["endpoint_refused", { endpoint: endpoint.replace("https", "http"), keys }],
    ["refused", { endpoint, keys: { ...keys, auth: "short" } }],
  ]) {
    await assert.rejects(alice.subscribeToPush(subscription), { reason });
  }
  const withoutPush = startSleeper(t, await startNode(t));
  await assert.rejects(withoutPush.subscribeToPush({ endpoint, keys }), { reason: "unsupported" });
  await assert.rejects(withoutPush.pushKey(), { reason: "unsupported" });
});

/** Like a sleeping phone, this client is connected and acknowledges nothing. */
function startSleeper(t, nodes, options) {
  return startUser(t, nodes, { onMessage: undefined, ...options });
}

async function startService(t) {
  const pushes = [];
  const { settings, newEndpoint, close } = await startPushService(newDirectory(), (push) => pushes.push(push));
  t.after(close);

  function subscribe(key) {
    const p256dh = createECDH("prime256v1").generateKeys("base64url");
    return { endpoint: newEndpoint(key), keys: { p256dh, auth: randomBytes(16).toString("base64url") } };
  }

  /** Sends the user a blob. The next push must be a valid one for this subscription. */
  async function wakes(node, user, { endpoint }) {
    await node.post(user.id, randomBytes(8));
    const push = await until(() => pushes.shift());
    assert.deepEqual([push.endpoint, push.fault], [endpoint, undefined]);
  }
  return { settings, subscribe, wakes };
}

function newVapidKey() {
  return generateKeyPairSync("ec", { namedCurve: "P-256" }).privateKey.export({ format: "jwk" }).d;
}
