//! Keeps a pause of this process from hiding acknowledgments.
//!
//! After two seconds of silence the other nodes take this one for dead, and close their links. When it runs again, it
//! serves the clients that have waited at once, while its view lacks nodes for a moment. So nodes that it saw before
//! the pause count as silent, not as gone, until they have answered.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Mutex;

use super::Acks;
use super::fan_out::Unresponsive;
use super::tombstones::RETRY;
use crate::cluster::Cluster;
use crate::cluster::proto::{MailHolds, frame::Body};
use crate::cluster::view::{Member, View};
use crate::domain::ids::NodeRun;
use crate::runtime::time;

/// Time-out for one attempt to reach a node after a pause. The node can reply only once it sees this one again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes that this one saw before the latest pause of its process.
pub struct NodesBeforePause {
    view: Mutex<Arc<View>>,
    /// Number of pauses after which these nodes were waited for.
    waited: AtomicU64,
    /// Look-ups have a list of their own, so that they still retry a node that was not back in time.
    pub unresponsive: Unresponsive,
}

impl NodesBeforePause {
    pub fn new(cluster: &Cluster) -> Self {
        let view = Mutex::new(cluster.nodes());
        let waited = AtomicU64::new(pauses(cluster));
        Self { view, waited, unresponsive: Unresponsive::default() }
    }
}

impl Acks {
    /// Asks other nodes. If that was not `answered`, and a pause of this process may be the reason, asks once more when
    /// the nodes are back.
    pub async fn retry_after_pause<T, F: Future<Output = T>>(
        &self,
        ask: impl Fn() -> F,
        answered: impl Fn(&T) -> bool,
    ) -> T {
        let waited = self.before_pause.waited.load(Ordering::Acquire);
        let answer = ask().await;
        if answered(&answer) || self.update_nodes().await == waited { answer } else { ask().await }
    }

    /// Remembers the nodes in the view. After a pause, it first waits until those from before have answered, for as
    /// long as [`RETRY`] allows, or until this node stops. Returns the number of pauses after which they were waited
    /// for.
    pub(super) async fn update_nodes(&self) -> u64 {
        let (cluster, NodesBeforePause { view, waited, unresponsive }) = (&self.context.cluster, &self.before_pause);
        // This is read before the lock is taken, so that all tasks that wait for the lock share the next round.
        let seen = pauses(cluster);
        let mut before = view.lock().await;
        if waited.load(Ordering::Acquire) < seen {
            let count = pauses(cluster);
            let nodes = || {
                // A node that is missing for longer is gone, and so is one that was draining.
                let may_return = cluster.pauses.since_last(time::monotonic()) < RETRY.timeout;
                let run = |member: &Member| {
                    // A node may have been restarted since.
                    let run = self.nodes.node_of(&member.store);
                    let run = run.or_else(|| (may_return && !member.info.draining).then(|| member.run.clone()));
                    Some((member.store.clone(), run?))
                };
                before.other_stores().filter_map(run).collect()
            };
            let ask = |run: NodeRun| async move { cluster.links.ask(&run, ping(), ANSWER_TIMEOUT).await.ok() }.boxed();
            let round = RETRY.ask_all(nodes, unresponsive, ask);
            if self.context.supervisor.token().run_until_cancelled(round).await.is_some() {
                waited.store(count, Ordering::Release);
            }
        }
        // The view is read first: if another pause has emptied it, that pause is counted by now.
        let now = cluster.nodes();
        let waited = waited.load(Ordering::Acquire);
        if pauses(cluster) == waited {
            *before = now;
        }
        waited
    }
}

/// Returns a request that nodes of all releases answer at once: the question for the blobs of no mailbox.
fn ping() -> Body {
    Body::MailHolds(MailHolds::default())
}

fn pauses(cluster: &Cluster) -> u64 {
    cluster.pauses.count(time::monotonic())
}
