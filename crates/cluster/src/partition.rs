//! Fault injection: blocks traffic to chosen nodes, in tests and in drills on a running cluster.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::Notify;

/// Addresses that this node neither sends to nor accepts data from. Clones share the list; a check costs next to
/// nothing while it is empty.
#[derive(Debug, Clone, Default)]
pub struct Partition {
    addresses: Arc<ArcSwap<HashSet<SocketAddr>>>,
    blocked: Arc<Notify>,
}

impl Partition {
    /// Blocks traffic to and from the node at `address`.
    pub fn block(&self, address: SocketAddr) {
        self.update(|addresses| addresses.insert(address));
        self.blocked.notify_waiters();
    }

    /// Waits until the node at `address` is blocked.
    pub async fn until_blocked(&self, address: SocketAddr) {
        loop {
            // The future is made first, so that it notices a block that follows the check.
            let blocked = self.blocked.notified();
            if self.is_blocked(address) {
                return;
            }
            blocked.await;
        }
    }

    /// Unblocks the node at `address`.
    pub fn unblock(&self, address: SocketAddr) {
        self.update(|addresses| addresses.remove(&address));
    }

    fn update(&self, change: impl Fn(&mut HashSet<SocketAddr>) -> bool) {
        self.addresses.rcu(|old| {
            let mut new = HashSet::clone(old);
            change(&mut new);
            new
        });
    }

    /// Whether traffic to and from `address` is blocked.
    #[must_use]
    pub fn is_blocked(&self, address: SocketAddr) -> bool {
        let addresses = self.addresses.load();
        !addresses.is_empty() && addresses.contains(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_block_ends_the_wait_for_that_address_only() {
        let (partition, address) = (Partition::default(), ([127, 0, 0, 1], 1).into());
        let mut blocked = std::pin::pin!(partition.until_blocked(address));
        assert!(futures::poll!(&mut blocked).is_pending());
        partition.block(([127, 0, 0, 1], 2).into());
        assert!(futures::poll!(&mut blocked).is_pending());
        partition.block(address);
        assert!(futures::poll!(&mut blocked).is_ready());
    }

    #[test]
    fn clones_share_the_blocked_addresses() {
        let (partition, address) = (Partition::default(), ([127, 0, 0, 1], 1).into());
        let other = partition.clone();
        partition.block(address);
        assert!(other.is_blocked(address));
        assert!(!other.is_blocked(([127, 0, 0, 1], 2).into()));
        other.unblock(address);
        assert!(!partition.is_blocked(address));
    }
}
