//! What the last release reads on the wire, and this version only writes. Such values stand here as constants, so that
//! they can all go when [`OLDEST`](crate::release::OLDEST) is raised.

/// Whether a node of this version knows a retry on a WebSocket by its message id alone. While a cluster has such a
/// node, all its nodes do so, or a retry at a node of the other release would be a new message.
#[must_use]
pub fn ignores_contents_of_retries(version: &str) -> bool {
    version.starts_with("0.6.")
}
