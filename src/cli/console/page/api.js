// The data that the console serves: `poller.rs`, `roster.rs` and `databases.rs` write it, and admin.proto has the rest.

/**
 * @typedef {object} ClusterNode
 * @property {string} id
 * @property {"serving" | "unready" | "draining" | "silent" | "left" | "down"} state
 * @property {string} region
 * @property {string} version
 * @property {boolean} is_self
 * @property {{clients: number, store: Store | null} | null} usage The store is `null` if it is a database.
 * @property {Vitals | null} vitals
 * @property {number | null} cores
 * @property {string[]} unlinked
 */

/**
 * @typedef {object} Vitals
 * @property {string[]} services
 * @property {string} admission
 * @property {number} uptime_secs
 * @property {number | null} memory_bytes
 * @property {{bytes: number, free_bytes: number} | null} disk
 */

/** @typedef {{stored_bytes: number | null, max_stored_bytes: number | null}} Store */
/** @typedef {{nodes: string[], cut_off: string[], missing: string[]}} Users */
/** @typedef {Store & Users & {id: string, durability: string | null}} Database */

/**
 * @typedef {object} Federated
 * @property {string} url
 * @property {"up" | "down" | "draining"} state
 * @property {string} cluster_id
 * @property {string} region
 * @property {string} public_url
 * @property {number} round_trip_us
 * @property {number} bytes
 * @property {number} bytes_max
 * @property {string} last_error
 * @property {number} links
 * @property {{kind: string, detail: string, drained: boolean}[]} problems
 * @property {number} problems_left_out
 * @property {string[]} warnings
 * @property {number} links_up
 * @property {string[]} cut_off
 * @property {boolean} drained
 */

/**
 * @typedef {object} Problem
 * @property {string} kind
 * @property {string} subject
 * @property {string} detail
 * @property {string} advice
 * @property {number} since_ms
 * @property {string[]} node_ids
 * @property {boolean} [drained]
 */

/**
 * @typedef {object} Cluster
 * @property {number} at_ms
 * @property {string | null} away
 * @property {"no_token" | "token" | "role" | null} refusal
 * @property {boolean} drained
 * @property {number} read_ms
 * @property {string} cluster_id
 * @property {{problems: Problem[], left_out: number}} problems
 * @property {ClusterNode[]} nodes
 * @property {Database[]} databases
 * @property {Federated[]} federated
 */

/** @typedef {Record<string, number | undefined>} Values */
/** @typedef {{at_ms: number, lines: Values, refusals: Values}} Point */

/**
 * @typedef {object} Session
 * @property {string} id
 * @property {string} name
 * @property {boolean} polling
 * @property {boolean} proven
 * @property {boolean} sealed
 * @property {boolean} reserved
 * @property {number} circuits
 * @property {number} since_ms
 * @property {number} queued_bytes
 */

/** @typedef {{hash: string, blobs: number, bytes: number, sessions: number}} Mailbox */

/**
 * @typedef {object} Mailboxes
 * @property {Mailbox[]} mailboxes
 * @property {{count: number, bytes: number} | null} [attachments]
 * @property {number} counted
 * @property {number} counted_ms
 * @property {string} error
 */

/**
 * @typedef {{hash: string, kind: string, stored_bytes: number, sent_bytes: number, blocked: boolean, senders: number}}
 *   Sender
 */

/**
 * @typedef {object} Description
 * @property {string} [error]
 * @property {{sessions: Session[], next_page_token: string} | null} [sessions]
 * @property {Mailboxes | null} [mailboxes]
 * @property {{senders: Sender[], addresses: Sender[], failures: {error: string}[]} | null} [senders]
 * @property {{settings: {name: string, value: string, origin: string, meaning: string}[]} | null} [config]
 */

/** The console answers within seconds, also while its node does not. */
const TIMEOUT_MS = 20_000;

/**
 * Waits for the next reading of the cluster.
 * @param {number} after The time of the last point that the page has.
 * @returns {Promise<{cluster: Cluster, points: Point[]}>}
 */
export function nextReading(after) {
  return get(`api/cluster?after=${after}`);
}

/**
 * @param {string} id
 * @returns {Promise<Description>}
 */
export function describeNode(id) {
  return get(`api/node?id=${encodeURIComponent(id)}`);
}

/** @param {string} path */
async function get(path) {
  // With a cache, browsers hold back a request until another tab's request for the same URL has ended.
  const response = await fetch(path, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
}

/** @param {ClusterNode} node */
export function isLive(node) {
  return node.state !== "down" && node.state !== "left";
}
