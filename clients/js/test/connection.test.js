import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import dns from "node:dns";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import timers from "@sinonjs/fake-timers";
import { Identity } from "waystation-client";
import WebSocket from "ws";
import { DAY_MS } from "../dist/time.js";
import { fakeClock } from "./support/clock.js";
import { startNode } from "./support/node.js";
import { runProgram } from "./support/program.js";
import { startProxy } from "./support/proxy.js";
import { startDead, startRefusing, startScripted, WELCOME } from "./support/scripted.js";
import { until } from "./support/until.js";
import { numbers, startUser } from "./support/user.js";

const OUTDATED = { ...WELCOME, features: WELCOME.features.filter((feature) => feature !== "to_keys") };

for (const [signal, reason] of [["SIGKILL", "disconnected"], ["SIGTERM", "draining"]]) {
  test(`an idle client leaves a node that got ${signal}, with the reason ${reason}`, async (t) => {
    const nodes = [await startNode(t), await startNode(t)];
    const alice = startUser(t, nodes, { answerTimeoutMs: 2000 });
    await alice.caughtUp();
    nodes[0].signal(signal);
    await until(() => alice.state.status === "connected" && alice.state.url === nodes[1].url);
    assert.deepEqual(alice.reconnects, [reason]);
  });
}

for (const [moment, count] of [["before", 4], ["after", 1]]) {
  test(`four nodes in a row that freeze ${moment} the backlog ends are each left within 30 seconds`, async (t) => {
    const freeze = ({ type, reply }) => {
      if (type !== "Handshake") return;
      reply(WELCOME);
      if (moment === "after") reply({ type: "CaughtUp", complete: true });
    };
    // A single server stands for a load balancer, behind which all nodes have one URL.
    const servers = await Promise.all(numbers(count).map(() => startScripted(t, freeze)));
    const toFake = ["setTimeout", "clearTimeout", "performance"];
    const clock = timers.install({ toFake, shouldClearNativeTimers: true });
    t.after(() => clock.uninstall());
    const alice = startUser(t, servers);
    for (let round = 0; round < 4; round++) {
      while (alice.state.status !== "connected") await new Promise(setImmediate);
      if (moment === "after") await alice.caughtUp();
      for (let second = 0; second < 30 && alice.state.status === "connected"; second++) clock.tick(1000);
      assert.equal(alice.state.reason, "unresponsive");
      clock.tick(250);
    }
    await alice.close();
  });
}

test("a client leaves a frozen node as soon as it sends", async (t) => {
  const nodes = [await startNode(t), await startNode(t)];
  const alice = startUser(t, nodes, { answerTimeoutMs: 2000 });
  await alice.caughtUp();
  nodes[0].signal("SIGSTOP");
  assert.equal((await alice.send(alice.id, "hi")).url, nodes[1].url);
  assert.deepEqual(alice.reconnects, ["unresponsive"]);
});

test("an address that hangs does not hide the next address of its name", async (t) => {
  const { port } = new URL((await startNode(t)).url);
  const hanging = createServer((socket) => socket.on("error", () => {}).resume()).listen(port, "127.0.0.2");
  await once(hanging, "listening");
  t.after(() => hanging.close());
  const { lookup } = dns;
  const addresses = ["127.0.0.2", "127.0.0.1"].map((address) => ({ address, family: 4 }));
  t.mock.method(dns, "lookup", (host, ...rest) => {
    return host === "relay.test" ? process.nextTick(rest.at(-1), null, addresses) : lookup(host, ...rest);
  });
  const alice = startUser(t, { url: `ws://relay.test:${port}` }, { answerTimeoutMs: 2000 });
  await alice.caughtUp();
  assert.equal(alice.reconnects[0], "unresponsive");
});

test("a client passes over outdated, foreign and silent servers, and says why", async (t) => {
  const servers = [
    await startScripted(t, ({ reply }) => reply(OUTDATED)),
    await startScripted(t, ({ socket }) => socket.send("hello")),
    await startScripted(t, () => {}),
    await startRefusing(t, [{ reason: "unavailable", retry_after_ms: 10 }]),
    await startNode(t),
  ];
  const alice = startUser(t, servers, { answerTimeoutMs: 2000 });
  assert.equal((await alice.send(alice.id, "hi")).url, servers.at(-1).url);
  assert.deepEqual(alice.reconnects, ["outdated_node", "protocol_error", "unresponsive", "unavailable"]);
});

test("messages and attachments wait while the only node is outdated, and it gets none of them", async (t) => {
  const [heard, waits] = [new Set(), []];
  const alice = startUser(t, await startScripted(t, ({ type, reply }) => heard.add(type) && reply(OUTDATED)));
  const onWaiting = (reason) => waits.push(reason);
  Promise.allSettled([alice.send(alice.id, "hi"), alice.sendAttachment([alice.id], new Blob(["hi"]), { onWaiting })]);
  await until(() => waits.length > 0 && alice.reconnects.length > 0);
  assert.deepEqual([waits[0], alice.reconnects[0], [...heard]], ["outdated_node", "outdated_node", ["Handshake"]]);
  assert.match(alice.state.error.message, /upgrade it to 0\.6\.0 or later/);
});

test("a client moves on from a full node", async (t) => {
  const nodes = [await startNode(t, { RELAY_MAX_STORAGE_BYTES: 1_048_576 }), await startNode(t)];
  const alice = startUser(t, nodes);
  assert.equal((await alice.send(Identity.generate().id, randomBytes(2_000_000))).url, nodes[1].url);
  assert.deepEqual(alice.reconnects, ["node_full"]);
});

test("a wrong clock does not matter", async (t) => {
  const node = await startNode(t);
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() - DAY_MS });
  const alice = startUser(t, node);
  await alice.send(alice.id, "hi");
  assert.deepEqual([await alice.texts(1), alice.reconnects], [["hi"], []]);
});

test("a client that every node refuses for good closes, and rejects its sends", async (t) => {
  const alice = startUser(t, await startNode(t, { RELAY_REQUIRE_NOISE_ENCRYPTION: true }));
  await assert.rejects(alice.send(alice.id, "hi"), { reason: "noise_required" });
  assert.deepEqual([alice.state.status, alice.state.reason], ["closed", "noise_required"]);
});

test("the heartbeat keeps a connection longer than the relay keeps a silent one", async (t) => {
  const node = await startNode(t, { RELAY_IDLE_TIMEOUT_MS: 2000 });
  const proxy = await startProxy(t, node);
  const alice = startUser(t, node);
  await alice.caughtUp();
  const silent = startUser(t, proxy);
  await silent.caughtUp();
  proxy.up.drops = true;
  await until(() => silent.reconnects.length > 0);
  await alice.send(alice.id, "hi");
  assert.deepEqual(alice.reconnects, []);
});

for (const direction of ["up", "down"]) {
  test(`a file passes a slow ${direction}link on which each chunk takes longer than the timeout`, async (t) => {
    const proxy = await startProxy(t, await startNode(t));
    proxy[direction].bytesPerMs = 400;
    const [alice, bob] = numbers(2).map(() => startUser(t, proxy, { answerTimeoutMs: 400 }));
    const file = randomBytes(1_000_000);
    await alice.send(bob.id, file);
    assert.ok(file.equals((await bob.received(1))[0].data));
    // A download comes in parts, which show that the node is alive.
    if (direction === "up") assert.ok(alice.reconnects.includes("unresponsive"));
  });
}

test("a listener that throws is reported, and disturbs nothing", async (t) => {
  const fail = () => assert.fail("a bug of the application");
  const alice = startUser(t, await startNode(t), { onState: fail });
  await alice.send(alice.id, "hi", { onProgress: fail });
  assert.deepEqual(new Set(alice.errors), new Set(["handler_failed"]));
});

test("the process exits after close, also if the node is silent and a send has a long timeout", async (t) => {
  const { url } = await startScripted(t, ({ reply, socket }) => {
    reply(WELCOME);
    reply({ type: "CaughtUp", complete: false, reason: "unavailable" });
    socket.pause();
    t.after(() => socket.terminate());
  });
  const program = `
    import { connect, Identity } from "waystation-client";
    const identity = Identity.generate();
    const client = connect({ urls: "${url}", identity, onMessage() {} });
    client.send(identity.id, "hi", { timeoutMs: 600000 }).catch((error) => console.log(error.reason));
    console.log((await client.caughtUp()).reason);
    await client.close();
    await connect({ urls: "${url}", identity }).close();`;
  assert.equal(await runProgram(program, { timeout: 25_000 }), "unavailable\nclosed\n");
});

test("the failure of each node is reported once, although they have the same reason", async (t) => {
  let attempts = 0;
  const drop = (code) => startScripted(t, ({ socket }) => ++attempts && socket.close(code));
  const alice = startUser(t, [await drop(4001), await drop(4002)], { onState: undefined });
  await until(() => attempts >= 5);
  assert.deepEqual(alice.errors, ["disconnected", "disconnected"]);
});

test("a client dials at once when the device is online again", async (t) => {
  const [events, dead] = [new EventTarget(), await startDead(t)];
  globalThis.addEventListener = events.addEventListener.bind(events);
  t.after(() => delete globalThis.addEventListener);
  fakeClock(t, Date.now());
  const alice = startUser(t, dead);
  while (alice.reconnects.length < 1) await new Promise(setImmediate);
  events.dispatchEvent(new Event("online"));
  while (alice.reconnects.length < 2) await new Promise(setImmediate);
  assert.deepEqual(alice.reconnects, ["disconnected", "disconnected"]);
  await alice.close();
});

test("a WebSocket that cannot send, and an identity in a proxy, are named as the cause", async (t) => {
  class Broken extends WebSocket {
    send = () => assert.fail("no mask");
  }
  const dead = await startDead(t);
  const alice = startUser(t, dead, { WebSocket: Broken });
  assert.match((await until(() => alice.state.error)).message, /cannot send: no mask/);
  assert.throws(() => startUser(t, dead, { identity: new Proxy(alice.identity, {}) }), /wrapped in a Proxy/);
});

test("a line that breaks after each chunk is dialled again without a growing pause", async (t) => {
  const server = await startScripted(t, ({ id, type, reply, socket }) => {
    if (type === "Handshake") return reply(WELCOME);
    reply({ type: "Acknowledgment", message_id: id, status: "Stored" });
    socket.close();
  });
  const clock = fakeClock(t, Date.now());
  const alice = startUser(t, server);
  const sending = alice.send(alice.id, randomBytes(2_000_000));
  for (let breaks = 1; breaks <= 4; breaks++) {
    while (alice.reconnects.length < breaks) await new Promise(setImmediate);
    if (breaks < 4) clock.next();
  }
  assert.ok(performance.now() <= 3 * 250);
  await Promise.all([sending, alice.close()]);
});
