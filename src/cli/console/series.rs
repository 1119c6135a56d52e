//! The metrics that the console reads, and the lines of its plots.

use std::collections::BTreeSet;

use crate::cli::admin::DATABASE_UP;
use waystation_admin::proto::NodeMetrics;

const WEBSOCKETS: &str = "waystation_edge_websockets";
const P2P_CONNECTIONS: &str = "waystation_p2p_connections";
const ALLOCATIONS: &str = "waystation_turn_allocations";
const CIRCUITS: &str = "waystation_p2p_circuits";
const RESERVATIONS: &str = "waystation_p2p_reservations";
const VAULT_LATENCY: &str = "waystation_vault_latency_seconds_bucket";
const STORE_LATENCY: &str = "waystation_mailbox_store_seconds_bucket";

/// The gauges whose sum is the number of a node's clients.
pub const CLIENTS: [&str; 3] = [WEBSOCKETS, P2P_CONNECTIONS, ALLOCATIONS];
const STORED_BYTES: &str = "waystation_mailbox_bytes";
pub const MAX_STORED_BYTES: &str = "waystation_mailbox_limit_bytes";
pub const FEDERATION_UP: &str = "waystation_federation_up";
pub const DURABILITY: &str = "waystation_postgres_durability";
const STORE_INFO: &str = "waystation_store_info";
const RESPONSES: &str = "waystation_vault_answered_total";
const BLOBS_STORED: &str = "waystation_mailbox_stored_total";

/// Each histogram of latencies, with the counter of the successes among the events that it times.
pub const SUCCESSES: [(&str, &str); 2] = [(VAULT_LATENCY, RESPONSES), (STORE_LATENCY, BLOBS_STORED)];

/// How the value of a line comes from a metric, which is summed over all nodes and labels.
#[derive(Debug, Clone, Copy)]
pub enum Measure {
    /// The value of a gauge.
    Level,
    /// The growth of a counter in a second.
    Rate,
    /// This quantile of a histogram's recent observations. The histogram must be in [`SUCCESSES`].
    Quantile(f64),
}

/// The lines of the plots: the name by which `page/plots.js` knows each, its metric, and its measure.
pub const LINES: [(&str, &str, Measure); 13] = [
    ("requests", "waystation_vault_accepted_total", Measure::Rate),
    ("responses", RESPONSES, Measure::Rate),
    ("blobs_stored", BLOBS_STORED, Measure::Rate),
    ("blobs_delivered", "waystation_mailbox_delivered_total", Measure::Rate),
    ("circuits", CIRCUITS, Measure::Level),
    ("reservations", RESERVATIONS, Measure::Level),
    ("allocations", ALLOCATIONS, Measure::Level),
    ("circuit_bytes", "waystation_p2p_circuit_bytes_total", Measure::Rate),
    ("turn_bytes", "waystation_turn_bytes_total", Measure::Rate),
    ("vault_median", VAULT_LATENCY, Measure::Quantile(0.5)),
    ("vault_p99", VAULT_LATENCY, Measure::Quantile(0.99)),
    ("store_median", STORE_LATENCY, Measure::Quantile(0.5)),
    ("store_p99", STORE_LATENCY, Measure::Quantile(0.99)),
];

/// The counters of refusals by `reason`, each with the word for what was refused.
pub const REFUSALS: [(&str, &str); 15] = [
    ("waystation_edge_refused_total", "client"),
    ("waystation_vault_errors_total", "vault"),
    ("waystation_mailbox_rejected_handshakes_total", "handshake"),
    ("waystation_mailbox_failed_total", "blob"),
    ("waystation_mailbox_limited_total", "mailbox rate"),
    ("waystation_p2p_connections_refused_total", "peer"),
    ("waystation_p2p_streams_refused_total", "stream"),
    ("waystation_p2p_reservations_refused_total", "reservation"),
    ("waystation_p2p_circuits_refused_total", "circuit"),
    ("waystation_p2p_registrations_refused_total", "registration"),
    ("waystation_p2p_discoveries_refused_total", "discovery"),
    ("waystation_p2p_directory_refused_total", "directory"),
    ("waystation_p2p_turn_credentials_refused_total", "TURN credentials"),
    ("waystation_turn_refused_total", "TURN"),
    ("waystation_federation_refused_total", "federation"),
];

/// Returns the names of all metrics that the console reads.
pub fn metric_names() -> Vec<String> {
    let plotted = LINES.iter().map(|(_, metric, _)| *metric).chain(REFUSALS.iter().map(|(metric, _)| *metric));
    let mapped = [STORED_BYTES, MAX_STORED_BYTES, FEDERATION_UP, DATABASE_UP, DURABILITY, STORE_INFO];
    let names: BTreeSet<_> = plotted.chain(CLIENTS).chain(mapped).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// Returns the value of the only label of `series`, if that is a time series of `metric`; empty if it has no label.
pub fn label_of<'a>(series: &'a str, metric: &str) -> Option<&'a str> {
    match series.strip_prefix(metric)? {
        "" => Some(""),
        labels => labels.strip_prefix('{')?.split_once("=\"")?.1.strip_suffix("\"}"),
    }
}

/// Whether the node keeps its blobs in PostgreSQL.
pub fn is_on_database(node: &NodeMetrics) -> bool {
    node.values.keys().any(|series| series.starts_with(STORE_INFO) && series.contains(r#"backend="postgres""#))
}

/// Returns the bytes in the node's store, if it knows them.
pub fn stored_bytes(node: &NodeMetrics) -> Option<f64> {
    node.values.get(STORED_BYTES).copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_observe::metrics::Metrics;

    #[test]
    fn every_metric_that_is_read_exists() {
        let metrics = Metrics::new();
        let mut registered = String::new();
        // The library leaves out a family without series, so its definition is looked up.
        for area in ["edge", "vault", "mailbox", "p2p", "federation", "node", "postgres"] {
            let path = format!("{}/crates/observe/src/metrics/{area}.rs", env!("CARGO_MANIFEST_DIR"));
            registered += &std::fs::read_to_string(path).unwrap();
        }
        for name in metric_names() {
            let defined = format!("\"{}\"", name.trim_start_matches("waystation_").trim_end_matches("_total"));
            assert!(!metrics.values(std::slice::from_ref(&name)).is_empty() || registered.contains(&defined), "{name}");
        }
    }

    proptest! {
        #[test]
        fn a_label_is_found_whatever_it_contains(value in ".*") {
            let series = format!("turn_bytes{{peer=\"{value}\"}}");
            prop_assert_eq!(label_of(&series, "turn_bytes"), Some(value.as_str()));
            prop_assert_eq!(label_of(&series, "turn"), None);
        }
    }
}
