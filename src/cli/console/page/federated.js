// Draws the box of a federated cluster, with the state of the links to it, its problems and the warnings about it.

import { entry, html } from "./dom.js";
import * as format from "./format.js";
import { titleOf } from "./health.js";

/** @import { Federated } from "./api.js" */

/** @param {Federated} cluster */
export function federatedBox({
  url,
  state,
  drained,
  region,
  cluster_id,
  public_url,
  round_trip_us,
  bytes,
  bytes_max,
  last_error,
  links,
  links_up,
  problems,
  problems_left_out,
  warnings,
}) {
  const isWhole = state === "up" && links_up === links && problems.length === 0;
  const tone = isWhole ? "good" : state === "down" && links_up === 0 && !drained ? "bad" : "warn";
  const facts = html(
    "dl",
    {},
    state !== "down" && round_trip_us > 0 && entry("Round trip", format.latency(round_trip_us / 1e6)),
    state !== "down" && bytes_max > 0 && entry("Stored", format.bytes(bytes)),
  );
  return html(
    "li",
    { "data-key": url, "data-tone": tone, "data-state": state },
    html("span", { class: "connector" }, links > 0 ? `${links_up} of ${links} up` : state),
    html(
      "div",
      { class: "remote" },
      html("h3", {}, region !== "" && html("span", {}, "Region "), region || "Not reached yet"),
      html("p", { class: "state" }, state === "up" ? "linked" : drained ? "drained" : state),
      cluster_id !== "" && html("p", { class: "note" }, cluster_id),
      html("p", { class: "note" }, state === "down" ? url : public_url || url),
      facts,
      remarks("problem", problems.filter((one) => !one.drained).map(labelled)),
      remarks("drain", problems.filter((one) => one.drained).map(labelled)),
      problems_left_out > 0 && html("p", { class: "note" }, `and ${format.counted(problems_left_out, "more problem")}`),
      remarks(
        "warning",
        warnings.map((warning) => [warning.split(/[,:]/)[0], warning]),
      ),
      state === "down" && !drained && html("p", { class: "note" }, last_error),
    ),
  );
}

/** @param {Federated["problems"][number]} problem */
function labelled(problem) {
  return [titleOf(problem), problem.detail];
}

/**
 * The box is narrow, so each remark has a short label, which opens to its sentence.
 * @param {string} kind
 * @param {string[][]} entries Labels with their sentences.
 */
function remarks(kind, entries) {
  const lines = entries.map(([label, sentence]) => {
    return html("details", { "data-key": label }, html("summary", {}, label), html("p", {}, sentence));
  });
  return lines.length > 0 && html("div", { class: "remarks", "data-key": kind, "data-kind": kind }, ...lines);
}
