//! The words for blobs that wait on a drained node.
//!
//! The kind of that problem is [`Kind::NodeLost`], as after a crash, because programs and alerts go by that name to learn
//! that a volume is still needed. Only the kind and the detail reach all nodes and regions, so the detail tells the two
//! apart.

use std::fmt::Display;

use super::Kind;

/// The part that both details share. It must not change, because other releases look for it.
const MARK: &str = "drained, and its blobs wait until";

/// Replaces the advice of the kind.
pub const ADVICE: &str = "Start it again when you are ready. To remove it for good, start it and evacuate it, or \
                          give up its blobs with `waystation admin dismiss NODE`, where NODE is its id.";

/// The detail for a node with a store of its own.
pub fn of_node(node: impl Display) -> String {
    format!("node {node} was {MARK} it returns")
}

/// The detail for a database whose last nodes were drained.
pub fn of_database(store: impl Display) -> String {
    format!("the last node of the database {store} was {MARK} a node returns")
}

/// Whether a problem has one of these details.
#[must_use]
pub fn matches(kind: &str, detail: &str) -> bool {
    kind == Kind::NodeLost.name() && detail.contains(MARK)
}
