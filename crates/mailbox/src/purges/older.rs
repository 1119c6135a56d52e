//! Exchanges purges with the nodes of releases up to 0.4.0, which cannot compare them.
//!
//! Over each new link, both sides repeat all their purges, and only then renew their subscriptions. Until a node has
//! done so, it refuses the other's look-ups of messages, so that the other delivers nothing meanwhile.

use std::sync::Arc;

use super::Purges;
use crate::nodes::{Remote, convert};
use waystation_cluster::capabilities::Capability;
use waystation_cluster::comparison::Direction;
use waystation_cluster::links::LinkRefused;
use waystation_cluster::stall::Stalled;
use waystation_domain::mailbox::MailboxKey;

impl Purges {
    /// Sends all purges to a node whose link is new, unless it fetches them itself or shares this node's store.
    pub async fn repeat_at_older(self: &Arc<Self>, to: &Remote) -> Result<(), LinkRefused> {
        if self.nodes.has(to, Capability::ComparesRows) || self.nodes.is_sibling(to) {
            return Ok(());
        }
        self.compare(to, Direction::Send).await
    }

    /// Whether a node has repeated all its purges here, or cannot do so because its database is down.
    pub(super) async fn has_older_sent_all(&self, node: &Remote) -> bool {
        let look_up = convert::known_request(MailboxKey([0; 32]), &[]);
        self.nodes.ask(node, look_up).await.map_or_else(|error| Stalled::is_cause_of(&error), |_| true)
    }
}
