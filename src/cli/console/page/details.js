// Shows one node in a dialog: its problems, what it uses, its sessions, its largest mailboxes and senders, and its
// changed settings. The node is asked only while the dialog is open, because it counts all its mailboxes for this.

import { describeNode } from "./api.js";
import { byId, entry, html, pause, show } from "./dom.js";
import * as format from "./format.js";
import { healthOf, troublesAt } from "./health.js";
import { problemCards } from "./problems.js";

/** @import { Cluster, Description, Sender, Session } from "./api.js" */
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

/** Whether the browser is on its way back from the dialog's entry of its history. */
let isLeaving = false;

// The open dialog is an entry of the browser's history, so that Back closes it, and it is closed only in that way.
addEventListener("popstate", () => {
  isLeaving = false;
  followHistory();
});
dialog.addEventListener("click", ({ target, detail: clicks }) => {
  // The dialog's children cover it, so a click on the dialog itself is one on its backdrop.
  const closes = target === dialog || target === byId("close");
  // The second half of a double click on a node lands on the dialog that the first has opened.
  if (closes && clicks < 2) leave();
});
dialog.addEventListener("cancel", (event) => {
  event.preventDefault();
  leave();
});
// A browser may close a dialog without asking.
dialog.addEventListener("close", () => dialog.open || leave());

function leave() {
  if (isLeaving || !history.state?.node) return;
  isLeaving = true;
  history.back();
}

/** @param {string} id */
export function openDetails(id) {
  history.pushState({ node: id }, "");
  followHistory();
}

/** The notice of an outage goes along, because the dialog would cover it. */
function followHistory() {
  const id = history.state?.node;
  if (id) {
    byId("details-body").before(byId("away"));
    follow(id);
  } else {
    document.querySelector("main")?.before(byId("away"));
    dialog.close();
  }
}

/** @param {string} id */
async function follow(id) {
  const own = { id };
  opening = own;
  show(byId("details-title"), id);
  showFacts();
  show(byId("details-note"), "Asking the node…");
  showDescription({});
  dialog.showModal();
  while (dialog.open && opening === own) {
    /** @type {Description} */
    const description = await describeNode(id).catch(() => ({ error: "the console is away" }));
    if (opening !== own) return;
    const { error } = description;
    show(byId("details-note"), error !== undefined && `No current details: ${error}.`);
    dialog.classList.toggle("outdated", error !== undefined);
    if (!error) showDescription(description);
    await pause(INTERVAL_MS);
  }
}

/**
 * @param {Cluster} current
 * @param {Trouble[]} all
 */
export function updateDetails(current, all) {
  const isFirst = cluster === undefined;
  [cluster, troubles] = [current, all];
  // The page may have been reloaded with the dialog open.
  if (isFirst && history.state?.node) followHistory();
  if (dialog.open) showFacts();
}

function showFacts() {
  const { id = "" } = opening ?? {};
  const node = cluster?.nodes.find((node) => node.id === id);
  const own = troublesAt(id, troubles);
  const { word, tone } = node ? healthOf(node.state, own) : { word: "not in the cluster", tone: "none" };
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

/** @param {Description} description */
function showDescription({ sessions, mailboxes, senders, config }) {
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
        `The store had ${format.counted(mailboxes.counted, "mailbox", "mailboxes")} at ` +
          `${format.time(mailboxes.counted_ms)}.`,
      mailboxes?.attachments?.count &&
        `In addition, ${format.counted(mailboxes.attachments.count, "attachment")} took ` +
          `${format.bytes(mailboxes.attachments.bytes)}.`,
      mailboxes?.error && `The node cannot count: ${mailboxes.error}`,
      !mailboxes?.error && !mailboxes?.counted_ms && "The node is counting.",
    ]
      .filter(Boolean)
      .join(" "),
    ["Hash", "Blobs", "Size", "Sessions"],
    mailboxes?.mailboxes.map(({ hash, blobs, bytes, sessions }) => [
      copyable(hash),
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
    senders ? senderRows(senders.senders, senders.addresses) : undefined,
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

/**
 * An address that has sent without a key is a sender too. The sum of that address includes it, under the same hash.
 * @param {Sender[]} single
 * @param {Sender[]} addresses
 */
function senderRows(single, addresses) {
  const others = single.filter(({ hash }) => addresses.every((address) => address.hash !== hash));
  return [...others, ...addresses].map(({ hash, kind, stored_bytes, sent_bytes, blocked, senders }) => [
    copyable(hash),
    // A node learns the kind of a sender from its next blob, so it knows none after a restart.
    [kind || format.UNKNOWN, senders && format.counted(senders, "sender"), blocked && "blocked"]
      .filter(Boolean)
      .join(", "),
    format.bytes(stored_bytes),
    format.bytes(sent_bytes),
  ]);
}

/**
 * Returns a hash with a button that copies it. The next refresh resets the button's text.
 * @param {string} hash
 */
function copyable(hash) {
  const code = html("code", { class: "hash" }, hash);
  const button = html("button", { type: "button", class: "copy", "aria-live": "polite" }, "Copy");
  button.addEventListener("click", async () => {
    // If the browser denies access to the clipboard, the reader can still copy the selection.
    getSelection()?.selectAllChildren(code);
    const copying = navigator.clipboard.writeText(hash);
    show(button, await copying.then(() => "Copied").catch(() => "Selected"));
  });
  return html("span", { class: "copyable", "data-key": hash }, code, button);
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
 * @param {(Node | string)[][] | undefined} rows Each begins with its key. Nothing is shown while they are not known.
 * @param {string} empty The text in place of a table without rows.
 */
function showTable(id, title, note, headings, rows, empty = "None.") {
  if (!rows) return show(byId(id));
  const head = html("thead", {}, html("tr", {}, ...headings.map((heading) => html("th", { scope: "col" }, heading))));
  const row = (/** @type {(Node | string)[]} */ cells) => {
    const data = cells.map((cell) => html("td", {}, cell));
    return html("tr", { "data-key": data[0].textContent ?? "" }, ...data);
  };
  const body = html("tbody", {}, ...rows.map(row));
  show(
    byId(id),
    html("header", {}, html("h3", {}, title), html("p", {}, note)),
    rows.length > 0 ? html("table", {}, head, body) : html("p", { class: "note" }, empty),
  );
}
