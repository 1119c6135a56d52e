// Runs exchange.js with a store on disk, and prints its events until the input is closed.
//
// usage: in-node.js PLAN

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { fileStore } from "../../../../clients/js/dist/stores/files.js";
import { exchange } from "./exchange.js";

const folder = mkdtempSync(join(tmpdir(), "waystation-nemesis-client-"));
process.on("exit", () => rmSync(folder, { recursive: true }));

const client = exchange(JSON.parse(process.argv[2]), (name) => fileStore(join(folder, name)), console.log);
await client.close((await text(process.stdin)) === "stalled");
