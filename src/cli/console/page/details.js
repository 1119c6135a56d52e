// Shows one node in a dialog: its problems, what it uses, its sessions, its largest mailboxes and senders, and its
// changed settings. The node is asked only while the dialog is open, because it counts all its mailboxes for this.

import { describeNode } from "./api.js";
import { byId, entry, html, pause, show } from "./dom.js";
import * as format from "./format.js";
import { healthOf, troublesAt } from "./health.js";
import { problemCards } from "./problems.js";

/** @import { Cluster, Description, Session } from "./api.js" */
/** @import { Trouble } from "./health.js" */

const INTERVAL_MS = 5000;

const dialog = /** @type {HTMLDialogElement} */ (byId("details"));

/** Each opening has an object of its own, by which a late answer for an earlier one is recognised.
 * @type {{id: string} | undefined} */
let opening;
/** @type {Cluster | undefined} */
let cluster;
/** @type {Trouble[]} */
let troubles = [];

byId("close").addEventListener("click", () => dialog.close());
// The dialog's children cover it, so a click on the dialog itself is one on its backdrop.
dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());

/** @param {string} id */
export async function openDetails(id) {
  const own = { id };
  opening = own;
  show(byId("details-title"), id);
  showFacts();
  showDescription({}, "Asking the node…");
  dialog.showModal();
  while (dialog.open && opening === own) {
    /** @type {Description} */
    const description = await describeNode(id).catch(() => ({ error: "the console is away" }));
    if (opening === own) showDescription(description, description.error ? `No details: ${description.error}.` : "");
    await pause(INTERVAL_MS);
  }
}

/**
 * @param {Cluster} current
 * @param {Trouble[]} all
 */
export function updateDetails(current, all) {
  [cluster, troubles] = [current, all];
  if (dialog.open) showFacts();
}

function showFacts() {
  const { id = "" } = opening ?? {};
  const node = cluster?.nodes.find((node) => node.id === id);
  const own = troublesAt(id, troubles);
  const { word, tone } = healthOf(node?.state ?? "left", own);
  const { usage, vitals, cores } = node ?? {};
  const database = cluster?.databases.find(({ nodes }) => nodes.includes(id));
  const store = cluster && cluster.databases.length > 1 ? `PostgreSQL (${database?.id})` : "PostgreSQL";
  const inDatabase = database && `in ${store}${database.cut_off.includes(id) ? ", unavailable" : ""}`;
  const disk = vitals?.disk && `${format.bytes(vitals.disk.free_bytes)} free of ${format.bytes(vitals.disk.bytes)}`;
  /** @type {(term: string, value: string | false | null | undefined) => HTMLElement} */
  const fact = (term, value) => entry(term, value || html("span", { class: "unknown" }, format.UNKNOWN));
  show(byId("details-state"), html("span", { class: "state", "data-tone": tone }, word));
  show(byId("own-problems"), ...problemCards(own));
  show(
    byId("facts"),
    fact("Uptime", vitals && format.duration(vitals.uptime_secs * 1000)),
    fact("CPU", typeof cores === "number" && `${Math.round(cores * 100)} % of a core`),
    fact("Memory", typeof vitals?.memory_bytes === "number" && format.bytes(vitals.memory_bytes)),
    fact("Disk", disk ?? (vitals && "none in use")),
    fact("Stored", usage?.store ? format.stored(usage.store) : inDatabase),
    fact("Clients", usage?.clients.toLocaleString("en")),
    fact("Services", vitals?.services.join(", ")),
    fact("Admission", vitals?.admission),
    fact("Region", node?.region),
    fact("Release", node?.version),
    fact("Links down", format.some(node?.unlinked ?? []) || (usage && "none")),
  );
}

/**
 * @param {Description} description
 * @param {string} note
 */
function showDescription({ sessions, mailboxes, senders, config }, note) {
  show(byId("details-note"), note !== "" && note);
  showTable(
    "sessions",
    "Sessions",
    sessions?.next_page_token ? `The first ${sessions.sessions.length}. Names are hashed.` : "Names are hashed.",
    ["Session", "Name", "Open for", "Queued", "Notes"],
    sessions?.sessions.map(sessionRow),
  );
  showTable(
    "mailboxes",
    "Largest mailboxes",
    [
      mailboxes?.counted_ms &&
        `The store had ${mailboxes.counted.toLocaleString("en")} at ${format.time(mailboxes.counted_ms)}.`,
      mailboxes?.attachments?.count &&
        `Besides them, ${mailboxes.attachments.count.toLocaleString("en")} attachments took ` +
          `${format.bytes(mailboxes.attachments.bytes)}.`,
      mailboxes?.error && `The node cannot count: ${mailboxes.error}`,
      !mailboxes?.error && !mailboxes?.counted_ms && "The node is counting.",
    ]
      .filter(Boolean)
      .join(" "),
    ["Hash", "Blobs", "Size", "Sessions"],
    mailboxes?.mailboxes.map(({ hash, blobs, bytes, sessions }) => [
      html("code", { class: "hash", title: hash }, hash),
      blobs.toLocaleString("en"),
      format.bytes(bytes),
      `${sessions}`,
    ]),
    mailboxes?.counted_ms ? "None." : "Unknown.",
  );
  showTable(
    "senders",
    "Heaviest senders",
    senders?.failures.map(({ error }) => `The counts are incomplete: ${error}`).join(" ") || "Names are hashed.",
    ["Hash", "Kind", "Stored", "Sent lately"],
    senders?.senders.concat(senders.addresses).map(({ hash, kind, stored_bytes, sent_bytes, blocked, senders }) => [
      html("code", { class: "hash", title: hash }, hash),
      [kind, senders && `${senders} senders`, blocked && "blocked"].filter(Boolean).join(", "),
      format.bytes(stored_bytes),
      format.bytes(sent_bytes),
    ]),
  );
  showTable(
    "settings",
    "Changed settings",
    "All others have their defaults.",
    ["Setting", "Value", "From"],
    config?.settings.map(({ name, value, origin, meaning }) => [
      html("code", { title: meaning }, name),
      html("code", {}, value),
      origin.replace(` ${name}`, ""),
    ]),
  );
}

/** @param {Session} session */
function sessionRow({ id, name, since_ms, queued_bytes, polling, proven, sealed, reserved, circuits }) {
  const notes = [polling && "polls", proven && "key proven", sealed && "encrypted", reserved && "reservation"];
  return [
    id,
    html("code", {}, name),
    since_ms > 0 ? format.duration(Date.now() - since_ms) : "–",
    format.bytes(queued_bytes),
    [...notes, circuits > 0 && format.counted(circuits, "circuit")].filter(Boolean).join(", "),
  ];
}

/**
 * @param {string} id
 * @param {string} title
 * @param {string} note
 * @param {string[]} headings
 * @param {(Node | string)[][] | undefined} rows Nothing is shown while they are not known.
 * @param {string} empty The text in place of a table without rows.
 */
function showTable(id, title, note, headings, rows, empty = "None.") {
  if (!rows) return show(byId(id));
  const head = html("thead", {}, html("tr", {}, ...headings.map((heading) => html("th", { scope: "col" }, heading))));
  const body = html("tbody", {}, ...rows.map((cells) => html("tr", {}, ...cells.map((cell) => html("td", {}, cell)))));
  show(
    byId(id),
    html("header", {}, html("h3", {}, title), html("p", {}, note)),
    rows.length > 0 ? html("table", {}, head, body) : html("p", { class: "note" }, empty),
  );
}
