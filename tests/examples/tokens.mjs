// Makes keys and tokens with jose, for test_tokens.py. It reads orders as JSON, and prints the JWK Set and the tokens.
//
// usage: tokens.mjs DIRECTORY SECRET   jose is installed in that directory

import { createRequire } from "node:module";
import { json } from "node:stream/consumers";

const [directory, secret] = process.argv.slice(2);
const { exportJWK, exportSPKI, generateKeyPair, SignJWT, UnsecuredJWT } = createRequire(`${directory}/`)("jose");

/** @typedef {{ algorithm: string, key: string, kid: string | null, claims: object }} Order */
const orders = /** @type {Order[]} */ (await json(process.stdin));

const jwks = [];
const keys = new Map([["HS256", Buffer.from(secret)]]);
for (const algorithm of ["RS256", "ES256", "EdDSA"]) {
  const { privateKey, publicKey } = await generateKeyPair(algorithm);
  keys.set(algorithm, privateKey);
  keys.set(`public ${algorithm}`, Buffer.from(await exportSPKI(publicKey)));
  jwks.push({ ...(await exportJWK(publicKey)), kid: algorithm });
}

/** @param {Order} order */
function sign({ algorithm, key, kid, claims }) {
  if (algorithm === "none") return new UnsecuredJWT(claims).encode();
  return new SignJWT(claims).setProtectedHeader({ alg: algorithm, kid: kid ?? undefined }).sign(keys.get(key));
}

console.log(JSON.stringify({ jwks: { keys: jwks }, tokens: await Promise.all(orders.map(sign)) }));
