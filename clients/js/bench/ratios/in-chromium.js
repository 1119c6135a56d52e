/** Serves page.html to a new Chromium, and tells it the CPU time of all the browser's processes. It needs Linux. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { within } from "../../dist/time.js";
import { newDirectory } from "../../test/support/node.js";

const LIBRARY = new URL("../..", import.meta.url);
const FLAGS = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--no-proxy-server"];
const TICK_MS = 10;
const PATIENCE_MS = 300_000;

/** @param {string} relay @returns {Promise<Record<"plain" | "stored", Record<string, number>>>} */
export async function inChromium(relay) {
  const result = Promise.withResolvers();
  const site = createServer(async (request, response) => {
    const { pathname } = new URL(request.url, "http://site");
    if (pathname === "/cpu") return response.end(String(cpuMsOf(browser.pid)));
    if (pathname === "/result") return result.resolve(await json(request));
    const file = await readFile(new URL(`.${pathname}`, LIBRARY)).catch(() => undefined);
    const type = pathname.endsWith(".js") ? "text/javascript" : "text/html";
    response.writeHead(file ? 200 : 404, { "Content-Type": type }).end(file);
  });
  await once(site.listen(0, "127.0.0.1"), "listening");
  const page = `http://127.0.0.1:${site.address().port}/bench/ratios/page.html?relay=${relay}`;
  // Without a port for debugging, a headless browser ends when the page has loaded.
  const line = [...FLAGS, "--remote-debugging-port=0", `--user-data-dir=${newDirectory()}`, page];
  const browser = spawn(process.env.CHROMIUM || "chromium", line, { detached: true, stdio: "ignore" });
  await once(browser, "spawn");
  const figures = await within(PATIENCE_MS, result.promise);
  process.kill(-browser.pid, "SIGKILL");
  site.close().closeAllConnections();
  if (!figures.stored) throw new Error(`the page has failed: ${figures.error ?? figures}`);
  return figures;
}

/** @param {number} group @returns {number} */
function cpuMsOf(group) {
  let ticks = 0;
  for (const pid of readdirSync("/proc").filter(Number)) {
    try {
      // These are the fields from the third on; see proc_pid_stat(5).
      const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ").at(-1).split(" ").map(Number);
      if (fields[2] === group) ticks += fields[11] + fields[12];
    } catch {
      // The process has ended meanwhile.
    }
  }
  return ticks * TICK_MS;
}
