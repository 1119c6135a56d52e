//! The words for problems that follow from a drain: blobs wait on a node, or a whole region has stopped.
//!
//! Their kinds are the same as after a crash, because programs and alerts go by those names, for example to learn that a
//! volume is still needed. Only the kind and the detail reach all nodes and regions, so the detail tells the two apart.

use std::fmt::Display;

use super::Kind;

/// The parts of the details by which they are recognised. They must not change, because other releases look for them.
const BLOBS_WAIT: &str = "was drained, and its blobs wait until";
const REGION_IS_CALLED: &str = "was drained, and is called until it returns";

/// What an operator can do about a problem of this kind that follows from a drain.
#[must_use]
pub fn advice(kind: Kind) -> &'static str {
    match kind {
        Kind::NodeLost => {
            "Start it again when you are ready. To remove it for good, start it and evacuate it, or give up its blobs \
             with `waystation admin dismiss NODE`, where NODE is its id."
        }
        Kind::FederationDown => {
            "Start its nodes again when you are ready. If it is closed for good, remove it from RELAY_FEDERATION_PEERS."
        }
        other => other.advice(),
    }
}

/// The detail for a node with a store of its own.
pub fn of_node(node: impl Display) -> String {
    format!("node {node} {BLOBS_WAIT} it returns")
}

/// The detail for a database whose last nodes were drained.
pub fn of_database(store: impl Display) -> String {
    format!("the last node of the database {store} {BLOBS_WAIT} a node returns")
}

/// The detail for a federated cluster whose last nodes were drained. The `error` matters if it refuses the link when it
/// is back.
#[must_use]
pub fn of_region(url: &str, error: &str) -> String {
    format!("the cluster at {url} {REGION_IS_CALLED} (last attempt: {error})")
}

/// Whether a problem has one of these details.
#[must_use]
pub fn matches(kind: &str, detail: &str) -> bool {
    match Kind::named(kind) {
        Some(Kind::NodeLost) => detail.contains(BLOBS_WAIT),
        Some(Kind::FederationDown) => detail.contains(REGION_IS_CALLED),
        _ => false,
    }
}
