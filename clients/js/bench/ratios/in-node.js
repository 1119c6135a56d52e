/** Does one side's work in a process of its own, and prints the figures. Arguments: SIDE ADDRESS [DIRECTORY]. */

import { generateKeyPairSync } from "node:crypto";
import { fileStore } from "../../dist/stores/files.js";

const [MESSAGES, MEMBERS] = [5000, 1000];
const [side, address, directory] = process.argv.slice(2);
/** @type {Record<string, number>} */
const figures = {};

function cpuMs() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/** @type {import("./works.js").Measure} */
async function total(name, work) {
  const before = cpuMs();
  await work();
  figures[name] = cpuMs() - before;
}

/**
 * Notes the most CPU time between two turns of the event loop, which other programs on the machine do not stretch.
 * @type {import("./works.js").Measure}
 */
async function longestBlock(name, work) {
  let last = cpuMs();
  const tick = () => ([figures[name], last] = [Math.max(figures[name] ?? 0, cpuMs() - last), cpuMs()]);
  const timer = setInterval(tick, 2);
  await work().finally(() => clearInterval(timer));
  tick();
}

const works = await import(side === "peer" ? "./peer.js" : "./works.js");
if (side === "group") {
  const keys = Array.from({ length: MEMBERS }, () => generateKeyPairSync("ed25519").publicKey);
  const ids = keys.map((key) => Buffer.from(key.export({ format: "jwk" }).x, "base64url").toString("hex"));
  await works.group(longestBlock, address, ids);
} else if (side === "files") {
  await works.messages(total, address, MESSAGES, fileStore(directory));
} else {
  await works.messages(total, address, MESSAGES);
  await works.attachment(total, address);
}
console.log(JSON.stringify(figures));
