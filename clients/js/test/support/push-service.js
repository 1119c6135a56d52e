/** A push service on loopback (RFC 8030). It checks VAPID (RFC 8292) with jose, which shares no code with the relay. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:https";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { jwtVerify } from "jose";
import { makeCertificate } from "./certificate.js";

const CONTACT = "mailto:operator@example.org";
const LONGEST_VALIDITY_SECS = 86_400;

/**
 * Calls `onPush` with each request, which has a `fault` if it was refused. Returns the `settings` with which a node
 * pushes here.
 */
export async function startPushService(directory, onPush) {
  const keys = new Map();
  const { cert, key } = makeCertificate(directory, "push", { issuer: "ca" });
  const server = createServer({ cert, key }, async (request, response) => {
    const push = { endpoint: origin + request.url, headers: request.headers };
    try {
      push.body = (await buffer(request)).toString("base64url");
      assert.equal(request.method, "POST");
      assert.match(request.headers.ttl, /^\d+$/);
      push.claims = await verifyVapid(request.headers.authorization, keys.get(push.endpoint), origin);
    } catch (error) {
      push.fault = error.message;
    }
    response.writeHead(push.fault ? 403 : 201).end();
    onPush(push);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const origin = `https://127.0.0.1:${server.address().port}`;

  return {
    settings: {
      RELAY_WEB_PUSH_CONTACT: CONTACT,
      RELAY_WEB_PUSH_ALLOWED_NETWORKS: "127.0.0.1",
      RELAY_WEB_PUSH_DELAY_MS: "100",
      RELAY_WEB_PUSH_RATE_LIMIT: "600",
      RELAY_OUTBOUND_CA_FILE: join(directory, "ca.pem"),
    },
    /** Returns an endpoint that accepts only pushes which are signed with this key. */
    newEndpoint(key, id = randomUUID()) {
      keys.set(`${origin}/${id}`, Buffer.from(key, "base64url"));
      return `${origin}/${id}`;
    },
    close: () => server.close().closeAllConnections(),
  };
}

async function verifyVapid(header, key, audience) {
  const [, token, claimedKey] = /^vapid t=([\w.-]+), *k=([\w-]+)$/.exec(header) ?? assert.fail("there is no VAPID");
  assert.equal(claimedKey, key?.toString("base64url"), "the subscription was made for another key");
  const publicKey = await crypto.subtle.importKey("raw", key, { name: "ECDSA", namedCurve: "P-256" }, true, ["verify"]);
  const { payload } = await jwtVerify(token, publicKey, { algorithms: ["ES256"], audience, subject: CONTACT });
  assert.ok(payload.exp <= Date.now() / 1000 + LONGEST_VALIDITY_SECS, "the token must expire within a day");
  return payload;
}
