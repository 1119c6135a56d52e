// Decides what is wrong with the cluster, and which nodes each problem concerns. The list of problems, the map and the
// panel of a node all take it from here, so they cannot disagree.

/** @import { Cluster, ClusterNode, Federated, Problem } from "./api.js" */

/**
 * A problem with the nodes that have it. Those are not always the nodes that report it, and may be none.
 * @typedef {Problem & {title: string, tone: "warn" | "bad", concerns: string[]}} Trouble
 */

/** The word and the colour of each state. */
const STATES = {
  serving: { word: "serving", tone: "good" },
  unready: { word: "not ready", tone: "bad" },
  draining: { word: "draining", tone: "warn" },
  silent: { word: "no answer", tone: "warn" },
  left: { word: "left", tone: "none" },
  down: { word: "down", tone: "bad" },
};

/** Kinds whose subject is the node that has the problem, whichever nodes report it. */
const ABOUT_SUBJECT = ["node_lost", "data_lost", "data_damaged", "node_incompatible", "admission_differs"];

/** Kinds that leave time to act, or whose cause is outside the cluster. All others are red, also unknown ones. */
const WARNINGS = [
  "storage_full",
  "limit_reached",
  "compaction_failed",
  "node_refused",
  "clock_wrong",
  "federation_down",
  "federation_refused",
  "federation_link_missing",
  "federation_conflict",
  "certificate_expires",
  "certificate_order_failed",
  "files_invalid",
];

/** The entries for a node in a bad state that no problem explains, such as a dead node whose blobs are in a database.
 * @type {Partial<Record<ClusterNode["state"], Pick<Trouble, "kind" | "tone" | "detail" | "advice">>>} */
const UNEXPLAINED = {
  down: {
    kind: "node_down",
    tone: "bad",
    detail: "the node has vanished without a drain",
    advice: "Read its log, and start it again. If it was stopped on purpose, this entry ends after five minutes.",
  },
  unready: {
    kind: "not_ready",
    tone: "bad",
    detail: "the node tells load balancers to send it no clients",
    advice: "A node that has just started is ready once it has joined the cluster. If this lasts, read its log.",
  },
  silent: {
    kind: "no_answer",
    tone: "warn",
    detail: "the node has not sent its metrics within a second",
    advice: "If this lasts, check whether it is short of CPU time, and whether its RELAY_GRPC_ADDR can be reached.",
  },
};

/**
 * Returns the problems of all nodes, the red ones first.
 * @param {Cluster} cluster
 * @returns {Trouble[]}
 */
export function troublesOf({ problems: list, nodes, federated }) {
  const reported = list.problems.map((problem) => trouble(problem, federated));
  const unexplained = nodes.flatMap(({ id, state }) => {
    const entry = UNEXPLAINED[state];
    if (!entry || troublesAt(id, reported).some(({ tone }) => tone === "bad")) return [];
    return { ...entry, title: words(entry.kind), subject: id, since_ms: 0, node_ids: [], concerns: [id] };
  });
  const all = [...reported, ...unexplained];
  return ["bad", "warn"].flatMap((tone) => all.filter((one) => one.tone === tone));
}

/**
 * @param {Problem} problem
 * @param {Federated[]} federated
 * @returns {Trouble}
 */
function trouble(problem, federated) {
  const { kind, subject, drained } = problem;
  return {
    ...problem,
    title: kind === "service_failing" && subject ? `Failing: ${subject}` : titleOf(problem),
    tone: drained || WARNINGS.includes(kind) ? "warn" : "bad",
    concerns: concernsOf(problem, federated),
  };
}

/**
 * Returns the nodes that have a problem. One between regions says nothing about the nodes that report it, except for a
 * broken link that other nodes have.
 * @param {Problem} problem
 * @param {Federated[]} federated
 */
function concernsOf({ kind, subject, node_ids }, federated) {
  if (ABOUT_SUBJECT.includes(kind)) return [subject];
  if (kind === "link_down") return [...node_ids, subject];
  if (kind === "federation_down") {
    const cutOff = federated.find(({ url }) => url === subject)?.cut_off ?? [];
    return node_ids.filter((id) => cutOff.includes(id));
  }
  return kind.startsWith("federation_") && WARNINGS.includes(kind) ? [] : node_ids;
}

/** @param {{kind: string, drained?: boolean}} problem */
export function titleOf({ kind, drained }) {
  if (!drained) return words(kind);
  return kind === "federation_down" ? "Region drained" : "Node drained";
}

/** @param {string} kind The name of a problem. */
function words(kind) {
  return kind.charAt(0).toUpperCase() + kind.slice(1).replaceAll("_", " ");
}

/**
 * @param {string} id
 * @param {Trouble[]} troubles
 */
export function troublesAt(id, troubles) {
  return troubles.filter(({ concerns }) => concerns.includes(id));
}

/**
 * Returns the word and the colour of a node. It is green only if it serves and has no problem.
 * @param {ClusterNode["state"]} state
 * @param {Trouble[]} own The node's problems, the red ones first.
 */
export function healthOf(state, own) {
  const worst = own.at(0)?.tone;
  if (state === "serving" && worst) return { word: worst === "bad" ? "degraded" : "needs attention", tone: worst };
  return worst === "bad" ? { ...STATES[state], tone: worst } : STATES[state];
}
