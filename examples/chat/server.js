// The application's server. It serves the page, signs tokens for the relay, and lists the devices of each user.
// Messages and calls never pass through it.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";

import { build } from "esbuild";
import { SignJWT } from "jose";

const MAX_DEVICES = 20;

const { PORT, RELAY_URLS, RELAY_AUTH_SECRET, DEVICES_FILE } = process.env;
if (!PORT || !RELAY_URLS || !RELAY_AUTH_SECRET || !DEVICES_FILE) {
  throw new Error("Set PORT, RELAY_URLS, RELAY_AUTH_SECRET and DEVICES_FILE, as start.sh does.");
}
const host = `localhost:${PORT}`;
const nodes = RELAY_URLS.split(",");
const secret = new TextEncoder().encode(RELAY_AUTH_SECRET);

/** @typedef {{ name: string, devices: string[] }} User */
/** Pages drop the messages of unknown devices, so the list must outlive a restart. @type {User[]} */
const users = existsSync(DEVICES_FILE)
  ? JSON.parse(readFileSync(DEVICES_FILE, "utf8"))
  : ["Alice", "Bob", "Carol"].map((name) => ({ name, devices: [] }));

/** Returns whether the device now belongs to this user. @param {User} user @param {string} device */
function addDevice(user, device) {
  if (user.devices.length < MAX_DEVICES && !users.some(({ devices }) => devices.includes(device))) {
    user.devices.push(device);
    writeFileSync(`${DEVICES_FILE}~`, JSON.stringify(users), { flush: true });
    renameSync(`${DEVICES_FILE}~`, `${DEVICES_FILE}`);
  }
  return user.devices.includes(device);
}

/**
 * A REAL LOGIN BELONGS HERE: check the request's session cookie, and return its user.
 * This example believes the path, so whoever reaches it can be any user. That is why it listens on loopback only.
 * @param {import("node:http").IncomingMessage} request
 */
function authenticate(request) {
  return users.find((user) => request.url?.startsWith(homeOf(user)));
}

/** @param {User} user */
function homeOf({ name }) {
  return `/${name.toLowerCase()}/`;
}

/** It stands in for the page on which a user logs in. */
function startPage() {
  const links = users.map((user) => `<li><a href="${homeOf(user)}">${user.name}</a>`).join("");
  const head = '<!doctype html><meta name="viewport" content="width=device-width"><title>Waystation Chat</title>';
  return { type: "text/html", body: `${head}<h1>Who are you?</h1><ul>${links}</ul>` };
}

/** Tokens can be short-lived, because the library asks for the next one in time. @param {User} user */
function signToken(user) {
  return new SignJWT()
    .setProtectedHeader({ alg: "HS256" })
    .setSubject(user.name)
    .setAudience("chat")
    .setExpirationTime("10m")
    .sign(secret);
}

/** A service worker has no import map, so the scripts are bundled with their libraries. @param {string} name */
async function bundle(name) {
  const entryPoints = [join(import.meta.dirname, "src", name)];
  const { outputFiles } = await build({ entryPoints, bundle: true, write: false, sourcemap: "inline" });
  return { type: "text/javascript", body: outputFiles[0].text };
}

/** @param {string} name @param {string} type */
function read(name, type) {
  return { type, body: readFileSync(join(import.meta.dirname, "public", name), "utf8") };
}

const files = new Map([
  ["", read("index.html", "text/html")],
  ["style.css", read("style.css", "text/css")],
  ["icon.svg", read("icon.svg", "image/svg+xml")],
  ["manifest.json", read("manifest.json", "application/manifest+json")],
  ["page.js", await bundle("page.ts")],
  ["worker.js", await bundle("worker.ts")],
]);

/** @param {object} value */
const json = (value) => ({ type: "application/json", body: JSON.stringify(value) });
/** @param {number} status @param {string} body */
const refusal = (status, body) => ({ status, type: "text/plain", body });

/**
 * @param {import("node:http").IncomingMessage} request
 * @returns {Promise<{ status?: number, type: string, body: string, headers?: object }>}
 */
async function answer(request) {
  // Another site could point its own name at 127.0.0.1, and would then be allowed to read tokens.
  const isOwnHost = request.headers.host === host;
  if (isOwnHost && request.url === "/") return startPage();
  // The page's links are relative, so its address needs the last slash.
  const home = users.map(homeOf).find((home) => home === `${request.url}/`);
  if (isOwnHost && home) return { ...refusal(308, `Open ${home}`), headers: { Location: home } };
  const user = isOwnHost && authenticate(request);
  if (!user) return refusal(403, `Open http://${host}/alice/, /bob/ or /carol/`);

  const { pathname, searchParams } = new URL(`http://${host}${request.url}`);
  const resource = pathname.split("/").slice(2).join("/");
  if (resource === "session" && request.method === "PUT") {
    const device = searchParams.get("device") ?? "";
    if (!/^[0-9a-f]{64}$/.test(device)) return refusal(400, "A device's id has 64 hex digits.");
    if (!addDevice(user, device)) return refusal(409, "This device is somebody else's, or you have too many.");
    // Users try different nodes first, so that messages cross the cluster.
    const urls = users.indexOf(user) % 2 ? nodes.toReversed() : nodes;
    return json({ name: user.name, urls, token: await signToken(user) });
  }
  if (resource === "users") return json(users);
  return files.get(resource) ?? refusal(404, "There is no such page.");
}

const server = createServer(async (request, response) => {
  const { status = 200, type, body, headers } = await answer(request);
  response.writeHead(status, {
    ...headers,
    "Content-Type": `${type}; charset=utf-8`,
    "Cache-Control": "no-store",
    "Content-Security-Policy":
      "default-src 'self'; img-src 'self' blob:; media-src blob:; connect-src *; frame-ancestors 'none'",
  });
  response.end(body);
});

server.listen(Number(PORT), "127.0.0.1", () => {
  console.log(`
The chat runs. Open each user in a window. Another browser, or a private window, is a further device.

  Alice   http://${host}/alice/
  Bob     http://${host}/bob/
  Carol   http://${host}/carol/

For a notification, click Bob's bell, close his window, and write as Alice.
Firefox calls through loopback only if media.peerconnection.ice.loopback is true in about:config.
The lists of devices are in ${DEVICES_FILE}. Delete that file to start afresh.
Ctrl+C stops everything.`);
});
