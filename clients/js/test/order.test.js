/** One sender's messages keep their order although the recipient's own region delivers first. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Identity } from "waystation-client";
import { fileStore } from "waystation-client/node";
import { ReorderBuffer } from "../dist/inbox/reorder.js";
import { fakeClock } from "./support/clock.js";
import { newDirectory, startNode } from "./support/node.js";
import { freePort } from "./support/ports.js";
import { startProxy } from "./support/proxy.js";
import { leave, numbers, startUser, untilMet } from "./support/user.js";

/** Starts two regions. `stall` stops the line between them, and returns the function that opens it again. */
async function startRegions(t) {
  const ports = [await freePort(), await freePort()];
  const lines = await Promise.all(ports.map((port) => startProxy(t, { port })));
  const nodes = await untilMet(await Promise.all(["eu", "us"].map((region, index) => startNode(t, {
    RELAY_REGION: region,
    RELAY_FEDERATION_ENABLED: true,
    RELAY_FEDERATION_SECRET: "0123456789abcdef".repeat(4),
    RELAY_FEDERATION_ADDR: `127.0.0.1:${ports[index]}`,
    RELAY_FEDERATION_PEERS: lines[1 - index].url.replace("ws", "https"),
  }))));
  function stall() {
    const { promise, resolve } = Promise.withResolvers();
    for (const { up, down } of lines) up.gate = down.gate = promise;
    return resolve;
  }
  return [...nodes, stall];
}

for (const when of ["before", "after"]) {
  test(`a sender who changes regions ${when} the recipient connects keeps its order, and delays nobody`, async (t) => {
    const [eu, us, stall] = await startRegions(t);
    for (const store of [undefined, fileStore(newDirectory())]) {
      const [identity, alice, carol] = numbers(3).map(() => Identity.generate());
      // The first post makes the key known in both regions, so that no later one needs the line.
      for (const node of [eu, us]) await leave(node, identity, [carol, "first"]);
      const first = startUser(t, eu, { identity, store });
      await first.caughtUp();
      if (when === "before") await first.close();
      const open = stall();
      await leave(us, identity, [alice, "1"], [alice, "2"]);
      await leave(eu, identity, [alice, "3"], [alice, "4"], [Identity.generate(), "other"]);
      const bob = when === "before" ? startUser(t, eu, { identity, store }) : first;
      const earlier = when === "before" ? 0 : 2;
      await bob.received(earlier + 1);
      open();
      assert.deepEqual((await bob.texts(earlier + 5)).slice(earlier), ["other", "1", "2", "3", "4"]);
      assert.ok(bob.messages.every(({ missing }) => missing === 0));
    }
  });
}

test("a message does not wait for a region that is down", async (t) => {
  const [[eu, us], identity, alice] = [await startRegions(t), Identity.generate(), Identity.generate()];
  await leave(us, identity, [alice, "1"]);
  await leave(eu, identity, [alice, "2"]);
  await us.kill();
  const bob = startUser(t, eu, { identity, store: fileStore(newDirectory()) });
  assert.deepEqual(await bob.caughtUp(), { complete: false, reason: "unavailable" });
  assert.deepEqual(bob.messages.map(({ text, missing }) => [text(), missing]), [["2", 1]]);
});

/** Returns a buffer whose relay never answers. A message is a letter for its sender, and its number from 0. */
function newBuffer(t) {
  const [clock, passed, relay] = [fakeClock(t), [], { isConnected: () => true, search: async () => false }];
  const buffer = new ReorderBuffer({ answerTimeoutMs: 15_000, stallTimeoutMs: 2000 }, { nextOf() {} }, relay);
  function arrive(...names) {
    for (const name of names) {
      const message = { from: name[0], stream: "0".repeat(32), sequence: 5000 + Number(name.slice(1)) };
      buffer.extend(message);
      buffer.add(message, () => passed.push(name));
    }
  }
  return { clock, passed, relay, buffer, arrive };
}

test("senders keep their places if the backlog ends without filling a gap", (t) => {
  const { clock, passed, buffer, arrive } = newBuffer(t);
  for (const name of ["a5", "b0", "c7", "a6", "b1"]) {
    arrive(name);
    clock.tick(50);
  }
  buffer.flush();
  assert.deepEqual(passed, ["a5", "b0", "c7", "a6", "b1"]);
});

test("a backlog that does not end holds other senders briefly, and a gap only while it is closing", (t) => {
  const { clock, passed, relay, arrive } = newBuffer(t);
  arrive("a5");
  for (const number of numbers(41)) {
    arrive(`b${number}`);
    clock.tick(50);
  }
  assert.equal(passed.splice(0).length, 41);
  for (const name of ["a0", "a1"]) {
    clock.tick(12_000);
    arrive(name);
  }
  relay.isConnected = () => false;
  clock.tick(60_000);
  assert.deepEqual(passed, ["a0", "a1"]);
  relay.isConnected = () => true;
  clock.tick(15_000);
  assert.deepEqual(passed, ["a0", "a1", "a5"]);
});
