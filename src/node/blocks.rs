//! Closes the connections and TURN allocations of clients that an operator has blocked, and the connections of those
//! whose token's key was withdrawn. The services refuse new ones by themselves.

use std::time::Duration;

use super::Node;
use waystation_edge::auth::Auth;
use waystation_turn::Selector;

/// The shortest time between two passes, each of which visits all connections.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a task that runs until the node stops.
pub fn enforce(node: &Node) -> impl Future<Output = ()> + use<> {
    let mut changes = node.cluster.records.blocks.changes();
    if !node.cluster.blocklist().is_empty() {
        changes.mark_changed();
    }
    let (vault, mailbox, p2p, turn) = (node.vault.clone(), node.mailbox.clone(), node.p2p.clone(), node.turn.clone());
    async move {
        while changes.changed().await.is_ok() {
            vault.end_blocked();
            mailbox.end_blocked();
            if let Some(turn) = &turn {
                // This fails only when the node stops.
                let _ = turn.end(&Selector::Blocked).await;
            }
            if let Some(p2p) = &p2p {
                p2p.end_blocked().await;
            }
            tokio::time::sleep(MIN_INTERVAL).await;
        }
    }
}

/// Returns a task that wakes idle connections when the keys of tokens have changed, so that each checks its own.
pub fn follow_keys(node: &Node, auth: &Auth) -> impl Future<Output = ()> + use<> {
    let (mut changes, vault, mailbox) = (auth.key_changes(), node.vault.clone(), node.mailbox.clone());
    async move {
        while changes.changed().await.is_ok() {
            vault.end_blocked();
            mailbox.end_blocked();
        }
    }
}
