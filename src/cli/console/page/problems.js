// Lists the problems of all nodes, each with what to do.

import { byId, html, show } from "./dom.js";
import * as format from "./format.js";

/** @import { Cluster, Problem } from "./api.js" */

/**
 * Returns the problems, and after them the losses of data that are not among them.
 * @param {Cluster} cluster
 */
export function problemsOf({ problems: list }) {
  const { problems = [], losses = [] } = list ?? {};
  /** @param {Problem} loss */
  const isListed = (loss) => problems.some((one) => one.kind === loss.kind && one.subject === loss.subject);
  return [...problems, ...losses.filter((loss) => !isListed(loss))];
}

/** @param {Cluster} cluster */
export function showProblems(cluster) {
  const { problems: list, is_older } = cluster;
  const all = problemsOf(cluster);
  const count = all.length;
  show(byId("problems-title"), "Problems", count > 0 && html("span", { class: "count" }, `${count}`));
  const notes = [
    !list && "The console's node runs a release that lists no problems.",
    is_older && "The console's node runs an earlier release. It tells no rates, and no metrics of other nodes.",
    list?.left_out && `${format.counted(list.left_out, "more problem")} can be seen at their own nodes only.`,
    list?.unreported_nodes.length &&
      `Not known of nodes with an earlier release: ${format.some(list.unreported_nodes)}.`,
  ];
  show(
    byId("problems"),
    ...all.map(problem),
    list !== null &&
      count === 0 &&
      html("p", { class: "all-well" }, html("b", {}, "No problems"), "No node reports any."),
    ...notes.filter((note) => typeof note === "string").map((note) => html("p", { class: "note" }, note)),
  );
}

/** @param {Problem} problem */
function problem({ kind, detail, advice, since_ms, node_ids }) {
  // Advice has its commands between backticks.
  const steps = advice.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
  return html(
    "article",
    { class: "problem", "data-kind": kind },
    html("h3", {}, kind.replaceAll("_", " ")),
    html("p", {}, detail),
    html("p", { class: "advice" }, html("b", {}, "What to do: "), ...steps),
    html("p", { class: "note" }, `Since ${format.time(since_ms)}, reported by ${format.some(node_ids)}`),
  );
}
