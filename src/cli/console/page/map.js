// Draws the nodes, their links and their databases. Nodes stand in a row, with a line for each link, as long as their
// names fit. More stand in a grid, where each says how many of its links are down.

import { isLive } from "./api.js";
import { databaseBox, usersOf } from "./databases.js";
import { byId, html, show, showKept, svg } from "./dom.js";
import { federatedBox } from "./federated.js";
import * as format from "./format.js";
import { healthOf, troublesAt } from "./health.js";
import { problemTags } from "./problems.js";

/** @import { Cluster, ClusterNode, Database, Store } from "./api.js" */
/** @import { Trouble } from "./health.js" */
/** @typedef {{from: string, to: string, state: "up" | "down" | "absent"}} Link */

/** @type {Record<string, number | undefined>} */
const ARROWS = { ArrowLeft: -1, ArrowUp: -1, ArrowRight: 1, ArrowDown: 1 };

/** Most nodes in a row. The lines of more could not be told apart. */
const MAX_ROW = 6;

/** In pixels: the least width of a node in a row, the gap beside it, and the rise of an arc for each step it spans. */
const MIN_WIDTH = 150;
const GAP = 28;
const RISE = 16;

const stage = byId("stage");
const list = byId("nodes");
const ruler = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/** @type {ClusterNode[]} */
let nodes = [];
/** @type {Link[]} */
let links = [];
/** @type {Database[]} */
let databases = [];

/**
 * @param {Cluster} cluster
 * @param {Trouble[]} troubles
 * @param {(id: string) => void} select Is called with the node that the reader selects.
 */
export function showMap(cluster, troubles, select) {
  databases = [...cluster.databases].sort((one, other) => format.byName(usersOf(one)[0], usersOf(other)[0]));
  nodes = inOrder(cluster.nodes);
  links = nodes.flatMap((one, index) => nodes.slice(index + 1).map((other) => link(one, other)));
  showKept(
    list,
    nodes,
    ({ id }) => id,
    ({ id }) => newButton(id, select),
    (button, node) => fill(button, node, troublesAt(node.id, troubles)),
  );
  if (!list.querySelector("[tabindex='0']")) list.firstElementChild?.setAttribute("tabindex", "0");
  const regions = [...new Set(nodes.flatMap((node) => node.region || []))];
  show(byId("regions"), html("span", {}, regions.length > 1 ? "Regions " : "Region "), format.some(regions));
  showLinkSummary();
  show(byId("databases"), ...databases.map((database) => databaseBox(database, troubles, databases.length > 1)));
  show(byId("federated"), ...cluster.federated.map(federatedBox));
  arrange();
}

/**
 * Sorts nodes by name. With several databases, those of each stand together, so that their lines do not cross.
 * @param {ClusterNode[]} all
 */
function inOrder(all) {
  const groups = databases.length > 1 ? databases.map(usersOf) : [];
  const first = (/** @type {string} */ id) => groups.find((users) => users.includes(id))?.[0] ?? id;
  return [...all].sort(({ id: one }, { id: other }) => {
    return format.byName(first(one), first(other)) || format.byName(one, other);
  });
}

/**
 * A link is up if it is in both directions.
 * @param {ClusterNode} one
 * @param {ClusterNode} other
 * @returns {Link}
 */
function link(one, other) {
  const isDown = one.unlinked.includes(other.id) || other.unlinked.includes(one.id);
  // A node closes its links at the end of a drain.
  const isClosed = isDown && [one, other].some(({ state }) => state === "draining");
  const isAbsent = isClosed || !isLive(one) || !isLive(other);
  return { from: one.id, to: other.id, state: isAbsent ? "absent" : isDown ? "down" : "up" };
}

function buttons() {
  return /** @type {HTMLElement[]} */ ([...list.children]);
}

/**
 * @param {string} id
 * @param {(id: string) => void} select
 */
function newButton(id, select) {
  const button = html("button", { type: "button", class: "node", tabindex: "-1" });
  button.addEventListener("click", () => select(id));
  // Tab enters and leaves the nodes in one step, however many there are. The arrow keys move among them.
  button.addEventListener("focus", () => buttons().forEach((other) => (other.tabIndex = other === button ? 0 : -1)));
  button.addEventListener("keydown", (event) => {
    const step = ARROWS[event.key];
    if (!step) return;
    event.preventDefault();
    const all = buttons();
    all.at((all.indexOf(button) + step) % all.length)?.focus();
  });
  return button;
}

/**
 * @param {HTMLElement} button
 * @param {ClusterNode} node
 * @param {Trouble[]} own
 */
function fill(button, { id, state, usage }, own) {
  const { word, tone } = healthOf(state, own);
  Object.assign(button.dataset, { state, tone });
  const broken = links.filter((link) => link.state === "down" && (link.from === id || link.to === id)).length;
  const store = usage?.store;
  const held = [
    ...(usage ? [format.counted(usage.clients, "client")] : []),
    ...(store ? [store.stored_bytes === null ? `bytes ${format.UNKNOWN}` : format.stored(store)] : []),
  ];
  const down = broken > 0 ? [`${format.counted(broken, "link")} down`] : [];
  button.ariaLabel = [id, word, ...new Set(own.map(({ title }) => title)), ...held, ...down].join(", ");
  show(
    button,
    html("b", {}, id),
    html("span", { class: "state" }, word),
    problemTags(own),
    ...down.map((text) => html("span", { class: "broken" }, text)),
    usage !== null && html("span", { class: "usage" }, ...held.map((text) => html("span", {}, text))),
    store ? fillBar(store) : false,
  );
}

/**
 * Returns a bar for how full a store is, if that is known.
 * @param {Store} store
 */
function fillBar({ stored_bytes: used, max_stored_bytes: most }) {
  return used !== null && most !== null && html("progress", { value: `${used}`, max: `${most}`, "aria-hidden": "true" });
}

function showLinkSummary() {
  const up = links.filter((link) => link.state === "up").length;
  const down = links.filter((link) => link.state === "down").map(({ from, to }) => `${from} – ${to}`);
  const all = up + down.length;
  show(
    byId("link-summary"),
    all > 0 && html("span", { "data-tone": "good" }, `${format.counted(up, "link")} up`),
    down.length > 0 && html("span", { "data-tone": "bad" }, `${down.length} down: ${format.some(down)}`),
  );
}

/** Makes the nodes as wide as the longest name, chooses between row and grid, and draws the lines of a row. */
function arrange() {
  ruler.font = `600 14px ${getComputedStyle(stage).fontFamily}`;
  const name = Math.ceil(Math.max(0, ...nodes.map(({ id }) => ruler.measureText(id).width)));
  // The padding and the border of a node take 26 pixels, and tabular digits are a little wider than those measured.
  const width = Math.max(MIN_WIDTH, name + 32);
  const room = byId("map").clientWidth - (byId("federated").hasChildNodes() ? 320 : 30);
  const isRow = nodes.length <= MAX_ROW && nodes.length * (width + GAP) - GAP <= room;
  stage.className = isRow ? "row" : "grid";
  stage.style.setProperty("--name", `${name}px`);
  stage.style.setProperty("--width", `${width}px`);
  stage.style.setProperty("--arcs", `${Math.max(0, nodes.length - 1) * RISE}px`);
  show(byId("links"), ...(isRow ? [...links.map(linkLine), ...databases.flatMap(databaseLines)] : []));
}

/**
 * Returns the middle, the top and the bottom of an element on the stage.
 * @param {Element} element
 */
function place(element) {
  const [own, origin] = [element.getBoundingClientRect(), stage.getBoundingClientRect()];
  return { x: own.x + own.width / 2 - origin.x, top: own.top - origin.top, bottom: own.bottom - origin.top };
}

/** @param {string} id */
function indexOf(id) {
  return nodes.findIndex((node) => node.id === id);
}

/**
 * Neighbours are joined by a straight line, and all others by an arc above the nodes between them.
 * @param {Link} link
 */
function linkLine({ from, to, state }) {
  const [one, other] = [from, to].map((id) => place(list.children[indexOf(id)]));
  const passed = indexOf(to) - indexOf(from) - 1;
  if (passed === 0) return svg("path", { class: state, d: `M${one.x} ${(one.top + one.bottom) / 2}H${other.x}` });
  // Higher arcs begin further out, so that those of one node do not cross.
  const inset = 60 - passed * 24;
  const [left, right] = [one.x + inset, other.x - inset];
  const d = `M${left} ${one.top}A${(right - left) / 2} ${(passed + 1) * RISE} 0 0 1 ${right} ${one.top}`;
  return svg("path", { class: state, d });
}

/**
 * @param {Database} database
 * @param {number} index
 */
function databaseLines({ nodes: users, cut_off, missing }, index) {
  const end = place(byId("databases").children[index]);
  // The nodes of a reading and its metrics come from two calls, between which a node may have joined.
  const shown = nodes.filter(({ id }) => users.includes(id) || missing.includes(id));
  return shown.map(({ id }, rank) => {
    const start = place(list.children[indexOf(id)]);
    const [x, middle] = [end.x + (rank - (shown.length - 1) / 2) * 36, (start.bottom + end.top) / 2];
    const d = `M${start.x} ${start.bottom}C${start.x} ${middle + 8} ${x} ${middle - 8} ${x} ${end.top}`;
    const state = missing.includes(id) ? " absent" : cut_off.includes(id) ? " down" : "";
    return svg("path", { class: `store${state}`, d, "data-id": id });
  });
}

new ResizeObserver(() => requestAnimationFrame(arrange)).observe(stage);
