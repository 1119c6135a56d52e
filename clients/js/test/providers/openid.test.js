/** The nodes get only the settings of docs/providers.md. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { decodeJwt, decodeProtectedHeader, SignJWT } from "jose";
import { newDirectory, startNode } from "../support/node.js";
import { until } from "../support/until.js";
import { startUser } from "../support/user.js";
import { newKey, startBetterAuth, startOidcProvider } from "./openid.js";

test("two clients of oidc-provider are admitted and a third is not, as `token check` predicts", async (t) => {
  const provider = await startOidcProvider(t, await newKey());
  const node = await startNode(t, trusting(provider));
  for (const [client, ...expected] of [
    ["web", "admitted", 0],
    ["phone", "admitted", 0],
    ["shop", "token_audience", 1],
  ]) {
    const token = await provider.logIn(client);
    assert.deepEqual([await outcome(t, node, token), await check(trusting(provider), token)], expected, client);
  }
});

test("a rotation adds the new key, keeps the previous one, and drops the one before", async (t) => {
  const [oldest, previous, newest] = await Promise.all([newKey(), newKey(), newKey()]);
  const provider = await startOidcProvider(t, oldest);
  const tokens = [await provider.logIn("web")];
  provider.restartWith(previous, oldest);
  tokens.push(await provider.logIn("web"));
  const node = await startNode(t, trusting(provider));
  const outcomes = () => Promise.all(tokens.map((token) => outcome(t, node, token)));
  assert.deepEqual(await outcomes(), ["admitted", "admitted"]);

  provider.restartWith(newest, previous);
  tokens.push(await provider.logIn("web"), await provider.logIn("phone"));
  // The library retries until the node may fetch the keys again.
  await startUser(t, node, { token: tokens.at(-1) }).caughtUp();
  assert.deepEqual((await outcomes()).slice(1), ["admitted", "admitted", "admitted"]);
  // The token is recent, so its key might be a new one until the node may fetch the set again.
  const verdict = async () => (await outcome(t, node, tokens[0])).replace("keys_unavailable", "");
  assert.equal(await until(verdict), "token_unknown_key");
});

test("a token that one issuer signs in another's name is refused", async (t) => {
  const keys = await Promise.all([newKey(), newKey()]);
  const providers = await Promise.all(keys.map((key) => startOidcProvider(t, key)));
  const node = await startNode(t, trusting(...providers));
  for (const [owner, other] of [[0, 1], [1, 0]]) {
    const claims = decodeJwt(await providers[owner].logIn("web"));
    for (const [key, kid, expected] of [
      [keys[owner], keys[owner].kid, "admitted"],
      [keys[other], keys[other].kid, "token_unknown_key"],
      [keys[other], keys[owner].kid, "token_signature"],
      [keys[other], undefined, "token_signature"],
    ]) {
      const token = await new SignJWT(claims).setProtectedHeader({ alg: key.alg, kid }).sign(key);
      assert.equal(await outcome(t, node, token), expected);
    }
  }
});

for (const algorithm of ["ES512", "Ed25519"]) {
  test(`oidc-provider may sign with ${algorithm}`, async (t) => {
    const provider = await startOidcProvider(t, await newKey(algorithm));
    const token = await provider.logIn("web");
    assert.equal(decodeProtectedHeader(token).alg, algorithm);
    assert.equal(await outcome(t, await startNode(t, trusting(provider)), token), "admitted");
  });
}

test("a user of Better Auth on localhost is admitted", async (t) => {
  const { baseURL, token } = await startBetterAuth(t);
  // Better Auth creates its key on first use, so this must not race with the node's first fetch.
  const first = await token();
  const node = await startNode(t, {
    RELAY_AUTH_ISSUER: baseURL,
    RELAY_AUTH_AUDIENCE: baseURL,
    RELAY_AUTH_JWKS: `${baseURL}/api/auth/jwks`,
  });
  assert.equal(await outcome(t, node, first), "admitted");
  assert.equal(await outcome(t, node, undefined), "token_missing");
});

function trusting(...providers) {
  return { RELAY_AUTH_ISSUER: providers.map(({ issuer }) => issuer).join(), RELAY_AUTH_AUDIENCE: "web,phone" };
}

/** Returns "admitted", or the reason why the library's first attempt has failed. */
async function outcome(t, node, token) {
  const user = startUser(t, node, { token });
  const result = await until(() => user.reconnects[0] ?? user.errors[0] ?? user.state.status === "connected");
  await user.close();
  return result === true ? "admitted" : result;
}

/** Returns the exit code of `waystation token check`. */
async function check(settings, token) {
  const child = execFile(process.env.BINARY, ["token", "check"], { env: settings, cwd: newDirectory() });
  child.stdin.end(`${token}\n`);
  const [code] = await once(child, "exit");
  return code;
}
