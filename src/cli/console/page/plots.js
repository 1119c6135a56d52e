// Plots the last minutes of each service. The pointer or the arrow keys pick a time, whose values the legends then show.

import { byId, html, show, svg } from "./dom.js";
import * as format from "./format.js";

/** @import { Cluster, Point } from "./api.js" */
/** @typedef {{name: string, label: string, value: (point: Point) => number | undefined}} Line */
/** @typedef {{write: (value: number) => string, base: number, least: number}} Scale */
/** @typedef {{name: string, title: string, unit: string, scale: Scale, lines: () => Line[]}} Plot */

/** The time that the plots show at most, and at least. */
export const SPAN_MS = 300_000;
const MIN_SPAN_MS = 60_000;

/** A line is broken between points that are further apart. */
const GAP_MS = 5000;

/** Most reasons of refusals that have a line of their own. */
const MAX_REASONS = 3;

/** How values are written, the step between their units, and the lowest top of an axis. */
const COUNT = { write: format.number, base: 1000, least: 1 };
const BYTES = { write: format.bytes, base: 1024, least: 100 };
const SECONDS = { write: format.latency, base: 1000, least: 0.001 };

/** @type {Plot[]} */
const PLOTS = [
  plot("vaults", "Vault requests", "per second", COUNT, { requests: "accepted", responses: "answered" }),
  plot("blobs", "Mailbox blobs", "per second", COUNT, { blobs_stored: "stored", blobs_delivered: "delivered" }),
  plot("circuits", "libp2p circuits", "open", COUNT, { circuits: "circuits", reservations: "reservations" }),
  plot("calls", "TURN calls", "open", COUNT, { allocations: "allocations" }),
  plot("vault-latency", "Vault latency", "to the response", SECONDS, { vault_median: "median", vault_p99: "p99" }),
  plot("store-latency", "Mailbox latency", "until stored", SECONDS, { store_median: "median", store_p99: "p99" }),
  plot("relayed", "Relayed data", "per second", BYTES, { circuit_bytes: "circuits", turn_bytes: "TURN" }),
  { name: "refusals", title: "Refusals", unit: "per second", scale: COUNT, lines: reasons },
];

/** The service of each line, by the start of its name in `series.rs`. */
const SERVICES = {
  vault: /^(requests|responses|vault_)/,
  mailbox: /^(blobs_|store_)/,
  p2p: /^(circuits|circuit_|reservations)/,
  turn: /^(allocations|turn_)/,
};

/** Whether a line is left out, because no node offers its service or the called node cannot tell its values.
 * @type {(line: Line) => boolean} */
let isOff = () => false;
/** @type {Point[]} */
let points = [];
let endMs = 0;
let spanMs = MIN_SPAN_MS;
/** The time that the reader has picked.
 * @type {number | null} */
let pickedMs = null;

const figures = PLOTS.map((plot) => ({ plot, figure: newFigure(plot) }));
byId("plots").append(...figures.map(({ figure }) => figure));

/**
 * @param {Cluster} cluster
 * @param {Point[]} all
 */
export function showPlots({ nodes, read_ms }, all) {
  [points, endMs] = [all, read_ms];
  // If no node has told its services, any service may be on.
  const offers = nodes.flatMap(({ vitals }) => (vitals ? [vitals.services] : []));
  const off = Object.entries(SERVICES).filter(([name]) => offers.length > 0 && !offers.flat().includes(name));
  isOff = (line) => off.some(([, names]) => names.test(line.name)) && !points.some((point) => point.lines[line.name]);
  spanMs = Math.min(SPAN_MS, Math.max(MIN_SPAN_MS, endMs - (points.at(0)?.at_ms ?? endMs)));
  pick(pickedMs);
}

/**
 * @param {string} name
 * @param {string} title
 * @param {string} unit
 * @param {Scale} scale
 * @param {Record<string, string>} labels The label of each line by its name in `series.rs`.
 * @returns {Plot}
 */
function plot(name, title, unit, scale, labels) {
  /** @type {Line[]} */
  const lines = Object.entries(labels).map(([name, label]) => ({ name, label, value: (point) => point.lines[name] }));
  return { name, title, unit, scale, lines: () => lines };
}

/**
 * Returns a line for each of the most frequent reasons, and one for the rest.
 * @returns {Line[]}
 */
function reasons() {
  /** @type {Map<string, number>} */
  const totals = new Map();
  for (const [reason, rate] of points.flatMap((point) => Object.entries(point.refusals))) {
    totals.set(reason, (totals.get(reason) ?? 0) + (rate ?? 0));
  }
  const ranked = [...totals].sort((one, other) => other[1] - one[1]).map(([reason]) => reason);
  /** @type {(label: string, summed: string[]) => Line} */
  const line = (label, summed) => ({
    name: label,
    label: label
      .replace("RELAY_VAULT_", "")
      .replace("RELAY_", "")
      .replace(/: .*/, (reason) => reason.toLowerCase().replaceAll("_", " ")),
    value: (point) => summed.reduce((sum, reason) => sum + (point.refusals[reason] ?? 0), 0),
  });
  const own = ranked.slice(0, MAX_REASONS).sort();
  const rest = ranked.slice(MAX_REASONS);
  if (own.length === 0) return [line("for any reason", [])];
  return [
    ...own.map((reason) => line(reason, [reason])),
    ...(rest.length > 0 ? [line(rest.length > 1 ? "others" : rest[0], rest)] : []),
  ];
}

/** @param {Plot} plot */
function newFigure({ name, title }) {
  const figure = html("figure", { class: "panel", tabindex: "0", "aria-label": title, "data-plot": name });
  figure.addEventListener("pointermove", (event) => {
    const box = figure.querySelector("svg")?.getBoundingClientRect();
    if (box) pick(endMs - ((box.right - event.clientX) / box.width) * spanMs);
  });
  figure.addEventListener("keydown", (event) => {
    if (event.key === "Escape") pick(null);
    if (event.key !== "ArrowLeft" && event.key !== "ArrowRight") return;
    event.preventDefault();
    pick((pickedMs ?? endMs) + (event.key === "ArrowLeft" ? -spanMs : spanMs) / 30);
  });
  for (const end of ["pointerleave", "blur"]) figure.addEventListener(end, () => pick(null));
  return figure;
}

/** @param {number | null} ms The time whose values are shown; `null` for the newest. */
function pick(ms) {
  pickedMs = ms === null ? null : Math.min(endMs, Math.max(points.at(0)?.at_ms ?? endMs, ms));
  const distance = (/** @type {Point} */ point) => Math.abs(point.at_ms - (pickedMs ?? endMs));
  const nearest = points
    .filter((point) => distance(point) < GAP_MS)
    .sort((one, other) => distance(one) - distance(other));
  for (const { plot, figure } of figures) draw(figure, plot, nearest.at(0));
}

/**
 * @param {HTMLElement} figure
 * @param {Plot} plot
 * @param {Point | undefined} shown The point whose values the legend has.
 */
function draw(figure, { title, unit, scale, lines: linesOf }, shown) {
  const lines = linesOf().filter((line) => !isOff(line));
  figure.hidden = lines.length === 0;
  const top = roundUp(
    Math.max(scale.least, ...lines.flatMap((line) => points.map((point) => line.value(point) ?? 0))),
    scale.base,
  );
  const chart = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" });
  chart.append(svg("path", { class: "rules", d: "M0 0H100M0 50H100M0 100H100" }));
  lines.forEach((line, index) => {
    const runs = runsOf(line, top);
    const area = runs.map((run) => `M${run[0][0]},100L${run.join("L")}V100Z`).join("");
    if (index === 0) chart.append(svg("path", { class: "area line-0", d: area }));
    // The last step gives a single point a length, so that it is drawn.
    const d = runs.map((run) => `M${run.join("L")}h0`).join("");
    chart.append(svg("path", { class: `line line-${index}`, d, "data-line": line.name }));
  });
  const isPicked = pickedMs !== null && shown !== undefined;
  if (isPicked) chart.append(svg("path", { class: "cursor", d: `M${xOf(shown)} 0V100` }));
  const legend = lines.map((line, index) => {
    const value = shown && line.value(shown);
    const text = value === undefined ? "–" : scale.write(value);
    return html("li", { class: `line-${index}`, "data-line": line.name }, html("b", {}, text), ` ${line.label}`);
  });
  const isEmpty = scale === SECONDS && lines.every((line) => points.every((point) => line.value(point) === undefined));
  const times = [`${format.duration(spanMs)} ago`, isPicked ? format.time(shown.at_ms) : "now"];
  show(
    figure,
    html("figcaption", {}, html("h2", {}, title), html("span", {}, unit)),
    html("ul", { class: "legend" }, ...legend),
    html("div", { class: "chart" }, html("span", {}, isEmpty ? "No successes to measure" : scale.write(top)), chart),
    html("div", { class: "times" }, ...times.map((text) => html("span", {}, text))),
  );
}

/** @param {Point} point */
function xOf(point) {
  return (100 - ((endMs - point.at_ms) / spanMs) * 100).toFixed(2);
}

/**
 * Returns the coordinates of each unbroken part of a line.
 * @param {Line} line
 * @param {number} top
 */
function runsOf(line, top) {
  /** @type {string[][][]} */
  const runs = [];
  let lastMs = -Infinity;
  for (const point of points) {
    const value = line.value(point);
    if (value === undefined) continue;
    if (point.at_ms - lastMs > GAP_MS) runs.push([]);
    runs.at(-1)?.push([xOf(point), (100 - (value / top) * 100).toFixed(1)]);
    lastMs = point.at_ms;
  }
  return runs;
}

/**
 * Returns the next value that is a round number in its unit.
 * @param {number} value
 * @param {number} base
 */
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  const step = [1, 2, 3, 5, 10, 15, 20, 30, 50, 100, 150, 200, 300, 500].find((step) => step * unit >= value);
  return (step ?? base) * unit;
}
