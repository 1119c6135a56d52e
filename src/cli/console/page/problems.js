// Lists the problems of all nodes at the top of the page. Problems of one kind share a row, so that the list fits the
// screen however many nodes have them. A row opens to all its details and the advice.

import { byId, html, show, showKept } from "./dom.js";
import * as format from "./format.js";

/** @import { Cluster } from "./api.js" */
/** @import { Trouble } from "./health.js" */

/** Up to this many rows show their advice without being opened. */
const FEW_ROWS = 3;

/** Most details of one kind that are listed, and most titles in a box of the map. */
const MAX_DETAILS = 10;
const MAX_TITLES = 3;

/**
 * Returns the problems of each row.
 * @param {Trouble[]} troubles
 */
export function rowsOf(troubles) {
  return [...Map.groupBy(troubles, ({ title }) => title).values()];
}

/**
 * @param {Cluster} cluster
 * @param {Trouble[]} troubles
 */
export function showProblems({ problems: list, read_ms }, troubles) {
  const rows = rowsOf(troubles);
  const isKnown = read_ms > 0 && list.left_out === 0;
  const panel = byId("trouble");
  panel.dataset.tone = troubles.at(0)?.tone ?? (isKnown ? "good" : "none");
  panel.dataset.rows = rows.length <= FEW_ROWS ? "few" : rows.length <= 8 ? "some" : "many";
  const none = isKnown ? "No problems" : "No known problems";
  show(byId("problems-title"), rows.length > 0 ? format.counted(rows.length, "problem") : none);
  const notes = [
    list.left_out && `${format.counted(list.left_out, "more problem")} can be seen at their own nodes only.`,
    rows.length > FEW_ROWS && "Select a problem for what to do.",
  ];
  show(byId("problems-note"), notes.filter((note) => typeof note === "string").join(" "));
  const create = () => html("details", { class: "problem" }, html("summary"), html("div"));
  showKept(byId("problems"), rows, ([{ title }]) => title, create, fillRow);
}

/**
 * @param {HTMLElement} row
 * @param {Trouble[]} troubles
 */
function fillRow(row, troubles) {
  const [{ kind, tone, title, detail, advice }] = troubles;
  Object.assign(row.dataset, { kind, tone });
  const nodes = [...new Set(troubles.flatMap(({ concerns }) => concerns))].sort(format.byName);
  const others = new Set(troubles.map((one) => one.detail)).size - 1;
  const since = Math.min(...troubles.map(({ since_ms }) => since_ms));
  const where = nodes.length > 2 ? format.counted(nodes.length, "node") : nodes.join("\n") || "Between regions";
  show(
    row.children[0],
    html("h3", {}, title),
    html("span", { class: "where" }, where),
    html("span", { class: "detail" }, others > 0 && html("b", {}, `1 of ${others + 1}: `), detail),
    html("span", { class: "note" }, since > 0 && `for ${format.duration(Date.now() - since)}`),
    whatToDo(advice),
  );
  show(row.children[1], ...explanation(troubles));
}

/**
 * Returns the problems of one node, each with its advice.
 * @param {Trouble[]} own
 */
export function problemCards(own) {
  return rowsOf(own).map((troubles) => {
    const [{ kind, tone, title }] = troubles;
    const attributes = { class: "problem", "data-key": title, "data-kind": kind, "data-tone": tone };
    return html("article", attributes, html("h3", {}, title), ...explanation(troubles));
  });
}

/**
 * Returns the titles of problems, for a box of the map.
 * @param {Trouble[]} troubles
 */
export function problemTags(troubles) {
  const rows = rowsOf(troubles);
  const shown = rows.length > MAX_TITLES ? rows.slice(0, MAX_TITLES - 1) : rows;
  const tags = shown.map(([{ title, tone }]) => html("span", { "data-tone": tone }, title));
  const rest = rows.length - shown.length;
  const more = rest > 0 && html("span", { "data-tone": "none" }, `${rest} more`);
  return rows.length > 0 && html("span", { class: "tags" }, ...tags, more);
}

/** @param {Trouble[]} troubles Problems of one kind. */
function explanation(troubles) {
  const details = troubles.slice(0, MAX_DETAILS).map(({ detail, since_ms, node_ids }) => {
    const source = since_ms > 0 && `Since ${format.time(since_ms)}, reported by ${format.some(node_ids)}`;
    return html("p", {}, detail, html("span", { class: "note" }, source));
  });
  const rest = troubles.length - details.length;
  return [...details, rest > 0 && html("p", { class: "note" }, `And ${rest} more.`), whatToDo(troubles[0].advice)];
}

/** @param {string} advice It has its commands between backticks. */
function whatToDo(advice) {
  const steps = advice.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
  return html("span", { class: "advice" }, html("b", {}, "What to do: "), ...steps);
}
