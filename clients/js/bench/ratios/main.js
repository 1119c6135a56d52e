/**
 * Prints as JSON what a store costs the library, how it compares with nats.js and libsodium, and for how long it blocks
 * the event loop. Each ratio is of the clients' CPU time within one round, and each figure is listed for each round.
 *
 *   BINARY=FILE [NATS_SERVER=FILE] [CHROMIUM=FILE] [ROUNDS=5] node main.js
 */

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { promisify } from "node:util";
import { newDirectory, startNode } from "../../test/support/node.js";
import { until } from "../../test/support/until.js";
import { inChromium } from "./in-chromium.js";

const ROUNDS = Number(process.env.ROUNDS || 5);
const SETTINGS = {
  RELAY_STORAGE_BACKEND: "rocksdb",
  RELAY_RATE_LIMIT: 1e7,
  RELAY_ADDRESS_RATE_LIMIT: 1e7,
  RELAY_CONNECTION_RATE_LIMIT: 1e7,
  RELAY_MAX_BLOBS_PER_USER: 1e6,
};

/** Takes the place of a test, with whose end the servers stop. */
const program = { after: (stop) => process.prependListener("exit", stop) };

/** @returns {Promise<string>} The server's address. */
async function startNats() {
  const line = ["--addr", "127.0.0.1", "--port", "-1", "--jetstream", "--store_dir", newDirectory()];
  const server = spawn(process.env.NATS_SERVER || "nats-server", line);
  await once(server, "spawn");
  program.after(() => server.kill("SIGKILL"));
  let log = "";
  server.stderr.on("data", (text) => (log += text));
  return until(() => /client connections on (\S+).*Server is ready/s.exec(log)?.[1]);
}

/** @param {string[]} line @returns {Promise<Record<string, number>>} */
async function inNode(...line) {
  const script = join(import.meta.dirname, "in-node.js");
  return JSON.parse((await promisify(execFile)(process.execPath, [script, ...line])).stdout);
}

/** @param {string} relay @param {string} nats @returns {Promise<Record<string, number>>} */
async function round(relay, nats) {
  const [plain, peer] = [await inNode("plain", relay), await inNode("peer", nats)];
  const [files, page] = [await inNode("files", relay, newDirectory()), await inChromium(relay)];
  const ratios = (label, figures, base) => Object.keys(figures).map((work) => {
    return [`${work}_${label}`, figures[work] / base[work]];
  });
  return Object.fromEntries([
    ...ratios("indexed_db_to_no_store", page.stored, page.plain),
    ...ratios("file_store_to_no_store", files, plain),
    ...ratios("library_to_nats", plain, peer),
    ["group_longest_block_ms", (await inNode("group", relay)).group],
  ]);
}

const [{ url }, nats, rounds] = [await startNode(program, SETTINGS), await startNats(), []];
while (rounds.length < ROUNDS) rounds.push(await round(url, nats));
const figures = Object.keys(rounds[0]).map((name) => [name, rounds.map((each) => Number(each[name].toFixed(2)))]);
process.stdout.write(`${JSON.stringify(Object.fromEntries(figures), null, 2)}\n`, () => process.exit());
