/** The parts of the MLS example that need no relay. `make client` runs this, with the examples' libraries. */

import assert from "node:assert/strict";
import { cpSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";
import * as keys from "../../../../examples/mls/keys.js";
import * as mls from "../../../../examples/node_modules/ts-mls/dist/src/index.js";
import { encodeRatchetTree } from "../../../../examples/node_modules/ts-mls/dist/src/ratchetTree.js";
import { newDirectory } from "../support/node.js";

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
