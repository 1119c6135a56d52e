//! The phase at the start of a node in which it looks for the other nodes of its cluster.
//!
//! Work that needs the cluster's state waits for the end of this phase. A node that served clients earlier would deny
//! that a vault, a blob or a certificate exists only because it has not met the node that has it.

use tokio_util::sync::CancellationToken;

/// Tells whether a node is still joining its cluster. Clones share the state.
///
/// The phase ends once, for one of three reasons: the node has met the other nodes, it has given up and serves alone,
/// or it has begun to drain. A drain ends the phase so that waiting clients are told to go elsewhere. To learn whether
/// the node is in service, ask [`Readiness`](super::readiness::Readiness).
#[derive(Debug, Clone, Default)]
pub struct JoinPhase(CancellationToken);

impl JoinPhase {
    /// Ends the phase, and wakes all tasks that wait for its end. Further calls have no effect.
    pub fn end(&self) {
        self.0.cancel();
    }

    /// Whether the phase has ended.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits until the phase has ended.
    pub async fn ended(&self) {
        self.0.cancelled().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_end_releases_tasks_that_wait_already_and_tasks_that_come_later() {
        let joining = JoinPhase::default();
        let clone = joining.clone();
        assert!(!clone.has_ended() && clone.ended().now_or_never().is_none());
        tokio::join!(clone.ended(), async { joining.end() });
        joining.end();
        assert!(clone.has_ended() && clone.ended().now_or_never().is_some());
    }
}
