import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { test } from "node:test";
import { inspect } from "node:util";
import * as fc from "fast-check";
import sodium from "libsodium-wrappers";
import { fingerprint, Identity, seal } from "waystation-client";
import { parseKey, parseUrl } from "../dist/arguments.js";
import { encodePointer, newKeys, openFileChunk, parsePointer, sealFileChunk } from "../dist/attachments/format.js";
import { openChunk, sealBody, sealChunk, sealPrefix } from "../dist/blob.js";
import { decodeFrame, encodeFrame } from "../dist/frame.js";
import { Assembly } from "../dist/inbox/assembly.js";
import { parseReceipt, Receipts } from "../dist/inbox/receipts.js";
import { Parts } from "../dist/relay/parts.js";
import { parseIncoming } from "../dist/relay/protocol.js";

const [alice, bob] = [Identity.fromSecret("07".repeat(32)), Identity.fromSecret(new Uint8Array(32).fill(8))];
const hex = (bytes) => Buffer.from(bytes).toString("hex");
const check = (...property) => fc.assert(fc.property(...property), { numRuns: 300, seed: 1 });

function sealShared(chunk, body = sealBody(chunk.data)) {
  return Uint8Array.of(...sealPrefix(alice, bob.id, chunk, body), ...body.ciphertext);
}

test("an identity has the key of the relay's manual, and does not show its secret", () => {
  assert.equal(alice.id, "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c");
  assert.equal(Identity.fromSecret(alice.secret).id, alice.id);
  assert.ok(!(JSON.stringify(alice) + inspect(alice)).includes(alice.secret));
});

test("an exported secret is taken as people save it, but not with a typing error, nor in place of an id", () => {
  const secret = alice.exportSecret();
  for (const text of [secret, `\ufeff"${secret.toUpperCase()}"\r\n`]) {
    assert.deepEqual([Identity.importSecret(text).id, Identity.fromSecret(text).id], [alice.id, alice.id]);
  }
  for (const [index, character] of [...secret].entries()) {
    for (const wrong of [secret.slice(0, index), [...secret].with(index, character === "1" ? "2" : "1").join("")]) {
      assert.throws(() => Identity.importSecret(wrong), { reason: "invalid_argument" });
    }
  }
  assert.throws(() => Identity.importSecret(alice.id), /is this an id/);
  assert.throws(() => seal(bob, secret, "hi"), /is a secret/);
});

test("both users see the same fingerprint, which another device changes", () => {
  const laptop = Identity.generate().id;
  const expected = "43313 00542 44671 83107 14688 12376 78182 58093 23607 39545 47260 92441";
  assert.equal(fingerprint(alice.id, bob.id), expected);
  assert.equal(fingerprint([alice.id, laptop], bob.id), fingerprint([bob.id], [laptop.toUpperCase(), alice.id]));
  assert.notEqual(fingerprint([alice.id, laptop], bob.id), fingerprint(alice.id, bob.id));
  assert.throws(() => fingerprint([], bob.id), { reason: "invalid_argument" });
});

test("libsodium reads and writes blobs by the tables of FORMATS.md", async () => {
  await sodium.ready;
  const own = sodium.crypto_sign_seed_keypair(sodium.from_hex(bob.secret));
  const keys = [
    sodium.crypto_sign_ed25519_pk_to_curve25519(sodium.from_hex(alice.id)),
    sodium.crypto_sign_ed25519_sk_to_curve25519(own.privateKey),
  ];
  const chunk = { stream: "ab".repeat(16), sequence: 5, total: 9, offset: 3, data: Uint8Array.of(0x68, 0x69) };
  const fields = [chunk.stream, "0000000000000005", "00000009", "00000003", "6869"].join("");

  const blob = sealChunk(alice, bob.id, chunk);
  const plaintext = sodium.crypto_box_open_easy(blob.subarray(57), blob.subarray(33, 57), ...keys);
  assert.deepEqual([hex(blob.subarray(0, 33)), hex(plaintext)], [`01${alice.id}`, alice.id + bob.id + fields]);

  const nonce = randomBytes(24);
  const box = sodium.crypto_box_easy(sodium.from_hex(bob.id + alice.id + fields), nonce, ...keys);
  const reply = sodium.from_hex(`01${bob.id}${hex(nonce)}${hex(box)}`);
  assert.deepEqual(openChunk(alice, reply), { ...chunk, from: bob.id });

  const shared = sealShared(chunk);
  const prefix = sodium.crypto_box_open_easy(shared.subarray(57, 234), shared.subarray(33, 57), ...keys);
  const [key, body, zeros] = [prefix.subarray(97, 129), shared.subarray(234), new Uint8Array(24)];
  const hash = createHash("sha256").update(body).digest("hex");
  assert.equal(hex(shared.subarray(0, 33)), `02${alice.id}`);
  assert.equal(hex(prefix), `00${alice.id}${bob.id}${fields.slice(0, -4)}${hex(key)}${hash}`);
  assert.deepEqual(sodium.crypto_secretbox_open_easy(body, zeros, key), chunk.data);
});

test("a member who has the key cannot replace a shared body, and the relay cannot change the blob", async () => {
  await sodium.ready;
  const chunk = { stream: "ab".repeat(16), sequence: 5, total: 900, offset: 0, data: Uint8Array.of(1, 2) };
  const body = sealBody(chunk.data);
  const blob = sealShared(chunk, body);
  assert.deepEqual(openChunk(bob, blob), { ...chunk, from: alice.id });
  const ciphertext = sodium.crypto_secretbox_easy("no", new Uint8Array(24), body.keyAndHash.subarray(0, 32));
  assert.throws(() => openChunk(bob, sealShared(chunk, { ...body, ciphertext })), /not the sender's/);
  assert.throws(() => openChunk(bob, blob.subarray(0, 234).with(0, 1)), /another sender or recipient/);
  for (const [index, byte] of blob.entries()) {
    assert.throws(() => openChunk(bob, blob.subarray(0, index)));
    assert.throws(() => openChunk(bob, blob.with(index, byte ^ 1)));
  }
});

test("a receipt lists at most 256 ids, and nothing else is read from one", async () => {
  const [ids, sent] = [Array.from({ length: 300 }, (_, number) => `${"ab".repeat(16)}-${number}`), []];
  const receipts = new Receipts((_, data) => sent.push(parseReceipt(data)));
  ids.forEach((id) => receipts.add(alice.id, id));
  receipts.flush();
  assert.deepEqual(sent, [ids.slice(0, 256), ids.slice(256)]);
  assert.equal(parseReceipt(Buffer.from(ids.join(" "))).length, 256);
  await check(fc.uint8Array(), (data) => parseReceipt(data).length === 0);
});

test("a blob does not open with any bit changed, cut short, at a third party, or reflected", () => {
  const { body } = seal(alice, bob.id, "hi");
  for (const [index, byte] of body.entries()) {
    assert.throws(() => openChunk(bob, body.subarray(0, index)));
    for (let bit = 0; bit < 8; bit++) assert.throws(() => openChunk(bob, body.with(index, byte ^ (1 << bit))));
  }
  assert.throws(() => openChunk(Identity.generate(), body));
  body.set(Buffer.from(bob.id, "hex"), 1);
  assert.throws(() => openChunk(alice, body), /another sender or recipient/);
});

test("a chunk opens as it was sealed, exactly if its numbers are in range", async () => {
  const size = fc.oneof(fc.nat(30), fc.nat(2 ** 32 - 1));
  const sequences = fc.oneof(fc.maxSafeNat(), fc.constant(2 ** 53));
  await check(sequences, size, size, fc.uint8Array(), (sequence, total, offset, data) => {
    const chunk = { from: alice.id, stream: "00".repeat(16), sequence, total, offset, data };
    const open = () => openChunk(bob, data.length % 2 ? sealShared(chunk) : sealChunk(alice, bob.id, chunk));
    if (sequence < 2 ** 53 && total <= 1e8 && offset + data.length <= total) assert.deepEqual(open(), chunk);
    else assert.throws(open, /out of range/);
  });
});

test("a blob resumes behind another one, and parts that do not fit are refused", () => {
  const parts = new Parts();
  const add = (id, offset, total, ...bytes) => parts.add({ id, offset, total, data: Uint8Array.from(bytes) })?.data;
  add("a", 0, 3, 1, 2);
  assert.deepEqual(parts.resume(), { parts: true, resume_id: "a", resume_offset: 2 });
  add("b", 0, 2, 8);
  assert.deepEqual([hex(add("b", 1, 2, 9)), hex(add("a", 2, 3, 3))], ["0809", "010203"]);
  for (const wrong of [["a", 1, 3], ["c", 0, 0], ["c", 0, 2 ** 24 + 1]]) assert.throws(() => add(...wrong, 1), /fit/);
  for (let offset = 0; offset < 1024; offset++) add("d", offset, 2000, 1);
  assert.throws(() => add("d", 1024, 2000, 1), /fit/);
});

test("a frame decodes as it was encoded, and not if its JSON is cut", async () => {
  await check(fc.string({ unit: "binary" }), fc.uint8Array(), fc.nat(), (text, data, cut) => {
    const frame = encodeFrame({ text }, data);
    assert.deepEqual(decodeFrame(frame), { header: { text }, data });
    assert.throws(() => decodeFrame(frame.subarray(0, cut % (frame.length - data.length))));
  });
});

test("any JSON from a node parses into usable values", async () => {
  const any = fc.oneof(fc.jsonValue(), fc.integer());
  const payload = fc.record({
    type: fc.constantFrom("HandshakeAck", "Acknowledgment", "EncryptedUpdate", "BlobPart", "CaughtUp", "Pong", "Novel"),
    status: fc.constantFrom("Stored", "Failed", "Delivered"),
    limits: fc.oneof(any, fc.record({ blob_bytes: any, messages_per_minute: any, idle_timeout_ms: any })),
    ...Object.fromEntries(["message_id", "features", "reason", "retry_after_ms"].map((name) => [name, any])),
  });
  await check(fc.oneof(any, fc.record({ message_id: any, payload })), (envelope) => {
    const { id = "", reason = "", retryAfterMs = 0, limits = {} } = parseIncoming(encodeFrame(envelope));
    assert.deepEqual([typeof id, typeof reason], ["string", "string"]);
    assert.ok(retryAfterMs >= 0 && retryAfterMs <= 300_000);
    assert.ok(Object.values(limits).every((limit) => Number.isInteger(limit) && limit > 0));
  });
});

test("any input becomes a normal URL or key, or an invalid_argument", async () => {
  const inputs = fc.oneof(fc.string(), fc.constant(null), fc.webUrl(), fc.mixedCase(fc.constant(` ${alice.id}`)));
  for (const [parse, form] of [[parseUrl, /^wss?:\/\/[^#]+$/], [parseKey, /^[0-9a-f]{64}$/]]) {
    await check(inputs, (input) => {
      let parsed;
      try {
        parsed = parse(input);
      } catch (error) {
        return error.reason === "invalid_argument";
      }
      return form.test(parsed) && parse(parsed) === parsed;
    });
  }
});

test("a file is complete exactly when its chunks cover it, however they are cut and ordered", async () => {
  const file = Uint8Array.from({ length: 12 }, (_, index) => index + 1);
  await check(fc.array(fc.tuple(fc.nat(11), fc.integer({ min: 1, max: 8 })), { size: "medium" }), (cuts) => {
    const [assembly, missing] = [new Assembly({ total: file.length }), new Set(file)];
    for (const [blobId, [offset, length]] of cuts.entries()) {
      const data = file.subarray(offset, offset + length);
      assembly.add({ blobId, chunk: { total: file.length, offset, data } });
      data.forEach((byte) => missing.delete(byte));
      assert.equal(assembly.status, missing.size === 0 ? "complete" : "partial");
    }
    if (missing.size === 0) assert.deepEqual(assembly.join(), file);
  });
});

test("a pointer parses as it was written exactly if it is in range, and other bytes give no unusable one", async () => {
  const [{ id, key }, text] = [newKeys(), fc.string({ unit: "binary" })];
  const size = fc.oneof(fc.nat(), fc.maxSafeNat(), fc.constantFrom(2 ** 34, 2 ** 34 + 1, 2 ** 63));
  const chunkBytes = fc.constantFrom(0, 1023, 1024, 2 ** 20, 2 ** 20 + 1);
  const fits = ({ size, chunkBytes }) => chunkBytes >= 1024 && chunkBytes <= 2 ** 20 && size <= chunkBytes * 2 ** 24;
  const fields = fc.record({ size, chunkBytes, name: text, type: text, data: fc.uint8Array() });
  await check(fields, fc.nat(), fc.nat(255), (given, place, byte) => {
    const bytes = encodePointer({ id, key, ...given });
    if (fits(given)) assert.deepEqual(parsePointer(bytes), { id, key, ...given });
    else assert.throws(() => parsePointer(bytes), /out of range/);
    assert.throws(() => parsePointer(bytes.subarray(0, place % (bytes.length - given.data.length))), /cut short/);
    assert.throws(() => parsePointer(Buffer.concat([bytes, Buffer.alloc(8193)])), /at most/);
    try {
      return fits(parsePointer(bytes.with(64 + (place % (bytes.length - 64)), byte)));
    } catch (error) {
      return /out of range|cut short/.test(error.message);
    }
  });
});

test("libsodium reads an attachment's chunk, which nobody but its owner can change, move or cut", async () => {
  await sodium.ready;
  const [keys, data] = [newKeys(), new Uint8Array(randomBytes(1024))];
  const [file, chunk] = [{ ...keys, size: 3000, chunkBytes: 1024 }, await sealFileChunk(keys, 1, data)];
  const hash = createHash("sha256").update(chunk.subarray(64)).digest();
  const signed = Buffer.concat([Buffer.from("waystation attachment\0\0\0\x01"), hash]);
  assert.ok(sodium.crypto_sign_verify_detached(chunk.subarray(0, 64), signed, sodium.from_hex(keys.id)));
  const opened = sodium.crypto_secretbox_open_easy(chunk.subarray(88), chunk.slice(64, 88), sodium.from_hex(keys.key));
  assert.deepEqual([opened, await openFileChunk(file, 1, chunk)], [data, data]);

  const refuses = (index, bytes) => assert.rejects(openFileChunk(file, index, bytes), { reason: "damaged" });
  await refuses(0, chunk);
  await refuses(1, await sealFileChunk({ ...newKeys(), key: keys.key }, 1, data));
  await refuses(2, await sealFileChunk(keys, 2, data));
  await fc.assert(fc.property(fc.nat(chunk.length - 1), fc.nat(7), async (at, bit) => {
    await refuses(1, chunk.with(at, chunk[at] ^ (1 << bit)));
    await refuses(1, chunk.subarray(0, at));
  }), { seed: 1 });
});
