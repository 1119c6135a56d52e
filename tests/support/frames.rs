//! Counts every frame between the nodes of a cluster, by its kind.
//!
//! If a node answers half a second late, all nodes are asked for a moment. So `scripts/test.sh` lists the tests that
//! count frames, and runs them while no others run.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use waystation::cluster::proto::frame::Body;

use super::cluster::{all_settle, others_know};
use super::intercept;
use super::{TestNode, until};

/// The most frames of each kind that one operation may cause. A request and its reply count as two of its kind.
pub type Cost<'a> = &'a [(&'static str, usize)];

/// Compares the frames that nodes receive with what the operations of a test may cost.
///
/// Some frames leave after the client has had its answer. So the counts and the budgets both add up over the whole
/// test, and it does not matter when such a frame arrives.
pub struct FrameBudget {
    received: Arc<Mutex<BTreeMap<String, usize>>>,
    allowed: BTreeMap<&'static str, usize>,
}

impl FrameBudget {
    /// Waits until the cluster has formed, and begins to count.
    pub async fn of(nodes: &[TestNode]) -> Self {
        let has_upstream = |node: &TestNode| node.node().cluster.claims.follows_best();
        until("all nodes have their final upstream", || nodes.iter().all(has_upstream)).await;
        all_have_read(nodes).await;
        all_settle(nodes).await;
        all_have_read(nodes).await;
        let received = Arc::<Mutex<BTreeMap<_, _>>>::default();
        for node in nodes {
            let all = &node.node().cluster.services;
            let p2p = [&all.rendezvous, &all.rendezvous_owner, &all.directory, &all.gossip];
            let services = [&all.cluster, &all.vault, &all.mailbox, &all.turn].into_iter().chain(p2p);
            for service in services.filter(|service| service.is_filled()) {
                let received = received.clone();
                intercept::watch(node, service, move |body, is_request| {
                    // An `IndexReply` is counted with its update. Replicated tables are copied over each new link, in the
                    // background, and no client causes that.
                    if !matches!(body, Body::IndexReply(_) | Body::DirectoryPull(_) | Body::RendezvousPull(_)) {
                        let has_reply = is_request || matches!(body, Body::IndexUpdate(_));
                        *received.lock().entry(kind(body)).or_default() += 1 + usize::from(has_reply);
                    }
                });
            }
        }
        // A node that has had to wait for the CPU during its start pings the others at its first look-up of a message.
        let paused = nodes.iter().filter(|node| node.node().metrics.cluster.pauses.get() > 0).count();
        Self { received, allowed: BTreeMap::from([("MailHolds", paused * 2 * (nodes.len() - 1))]) }
    }

    /// Adds the cost of an operation that was done so many `times` to the budget, and checks that no kind exceeds it.
    #[track_caller]
    pub fn charge(&mut self, operation: &str, times: usize, cost: Cost<'_>) {
        for (kind, frames) in cost {
            *self.allowed.entry(kind).or_default() += times * frames;
        }
        let received = self.received.lock().clone();
        let is_within = received.iter().all(|(kind, frames)| self.allowed.get(kind.as_str()) >= Some(frames));
        assert!(
            is_within,
            "after {operation}, the nodes have received {received:?}, and may receive {:?}",
            self.allowed
        );
    }
}

async fn all_have_read(nodes: &[TestNode]) {
    futures::future::join_all(nodes.iter().map(others_know)).await;
}

/// The name of a frame's variant, such as `MailAck`.
fn kind(body: &Body) -> String {
    format!("{body:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}
