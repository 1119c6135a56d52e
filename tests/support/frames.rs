//! Counts every frame between the nodes of a cluster, by its kind.
//!
//! If a node answers half a second late, look-ups briefly fall back to asking all nodes, which takes extra frames. So
//! `scripts/test.sh` lists the tests that count frames, and runs them while no other tests run.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use waystation::cluster::proto::frame::Body;
use waystation::store::RecordKind;

use super::cluster::{all_settle, others_know};
use super::intercept;
use super::{TestNode, until};

/// The maximum number of frames of each kind that one operation may cause. A request and its reply count as two frames
/// of the request's kind.
pub type Cost<'a> = &'a [(&'static str, usize)];

/// Checks that the nodes receive no more frames than the operations of a test are allowed to cost.
///
/// Some frames are sent after the client has received its answer. The counts and the budgets therefore accumulate over
/// the whole test, so that it does not matter when such a frame arrives.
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
                    // An `IndexReply` is counted together with its `IndexUpdate`.
                    if !matches!(body, Body::IndexReply(_)) && !follows_new_link(body) {
                        let has_reply = is_request || matches!(body, Body::IndexUpdate(_));
                        *received.lock().entry(kind(body)).or_default() += 1 + usize::from(has_reply);
                    }
                });
            }
        }
        // A node that was starved of CPU during its start takes that for a process pause. It then pings every other
        // node with a `MailHolds` when it first looks up a message, so the budget allows for those pings.
        let paused = nodes.iter().filter(|node| node.node().metrics.cluster.pauses.get() > 0).count();
        Self { received, allowed: BTreeMap::from([("MailHolds", paused * 2 * (nodes.len() - 1))]) }
    }

    /// Adds `cost` to the budget `times` times, and checks that the frames received so far are within the budget.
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

/// Whether a frame copies replicated tables or compares replicated records. No client causes that: it happens in the
/// background, a moment after each new link.
fn follows_new_link(body: &Body) -> bool {
    match body {
        Body::CompareRows(range) => RecordKind::of(&range.after) == Some(RecordKind::Replicated),
        _ => matches!(body, Body::DirectoryPull(_) | Body::RendezvousPull(_)),
    }
}

async fn all_have_read(nodes: &[TestNode]) {
    futures::future::join_all(nodes.iter().map(others_know)).await;
}

/// The name of a frame's variant, such as `MailAck`.
fn kind(body: &Body) -> String {
    format!("{body:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}
