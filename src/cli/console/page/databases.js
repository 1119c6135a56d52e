// Draws the box of a PostgreSQL database. Its bytes are shown here, and not at the nodes that share it.

import { entry, html } from "./dom.js";
import * as format from "./format.js";
import { healthOf } from "./health.js";
import { problemTags } from "./problems.js";

/** @import { Database } from "./api.js" */
/** @import { Trouble } from "./health.js" */

/**
 * Returns the nodes of a database in the order of their names, with those that are dead or silent.
 * @param {Database} database
 */
export function usersOf({ nodes, missing }) {
  return [...nodes, ...missing].sort(format.byName);
}

/**
 * @param {Database} database
 * @param {Trouble[]} troubles Those of the whole cluster.
 * @param {boolean} hasSiblings Whether there are other databases, from which this one must be told apart.
 */
export function databaseBox(database, troubles, hasSiblings) {
  const { id, nodes, cut_off, durability } = database;
  const own = troubles.filter((one) => isOfDatabase(one) && one.concerns.some((node) => nodes.includes(node)));
  const { word, tone } = stateOf(database, own);
  const isPartial = cut_off.length > 0 && cut_off.length < nodes.length;
  return html(
    "li",
    { class: "database", "data-key": id, "data-tone": tone, title: `Store ${id}` },
    html("header", {}, html("h3", {}, "PostgreSQL"), html("span", { class: "state" }, word)),
    hasSiblings && html("p", { class: "store-id" }, id),
    hasSiblings && html("p", { class: "users" }, `Used by ${format.some(usersOf(database))}`),
    isPartial && html("p", { class: "broken" }, `Unavailable to ${format.some(cut_off)}`),
    problemTags(own),
    html("dl", {}, entry("Stored", format.stored(database)), entry("Durability", durability ?? format.UNKNOWN)),
  );
}

/**
 * Whether the cause of a problem is in the database. An outage is not among these, because it may be that of one node.
 * @param {Trouble} trouble
 */
function isOfDatabase({ kind, detail }) {
  if (kind === "service_failing") return /PostgreSQL|database/.test(detail);
  return kind === "storage_full" || (kind.startsWith("database_") && kind !== "database_away");
}

/**
 * @param {Database} database
 * @param {Trouble[]} own
 */
function stateOf({ nodes, cut_off }, own) {
  if (nodes.length === 0) return { word: "no node answers", tone: "bad" };
  if (cut_off.length === nodes.length) return { word: "unavailable", tone: "bad" };
  const served = nodes.length - cut_off.length;
  if (served < nodes.length) return { word: `serves ${served} of ${nodes.length} nodes`, tone: "warn" };
  return healthOf("serving", own);
}
