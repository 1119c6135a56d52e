import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { startNode } from "./support/node.js";
import { startDead } from "./support/scripted.js";
import { ADMISSION, forge, inTurn, sign } from "./support/tokens.js";
import { numbers, startUser } from "./support/user.js";

/** Such a node makes credentials, and opens no port for TURN. */
const TURN = {
  RELAY_SERVICES: "mailbox,turn",
  RELAY_TURN_EXTERNAL: true,
  RELAY_TURN_PUBLIC_HOST: "127.0.0.1",
  RELAY_TURN_SECRET: "the secret of the TURN server",
};

test("credentials come from the first node that has some, past a frozen and a foreign one", async (t) => {
  const nodes = [await startNode(t), await startDead(t), await startNode(t, { ...ADMISSION, ...TURN })];
  nodes[0].signal("SIGSTOP");
  const alice = startUser(t, nodes, { token: sign, answerTimeoutMs: 2000 });
  const { iceServers: [{ username, credential }], ttl } = await alice.turnCredentials();
  assert.equal(credential, createHmac("sha1", TURN.RELAY_TURN_SECRET).update(username).digest("base64"));
  assert.ok(ttl > 0);
});

test("a refused token is replaced once, and calls that overlap share their requests", async (t) => {
  const node = await startNode(t, { ...ADMISSION, ...TURN });
  const fetched = t.mock.method(globalThis, "fetch");
  const alice = startUser(t, node, { token: inTurn(forge, sign) });
  await Promise.all(numbers(20).map(() => alice.turnCredentials()));
  assert.equal(fetched.mock.callCount(), 2);
  await assert.rejects(startUser(t, node, { token: forge }).turnCredentials(), { reason: "token_signature" });
  assert.equal(fetched.mock.callCount(), 4);
});

test("a relay without admission or without TURN says that it has no credentials", async (t) => {
  for (const settings of [TURN, ADMISSION]) {
    const alice = startUser(t, await startNode(t, settings), { token: sign });
    await assert.rejects(alice.turnCredentials(), { reason: "unsupported" });
  }
});

test("credentials are found at any path and behind a prefix, and the token reaches no other application", async (t) => {
  const [node, strayTokens] = [await startNode(t, { ...ADMISSION, ...TURN }), []];
  const site = createServer(async ({ url, headers: { authorization } }, response) => {
    if (!/^\/(relay|broken)\//.test(url)) strayTokens.push(authorization);
    if (!url.startsWith("/relay/")) return response.writeHead(404).end();
    const headers = authorization && { authorization };
    const answer = await fetch(`http://127.0.0.1:${node.port}${url.slice(6)}`, { headers });
    response.writeHead(answer.status).end(await answer.text());
  });
  await once(site.on("upgrade", (_, socket) => socket.destroy()).listen(0, "127.0.0.1"), "listening");
  t.after(() => site.close());
  const root = `ws://127.0.0.1:${site.address().port}`;
  const ask = (url) => startUser(t, { url }, { token: sign }).turnCredentials();
  for (const url of [`${node.url}/mail`, `${root}/relay`, `${root}/relay/?app=1`, `${root}/relay/mail`]) {
    assert.ok((await ask(url)).ttl > 0, url);
  }
  assert.deepEqual(strayTokens, []);
  await assert.rejects(ask(`${root}/broken`), { reason: "refused", message: /404/ });
  assert.deepEqual(strayTokens, [undefined]);
});
