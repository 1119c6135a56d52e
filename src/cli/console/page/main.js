// Follows the readings of the console, and shows each.

import { isLive, nextReading } from "./api.js";
import { openDetails, updateDetails } from "./details.js";
import { byId, entry, html, pause, show } from "./dom.js";
import * as format from "./format.js";
import { healthOf, troublesAt, troublesOf } from "./health.js";
import { showMap } from "./map.js";
import { SPAN_MS, showPlots } from "./plots.js";
import { rowsOf, showProblems } from "./problems.js";

/** @import { Cluster, Point } from "./api.js" */
/** @import { Trouble } from "./health.js" */
/** @typedef {{what: string, next?: string, why: string, tone?: "warn"}} Outage */

const RETRY_MS = 1000;

/** The page stops calling itself live when a reading takes longer. Readings come every second or two. */
const OVERDUE_MS = 4000;

const REFUSALS = {
  no_token: "The node asks for a token.",
  token: "The node has refused the token.",
  role: "The node has refused the token or the certificate.",
};

/**
 * @param {Cluster} cluster
 * @param {Trouble[]} troubles
 */
function showTotals({ nodes, databases, federated }, troubles) {
  const sum = (/** @type {number[]} */ values) => values.reduce((total, value) => total + value, 0);
  const note = (/** @type {string} */ text) => html("small", {}, ` ${text}`);
  const expected = nodes.filter((node) => node.state !== "left");
  const healthy = expected.filter(({ id, state }) => healthOf(state, troublesAt(id, troubles)).tone === "good");
  const usages = nodes.flatMap((node) => node.usage ?? []);
  const reporting = usages.length < nodes.filter(isLive).length && `on ${format.counted(usages.length, "node")}`;
  const stores = [...usages.flatMap((usage) => usage.store ?? []), ...databases];
  const known = stores.filter((store) => store.stored_bytes !== null);
  // A node that sends no metrics is taken to use a database if all others do, unless the cluster misses its store.
  const hasOwnStores = stores.length > databases.length;
  const isStoreMissed = troubles.some(({ kind }) => kind === "node_lost");
  const lacksStore = isStoreMissed || (hasOwnStores && usages.length < expected.length);
  const isWhole = known.length === stores.length && !lacksStore;
  const quota = `of ${format.bytes(sum(known.map((store) => store.max_stored_bytes ?? 0)))}`;
  const stored = [format.bytes(sum(known.map((store) => store.stored_bytes ?? 0))), note(isWhole ? quota : "or more")];
  const linked = federated.filter((cluster) => cluster.state !== "down").length;
  const admissions = nodes.filter(isLive).flatMap((node) => node.vitals?.admission || []);
  const open = admissions.filter((admission) => admission === "off").length;
  const admission = [open > 0 ? "off" : "on", note(`at ${format.counted(open || admissions.length, "node")}`)];
  show(
    byId("totals"),
    entry("Nodes", `${healthy.length}`, note(`of ${expected.length} healthy`)),
    entry("Clients", sum(usages.map((usage) => usage.clients)).toLocaleString("en"), note(reporting || "connected")),
    entry("Stored", ...(known.length > 0 ? stored : [format.UNKNOWN])),
    entry("Admission", ...(admissions.length > 0 ? admission : [format.UNKNOWN])),
    federated.length > 0 && entry("Federation", `${linked}`, note(`of ${federated.length} linked`)),
  );
}

/**
 * @param {Cluster} cluster
 * @param {Point[]} points
 */
function showCluster(cluster, points) {
  const called = cluster.nodes.find((node) => node.is_self);
  const troubles = troublesOf(cluster);
  const problems = rowsOf(troubles).length;
  document.title = `${problems ? `(${problems}) ` : ""}${cluster.cluster_id} · Waystation`;
  show(byId("cluster"), html("b", {}, cluster.cluster_id), called ? ` as ${called.id} sees it` : "");
  document.querySelector("main")?.removeAttribute("hidden");
  showProblems(cluster, troubles);
  showTotals(cluster, troubles);
  showMap(cluster, troubles, openDetails);
  showPlots(cluster, points);
  updateDetails(cluster, troubles);
}

/**
 * Tells a node that was drained or is away from one that the console may have been given wrong options for.
 * @param {Cluster} cluster
 * @returns {Outage | null}
 */
function outageOf({ away: why, refusal, drained, read_ms, nodes }) {
  if (why === null) return null;
  const called = nodes.find((node) => node.is_self);
  if (drained && called) {
    const advice = "To see the cluster meanwhile, start the console with the --addr of another node.";
    return { what: `Node ${called.id} was drained.`, why: advice, tone: "warn" };
  }
  if (refusal) return { what: REFUSALS[refusal], next: "Give the console credentials that the node accepts.", why };
  if (read_ms === 0) return { what: "The console cannot connect to the node.", next: "It keeps trying.", why };
  return { what: "The node is away.", why };
}

/**
 * Says why the page is not current, or that it is.
 * @param {Outage | null} outage
 * @param {number} readMs When the node last answered; zero if it never has.
 */
function showStatus(outage, readMs) {
  document.body.classList.toggle("stale", outage !== null);
  show(byId("status"), outage ? (outage.next ? "Not connected" : "Reconnecting") : "Live");
  const tone = outage ? (outage.tone ?? "bad") : "none";
  byId("status").dataset.tone = tone;
  byId("away").dataset.tone = tone;
  byId("away").hidden = !outage;
  if (!outage) return;
  const shown = readMs > 0 ? ` Until then you see the state of ${format.time(readMs)}.` : "";
  show(
    byId("away"),
    html("p", {}, html("b", {}, outage.what), ` ${outage.next ?? "This page comes back by itself."}${shown}`),
    html("p", { class: "reason" }, outage.why),
  );
}

/** Says that a reading is late, unless the page already says why it is not current. */
function showOverdue() {
  if (!byId("away").hidden) return;
  document.body.classList.add("stale");
  show(byId("status"), "Waiting");
  byId("status").dataset.tone = "warn";
}

async function follow() {
  /** @type {Point[]} */
  let points = [];
  /** @type {Cluster | undefined} */
  let last;
  for (;;) {
    const overdue = setTimeout(showOverdue, OVERDUE_MS);
    const reading = await nextReading(points.at(-1)?.at_ms ?? 0).catch(() => null);
    clearTimeout(overdue);
    if (!reading) {
      showStatus({ what: "The console is away.", why: "Start waystation console again." }, last?.read_ms ?? 0);
      await pause(RETRY_MS);
      continue;
    }
    const { cluster } = reading;
    if (cluster.read_ms > 0) {
      const isKept = (/** @type {Point} */ { at_ms }) => at_ms <= cluster.at_ms && at_ms > cluster.read_ms - SPAN_MS;
      points = [...(cluster.cluster_id === last?.cluster_id ? points.filter(isKept) : []), ...reading.points];
      last = cluster;
      showCluster(cluster, points);
    }
    showStatus(outageOf(cluster), last?.read_ms ?? 0);
  }
}

follow();
