import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { UnsecuredJWT } from "jose";
import { DAY_MS } from "../dist/time.js";
import { fakeClock } from "./support/clock.js";
import { startNode } from "./support/node.js";
import { startProxy } from "./support/proxy.js";
import { startDead } from "./support/scripted.js";
import { ADMISSION, forge, inTurn, sign } from "./support/tokens.js";
import { until } from "./support/until.js";
import { startUser } from "./support/user.js";

test("a token of 12 kB is renewed by the relay's clock, without a reconnect, while a fixed one expires", async (t) => {
  const node = await startNode(t, ADMISSION);
  const groups = "x".repeat(9000);
  const [short, long] = [await sign({ groups, seconds: 8 }), await sign({ groups })];
  // The relay tolerates this error in a handshake, so only its answer corrects the clock.
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() - 30_000 });
  const renewing = startUser(t, node, { token: inTurn(() => short, () => long) });
  const fixed = startUser(t, node, { token: `${short}\n` });
  await fixed.caughtUp();
  await until(() => fixed.state.status === "closed");
  await renewing.send(renewing.id, "hi");
  assert.deepEqual([fixed.errors, renewing.errors, renewing.reconnects], [["token_expired"], [], []]);
});

test("a device whose clock is a day ahead is admitted, and keeps its token for a reconnect", async (t) => {
  const proxy = await startProxy(t, await startNode(t, ADMISSION));
  const valid = await sign();
  const token = t.mock.fn(() => valid);
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() + DAY_MS });
  const alice = startUser(t, proxy, { token });
  await alice.caughtUp();
  proxy.cut();
  await alice.send(alice.id, "hi");
  assert.deepEqual([alice.reconnects, token.mock.callCount()], [["disconnected"], 1]);
});

test("a fixed token that is refused closes the client with the reason, and is not shown", async (t) => {
  const claims = { aud: "chat", iss: "us" };
  const node = await startNode(t, { ...ADMISSION, RELAY_AUTH_AUDIENCE: claims.aud, RELAY_AUTH_ISSUER: claims.iss });
  for (const [reason, token] of [
    ["token_missing", undefined],
    ["token_malformed", `Bearer ${await sign(claims)}`],
    ["token_malformed", await sign({ ...claims, sub: undefined })],
    ["token_too_large", await sign({ ...claims, padding: "x".repeat(16_384) })],
    ["token_algorithm", new UnsecuredJWT({ ...claims, sub: "alice" }).setExpirationTime("1h").encode()],
    ["token_signature", await forge()],
    ["token_expired", await sign({ ...claims, seconds: -1 })],
    ["token_expiry_in_milliseconds", await sign({ ...claims, exp: Date.now() })],
    ["token_audience", await sign({ ...claims, aud: "shop" })],
    ["token_issuer", await sign({ ...claims, iss: "them" })],
  ]) {
    const alice = startUser(t, node, { token });
    await assert.rejects(alice.send(alice.id, "hi"), { reason });
    assert.deepEqual([alice.state.status, alice.reconnects], ["closed", []]);
    assertNoToken(alice.state);
  }
});

test("a fixed token is tried again if it is not valid yet, or its user has too many connections", async (t) => {
  const node = await startNode(t, { ...ADMISSION, RELAY_SUBJECT_MAX_CONNECTIONS: 1 });
  const early = startUser(t, node, { token: await sign({ nbf: Math.floor(Date.now() / 1000) + 1800 }) });
  const first = startUser(t, node, { token: await sign() });
  await first.caughtUp();
  const second = startUser(t, node, { token: await sign() });
  await until(() => second.reconnects.length > 0 && early.reconnects.length > 1);
  await first.close();
  await second.caughtUp();
  assert.deepEqual([early.reconnects[0], second.reconnects[0]], ["token_not_yet_valid", "subject_connections"]);
});

test("a send waits while the function throws, hangs and returns bad tokens, and no state shows one", async (t) => {
  const node = await startNode(t, ADMISSION);
  const quote = async () => assert.fail(`cannot parse ${await sign()}`);
  const wrap = async () => ({ token: await sign() });
  const token = inTurn(quote, () => new Promise(() => {}), wrap, forge, () => sign({ seconds: -1 }), sign);
  const states = [];
  const alice = startUser(t, node, { token, answerTimeoutMs: 2000, onState: (state) => states.push(state) });
  const sent = await alice.send(alice.id, "hi");
  const reasons = states.flatMap(({ reason }) => reason ?? []);
  assert.deepEqual(reasons, ["token_failed", "token_failed", "token_malformed", "token_signature", "token_expired"]);
  assertNoToken([states, sent]);
});

test("a function that returns only expired tokens gets two quick retries, and then pauses", async (t) => {
  const node = await startNode(t, ADMISSION);
  const expired = await sign({ seconds: -1 });
  const clock = fakeClock(t);
  const alice = startUser(t, node, { token: () => expired });
  for (let attempt = 1; attempt <= 10; attempt++) {
    while (alice.reconnects.length < attempt) await new Promise(setImmediate);
    clock.next();
    assert.equal(clock.now > 0, attempt > 2);
  }
  assert.ok(clock.now > 20_000);
  await alice.close();
});

test("a renewal for another user is refused, and the client comes back as that user", async (t) => {
  const token = inTurn(() => sign({ seconds: 6 }), () => sign({ sub: "bob" }));
  const alice = startUser(t, await startNode(t, ADMISSION), { token });
  await until(() => alice.reconnects.length > 0);
  await alice.send(alice.id, "hi");
  assert.deepEqual(alice.reconnects, ["token_subject"]);
});

test("an open relay gets no renewals", async (t) => {
  const node = await startNode(t);
  const short = await sign({ seconds: 2 });
  const token = t.mock.fn(() => short);
  const clock = fakeClock(t, Date.now());
  const alice = startUser(t, node, { token });
  await alice.caughtUp();
  await clock.tickAsync(5000);
  assert.equal(token.mock.callCount(), 1);
  await alice.close();
});

test("closing leaves no timer while the function hangs", async (t) => {
  const node = await startDead(t);
  const clock = fakeClock(t);
  const alice = startUser(t, node, { token: () => new Promise(() => {}) });
  const call = assert.rejects(alice.turnCredentials(), { reason: "closed" });
  await Promise.all([alice.close(), call]);
  assert.equal(clock.countTimers(), 0);
});

test("a token in a URL, or a promise of one, is an invalid argument", async (t) => {
  const node = await startDead(t);
  for (const options of [{ urls: `${node.url}?access_token=${await sign()}` }, { token: sign() }]) {
    assert.throws(() => startUser(t, node, options), { reason: "invalid_argument", message: /^(?!.*eyJ)/ });
  }
});

function assertNoToken(value) {
  assert.doesNotMatch(inspect(value, { depth: null, showHidden: true }), /eyJ/);
}
