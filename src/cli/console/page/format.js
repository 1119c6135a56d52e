// Writes numbers, sizes and times for people.

const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

export const UNKNOWN = "unknown";

/** Sorts names with numbers as people count, so that node-10 follows node-9. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number} value */
export function number(value) {
  return SHORT.format(Math.round(value * 100) / 100);
}

/**
 * @param {number} count
 * @param {string} noun
 * @param {string} plural
 */
export function counted(count, noun, plural = `${noun}s`) {
  return `${count.toLocaleString("en")} ${count === 1 ? noun : plural}`;
}

/** @param {number} value */
export function bytes(value) {
  let unit = 0;
  while (value >= 999.5 * 1024 ** unit && unit < BYTE_UNITS.length - 1) unit += 1;
  return `${number(unit ? value / 1024 ** unit : Math.round(value))} ${BYTE_UNITS[unit]}`;
}

/**
 * Writes the bytes of a store, and its quota.
 * @param {import("./api.js").Store} store
 */
export function stored({ stored_bytes: used, max_stored_bytes: most }) {
  return used === null ? UNKNOWN : `${bytes(used)}${most === null ? "" : ` of ${bytes(most)}`}`;
}

/** @param {number} seconds */
export function latency(seconds) {
  return seconds < 0.9995 ? `${number(seconds * 1000)} ms` : `${number(seconds)} s`;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 90) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.round(seconds / 60)} min`;
  return seconds < 2 * 86_400 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/**
 * Writes the time of day, with the date if it is another day.
 * @param {number} ms
 */
export function time(ms) {
  const date = new Date(ms);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString() : date.toLocaleString();
}

/**
 * Lists the first few names.
 * @param {string[]} names
 */
export function some(names) {
  return names.length > 4 ? `${names.slice(0, 3).join(", ")} and ${names.length - 3} more` : names.join(", ");
}
