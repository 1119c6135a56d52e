// The Rust client checks the same file, in tests/it/client/vectors.rs.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Identity } from "waystation-client";
import { mailboxUrlOf, parseUrl } from "../dist/arguments.js";
import { encodePointer, openFileChunk, parsePointer, sealFileChunk } from "../dist/attachments/format.js";
import { LaterFormat, openChunk, sealBody, sealChunk, sealPrefix } from "../dist/blob.js";
import { InvalidData } from "../dist/errors.js";
import { messageId } from "../dist/numbering.js";
import { firstHandshake, response } from "../dist/relay/handshake.js";
import { proxyFor } from "../dist/relay/proxy.js";

const vectors = JSON.parse(readFileSync(new URL("../vectors.json", import.meta.url), "utf8"));
const [alice, bob] = [vectors.alice, vectors.bob].map(({ seed }) => Identity.fromSecret(seed));
const hex = (data) => Buffer.from(data).toString("hex");
const bytes = (text) => Uint8Array.from(Buffer.from(text, "hex"));
const pick = (object, like) => Object.fromEntries(Object.keys(like).map((name) => [name, object[name]]));

/** Has the next calls for so many random bytes return these, in hex. The curves blind their work with others. */
function fixRandom(t, ...values) {
  const random = globalThis.crypto.getRandomValues.bind(globalThis.crypto);
  t.mock.method(globalThis.crypto, "getRandomValues", (array) => {
    const isPoolOfNonces = values.length > 0 && array.length > 1000;
    if (!isPoolOfNonces && values[0]?.length !== 2 * array.length) return random(array);
    array.set(bytes(values.shift()));
    return array;
  });
}

test("identities", () => {
  for (const [identity, { id, secret }] of [[alice, vectors.alice], [bob, vectors.bob]]) {
    assert.deepEqual([identity.id, identity.exportSecret(), Identity.importSecret(secret).id], [id, secret, id]);
  }
});

test("the challenge", (t) => {
  const { request, answer, response: expected } = vectors.challenge;
  fixRandom(t, request.nonce);
  t.mock.method(Date, "now", () => request.timestamp * 1000);
  assert.deepEqual(pick(firstHandshake(alice, {}), request), request);
  assert.deepEqual(pick(response(alice, answer.challenge, {}), expected), expected);
});

for (const { what, format, kind, stream, sequence, total, offset, data, nonce, blob, ...rest } of vectors.blobs) {
  test(what, (t) => {
    const chunk = { stream, sequence, total, offset, data: bytes(data), ...(kind === 2 && { isPointer: true }) };
    const opened = openChunk(bob, bytes(blob));
    assert.deepEqual([opened, messageId(opened)], [{ from: alice.id, ...chunk }, rest.message_id]);

    fixRandom(t, ...(format === 1 ? [nonce] : [rest.body_key, nonce]));
    const body = format === 2 && sealBody(chunk.data);
    const parts = body ? [sealPrefix(alice, bob.id, chunk, body), body.ciphertext] : [sealChunk(alice, bob.id, chunk)];
    assert.equal(parts.map(hex).join(""), blob);
  });
}

test("blobs that are deleted as unreadable, and blobs that wait for a later version", () => {
  for (const [list, verdict] of [[vectors.invalid_blobs, InvalidData], [vectors.later_blobs, LaterFormat]]) {
    for (const { what, blob } of list) assert.throws(() => openChunk(bob, bytes(blob)), verdict, what);
  }
});

test("URLs", () => {
  for (const { url, websocket } of vectors.urls) {
    if (websocket) assert.equal(mailboxUrlOf(parseUrl(url)), websocket, url);
    else assert.throws(() => parseUrl(url), { reason: "invalid_argument" }, url);
  }
});

test("proxies", () => {
  for (const { environment, url, proxy, authorization } of vectors.proxies) {
    const what = `${url} with ${JSON.stringify(environment)}`;
    if (proxy === "unusable") {
      assert.throws(() => proxyFor(url, environment), /HTTPS_PROXY/, what);
    } else {
      const found = proxyFor(url, environment);
      assert.deepEqual([found?.url.href ?? "none", found?.authorization], [proxy, authorization], what);
    }
  }
});

test("the attachment", async (t) => {
  const { seed, id, key, size, name, chunks, ...rest } = vectors.attachment;
  const description = { name, type: rest.media_type, data: bytes(rest.caption) };
  const pointer = { id, key, size, chunkBytes: rest.chunk_bytes, ...description };
  assert.deepEqual([parsePointer(bytes(rest.pointer)), hex(encodePointer(pointer))], [pointer, rest.pointer]);
  fixRandom(t, ...chunks.map(({ nonce }) => nonce));
  for (const [index, { data, stored }] of chunks.entries()) {
    assert.equal(hex(await sealFileChunk({ id, key, seed }, index, bytes(data))), stored);
    assert.equal(hex(await openFileChunk(pointer, index, bytes(stored))), data);
  }
});
