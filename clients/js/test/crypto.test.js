/** Each implementation of the primitives gives the results of libsodium's WebAssembly, and the fastest one is used. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";
import { ED25519_TORSION_SUBGROUP, ed25519 } from "@noble/curves/ed25519.js";
import * as fc from "fast-check";
import sodium from "libsodium-wrappers";
import { primitives } from "../dist/crypto/index.js";
import { nonce } from "../dist/crypto/nonces.js";
import { portable } from "../dist/crypto/portable.js";
import { startNode } from "./support/node.js";
import { runProgram } from "./support/program.js";
import { startUser } from "./support/user.js";

await sodium.ready;

const IMPLEMENTATIONS = {
  "in Node": () => primitives,
  "with Web Crypto": () => portable,
  "without its curves"(t) {
    t.mock.method(crypto.subtle, "importKey", () => Promise.reject(new Error("unknown")));
    return portable;
  },
  "without Web Crypto"(t) {
    t.mock.getter(Object.getPrototypeOf(crypto), "subtle", () => undefined);
    return portable;
  },
};
const ECHO = `
  import { connect, Identity } from "waystation-client";
  import { primitives } from "./dist/crypto/index.js";
  import { portable } from "./dist/crypto/portable.js";
  const [urls, secret] = process.argv.slice(1);
  const onAttachment = async ({ from, attachment }) => {
    const text = await new Response(attachment.stream()).text();
    await client.sendAttachment([from], new Blob([text, primitives === portable ? " by noble" : " by libsodium"]));
  };
  const client = connect({ urls, identity: Identity.importSecret(secret), onMessage() {}, onAttachment });
  await client.caughtUp();
  await client.close();`;

const check = (...property) => fc.assert(fc.asyncProperty(...property), { numRuns: 40, seed: 1 });
const bytes = (length) => fc.uint8Array({ minLength: length, maxLength: length });
const contents = fc.uint8Array({ maxLength: 1000, size: "max" });
/** Frames and records have their boxes at any offset, and a store may return a `Buffer`. */
const misaligned = (data) => Buffer.concat([Buffer.of(0), data]).subarray(1);

for (const [where, arrange] of Object.entries(IMPLEMENTATIONS)) {
  test(`${where}, a box is NaCl's, and opens only whole and unchanged`, async (t) => {
    const { box, unbox } = arrange(t);
    await check(bytes(32), bytes(24), contents, fc.nat(70), fc.nat(), async (key, nonce, data, room, place) => {
      const [sealed, at] = [sodium.crypto_secretbox_easy(data, nonce, key), place % (data.length + 16)];
      const expected = Uint8Array.of(...Buffer.alloc(room), ...nonce, ...sealed);
      assert.deepEqual(box(key, nonce, misaligned(data), room), expected);
      assert.deepEqual(new Uint8Array(unbox(...[key, nonce, sealed].map(misaligned)).buffer), data);
      for (const wrong of [sealed.with(at, sealed[at] ^ 1), sealed.subarray(0, at), sealed.subarray(0, at % 16)]) {
        assert.equal(unbox(key, nonce, wrong), undefined);
      }
    });
  });

  test(`${where}, keys, signatures and hashes are the usual ones`, async (t) => {
    const { keyPair, verifier, hash, hashSoon } = arrange(t);
    await check(bytes(32), bytes(32), contents, async (seed, otherSeed, data) => {
      const [own, expected] = [keyPair(seed), sodium.crypto_sign_seed_keypair(seed)];
      const other = sodium.crypto_sign_seed_keypair(otherSeed).publicKey;
      const secret = sodium.crypto_sign_ed25519_sk_to_curve25519(expected.privateKey);
      const key = sodium.crypto_box_beforenm(sodium.crypto_sign_ed25519_pk_to_curve25519(other), secret);
      assert.deepEqual([own.publicKey, own.agree(other), await own.agreeSoon(other)], [expected.publicKey, key, key]);

      const [signature, verify] = [sodium.crypto_sign_detached(data, expected.privateKey), verifier(own.publicKey)];
      assert.deepEqual([own.sign(data), await own.signSoon(data)], [signature, signature]);
      assert.equal(await verify(misaligned(signature), data), true);
      assert.equal(await verify(signature, Uint8Array.of(...data, 0)), false);

      const digest = createHash("sha256").update(data).digest();
      assert.deepEqual([hash(data), await hashSoon(data)].map((each) => Buffer.from(each)), [digest, digest]);
    });
  });

  test(`${where}, a key that no seed yields is refused`, async (t) => {
    const { keyPair, verifier } = arrange(t);
    const own = keyPair(new Uint8Array(32));
    const small = ED25519_TORSION_SUBGROUP.map((hex) => ed25519.Point.fromHex(hex));
    const mixed = small.filter((point) => !point.is0()).map((point) => point.add(ed25519.Point.BASE));
    const offTheCurve = new Uint8Array(32).with(0, 2);
    for (const key of [...[...small, ...mixed].map((point) => point.toBytes()), offTheCurve]) {
      assert.deepEqual([own.agree(key), await own.agreeSoon(key)], [undefined, undefined]);
    }
    // Under the neutral point as a key, the neutral point and a zero sign any message.
    const neutral = ed25519.Point.ZERO.toBytes();
    assert.equal(await verifier(neutral)(Uint8Array.of(...neutral, ...new Uint8Array(32)), Uint8Array.of(1)), false);
  });
}

test("Web Crypto does all that it can", async (t) => {
  const mocks = ["deriveBits", "sign", "verify", "digest"].map((name) => t.mock.method(crypto.subtle, name).mock);
  const [own, data] = [portable.keyPair(new Uint8Array(32)), Uint8Array.of(1)];
  await own.agreeSoon(own.publicKey);
  await portable.verifier(own.publicKey)(await own.signSoon(data), data);
  await portable.hashSoon(data);
  assert.deepEqual(mocks.map(({ calls }) => calls.length), [1, 1, 1, 1]);
  await Promise.all(mocks.map(({ calls }) => calls[0].result));
});

for (const [flags, answer] of [[[], "by libsodium"], [["--no-addons"], "by noble"]]) {
  test(`${["node", ...flags].join(" ")} answers a file ${answer}`, async (t) => {
    const [node, answers] = [await startNode(t), []];
    const onAttachment = async ({ attachment }) => answers.push(await new Response(attachment.stream()).text());
    const [alice, bob] = [startUser(t, node, { onAttachment }), startUser(t, node)];
    await bob.close();
    await alice.sendAttachment([bob.id], new Blob(["read"]));
    await runProgram(ECHO, { flags, args: [node.url, bob.identity.exportSecret()] });
    await alice.caughtUp();
    assert.deepEqual(answers, [`read ${answer}`]);
  });
}

test("the nonces of a burst are all different, and take few calls of the generator", (t) => {
  const { mock } = t.mock.method(crypto, "getRandomValues");
  const lengths = Array.from({ length: 1000 }, (_, index) => (index % 3 ? 24 : 12));
  const nonces = lengths.map((length) => nonce(length));
  assert.deepEqual(nonces.map(({ length }) => length), lengths);
  const pieces = Buffer.concat(nonces).toString("hex").match(/.{24}/g);
  assert.equal(new Set(pieces).size, pieces.length);
  assert.ok(mock.callCount() <= 20);
});

test("no random bytes are kept for later, when a copy of the process might use them too", async (t) => {
  nonce(24);
  await Promise.resolve();
  t.mock.method(crypto, "getRandomValues", (bytes) => bytes.fill(7));
  assert.deepEqual(nonce(24), new Uint8Array(24).fill(7));
});
