//! Limits how many requests of other nodes for mailbox pages, and to take over blobs, are answered at once. A reply
//! keeps its permit until it has been read. Each node has a quota of permits, so a slow reader does not block the
//! others.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::semaphores::Semaphores;
use waystation_domain::ids::NodeId;

/// Most replies of this node that are being read from its store, written, or not yet sent. Further requests wait.
const PULLS: usize = 64;

/// Most of these permits that one other node may have.
const PULLS_OF_NODE: usize = 16;

/// Permits for replies to other nodes.
pub struct Permits {
    all: Arc<Semaphore>,
    of_nodes: Semaphores<NodeId, PULLS_OF_NODE>,
}

/// One permit of all, and one of the node's quota.
pub type Permit = [OwnedSemaphorePermit; 2];

impl Default for Permits {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(PULLS)), of_nodes: Semaphores::default() }
    }
}

impl Permits {
    /// Waits for a permit to reply to `node`.
    pub async fn take(&self, node: &NodeId) -> Permit {
        [acquire(self.of_nodes.of(node)).await, acquire(self.all.clone()).await]
    }
}

async fn acquire(of: Arc<Semaphore>) -> OwnedSemaphorePermit {
    match of.acquire_owned().await {
        Ok(permit) => permit,
        // The semaphore is never closed.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_node_that_does_not_read_takes_no_permits_of_others() {
        let permits = Permits::default();
        let node = |name: &str| name.parse::<NodeId>().unwrap();
        let take = |name: &str| {
            let node = node(name);
            permits.take(&node).now_or_never()
        };
        let mut taken: Vec<_> = (0..PULLS_OF_NODE).filter_map(|_| take("slow")).collect();
        assert_eq!((taken.len(), take("slow").is_none(), take("other").is_some()), (PULLS_OF_NODE, true, true));
        taken.pop();
        assert!(take("slow").is_some());
        let all: Vec<_> = (0..PULLS).filter_map(|n| take(&format!("node-{n}"))).collect();
        assert_eq!(taken.len() + all.len(), PULLS);
    }
}
