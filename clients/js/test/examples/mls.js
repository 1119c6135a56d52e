/** Parts of the MLS example. `make client` runs this, with the examples' libraries. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { cpSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import { promisify } from "node:util";
import * as keys from "../../../../examples/mls/keys.js";
import * as mls from "../../../../examples/node_modules/ts-mls/dist/src/index.js";
import { encodeRatchetTree } from "../../../../examples/node_modules/ts-mls/dist/src/ratchetTree.js";
import { newDirectory, startNode } from "../support/node.js";

test("a new member keeps the tree that it has verified, and not another one from the log", async () => {
  const packageOf = async (id) => keys.newPackage(id, await keys.suite.signature.keygen());
  const [alice, eve, bob] = await Promise.all(["alice", "eve", "bob"].map(packageOf));
  const add = ({ publicPackage }) => [{ proposalType: "add", add: { keyPackage: publicPackage } }];
  const { group } = await keys.commit(await keys.found(alice), add(eve), () => true);
  const options = { extraProposals: add(bob), wireAsPublicMessage: true, ratchetTreeExtension: true };
  const { newState, welcome } = await mls.createCommit({ state: group, cipherSuite: keys.suite }, options);
  const tree = mls.bytesToBase64(encodeRatchetTree(newState.ratchetTree.with(2, undefined)));
  const entry = { welcome: keys.encode({ wireformat: "mls_welcome", welcome }), tree };
  const joined = await keys.join(undefined, bob, entry, () => true);
  assert.deepEqual(keys.leaves(joined).filter(Boolean), ["alice", "eve", "bob"]);
});

test("the folder loads in a project whose own files are CommonJS", async () => {
  const project = newDirectory();
  writeFileSync(join(project, "package.json"), JSON.stringify({ type: "commonjs" }));
  cpSync(new URL("../../../../examples/mls", import.meta.url), join(project, "mls"), { recursive: true });
  await import(pathToFileURL(join(project, "mls/server.js")));
});

test("with the line from the manual, the group agrees on its keys by X-Wing", async (t) => {
  const [project, root] = [newDirectory(), new URL("../../../../", import.meta.url)];
  cpSync(new URL("examples/mls", root), join(project, "mls"), { recursive: true });
  symlinkSync(new URL("examples/node_modules", root), join(project, "node_modules"));
  const [file, line] = [join(project, "mls/keys.js"), /^const SUITE = .*$/m];
  const [chosen] = readFileSync(new URL("docs/forward-secrecy.md", root), "utf8").match(line);
  writeFileSync(file, readFileSync(file, "utf8").replace(line, chosen));

  const changed = await import(pathToFileURL(file));
  const { publicPackage } = await changed.newPackage("alice", await changed.suite.signature.keygen());
  assert.equal(publicPackage.initKey.length, 1184 + 32, "the key is one of ML-KEM-768 and one of X25519");

  const { url } = await startNode(t);
  const demo = async (cwd) => (await promisify(execFile)(process.execPath, ["mls/demo.js", url], { cwd })).stdout;
  const [usual, hybrid] = await Promise.all([new URL("examples", root), project].map(demo));
  assert.match(hybrid, /Bob hears Alice/);
  assert.deepEqual(hybrid.split("\n").sort(), usual.split("\n").sort());
});
