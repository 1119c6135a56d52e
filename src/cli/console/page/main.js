// Follows the readings of the console, and shows each.

import { isLive, nextReading } from "./api.js";
import { openDetails, updateDetails } from "./details.js";
import { byId, entry, html, pause, show } from "./dom.js";
import * as format from "./format.js";
import { showMap } from "./map.js";
import { SPAN_MS, showPlots } from "./plots.js";
import { problemsOf, showProblems } from "./problems.js";

/** @import { Cluster, Point } from "./api.js" */

const RETRY_MS = 1000;

/** @param {Cluster} cluster */
function showTotals({ nodes, federated }) {
  const usages = nodes.flatMap((node) => node.usage ?? []);
  // Nodes of one database all report the same blobs.
  const stores = [...new Map(usages.map((usage) => [usage.store, usage])).values()];
  const sum = (/** @type {number[]} */ values) => values.reduce((total, value) => total + value, 0);
  const note = (/** @type {string} */ text) => html("small", {}, ` ${text}`);
  const serving = nodes.filter((node) => node.state === "serving").length;
  const expected = nodes.filter((node) => node.state !== "left").length;
  const reporting = usages.length < nodes.filter(isLive).length && `on ${format.counted(usages.length, "node")}`;
  const linked = federated.filter((cluster) => cluster.state !== "down").length;
  show(
    byId("totals"),
    entry("Nodes", `${serving}`, note(`of ${expected} serving`)),
    entry("Clients", sum(usages.map((usage) => usage.clients)).toLocaleString("en"), note(reporting || "connected")),
    entry(
      "Stored",
      format.bytes(sum(stores.map((store) => store.stored_bytes))),
      note(`of ${format.bytes(sum(stores.map((store) => store.max_stored_bytes)))}`),
    ),
    entry("Federated clusters", `${linked}`, federated.length > 0 && note(`of ${federated.length} linked`)),
  );
}

/**
 * @param {Cluster} cluster
 * @param {Point[]} points
 */
function showCluster(cluster, points) {
  const called = cluster.nodes.find((node) => node.is_self);
  const problems = problemsOf(cluster).length;
  document.title = `${problems ? `(${problems}) ` : ""}${cluster.cluster_id} · Waystation`;
  show(byId("cluster"), html("b", {}, cluster.cluster_id), called ? ` as ${called.id} sees it` : "");
  document.querySelector("main")?.removeAttribute("hidden");
  showTotals(cluster);
  showMap(cluster, openDetails);
  showProblems(cluster);
  showPlots(points, cluster.read_ms);
  updateDetails(cluster);
}

/**
 * Says why the page is not current, or that it is.
 * @param {{what: string, why: string} | null} outage
 * @param {number} readMs When the node last answered; zero if it never has.
 */
function showStatus(outage, readMs) {
  document.body.classList.toggle("stale", outage !== null);
  show(byId("status"), outage ? "Reconnecting" : "Live");
  byId("status").dataset.tone = outage ? "bad" : "good";
  byId("away").hidden = !outage;
  if (!outage) return;
  const shown = readMs > 0 ? ` Until then it shows the state of ${format.time(readMs)}.` : "";
  show(
    byId("away"),
    html("p", {}, html("b", {}, outage.what), ` This page comes back by itself.${shown}`),
    html("p", { class: "reason" }, outage.why),
  );
}

async function follow() {
  /** @type {Point[]} */
  let points = [];
  /** @type {Cluster | undefined} */
  let last;
  for (;;) {
    const reading = await nextReading(points.at(-1)?.at_ms ?? 0).catch(() => null);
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
    showStatus(cluster.away === null ? null : { what: "The node is away.", why: cluster.away }, last?.read_ms ?? 0);
  }
}

follow();
