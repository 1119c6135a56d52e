//! Prevents stores from being overlooked after this process was paused, for example by a suspended VM.
//!
//! After two seconds of silence, the other nodes declare this node dead and close their links to it. When the process
//! resumes, it serves waiting clients at once, while its view still lacks those nodes. It could then deliver a message
//! that was acknowledged elsewhere. So the nodes that were in the view before the pause are treated as unresponsive,
//! not as gone, until they have answered a ping.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Mutex;

use super::RollCall;
use super::retries::Unresponsive;
use crate::context::Context;
use crate::proto::{MailHolds, frame::Body};
use crate::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_platform::time;

/// Time limit of the pings. It outlasts the removal of a killed node from the view, and the time that a restarted node
/// needs for its links on a busy machine.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for one ping after a pause. The other node can reply only once this node is back in its view.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes that were in the view before the latest pause of this process.
pub struct NodesBeforePause {
    view: Mutex<Arc<View>>,
    /// The number of pauses that have been handled, by waiting for these nodes.
    waited: AtomicU64,
    /// The nodes that did not answer the pings. Look-ups keep a separate list, so that they still retry a node that was
    /// not back in time.
    pub unresponsive: Unresponsive,
}

impl NodesBeforePause {
    pub fn new(context: &Context) -> Self {
        let view = Mutex::new(context.view());
        let waited = AtomicU64::new(pauses(context));
        Self { view, waited, unresponsive: Unresponsive::default() }
    }
}

impl RollCall {
    /// Runs `ask`, a request to other nodes. If its result is not `answered` and this process has been paused, waits
    /// for the nodes to return and runs it once more.
    pub async fn retry_after_pause<T, F: Future<Output = T>>(
        &self,
        ask: impl Fn() -> F,
        answered: impl Fn(&T) -> bool,
    ) -> T {
        let waited = self.before_pause.waited.load(Ordering::Acquire);
        let answer = ask().await;
        if answered(&answer) || self.update_nodes().await == waited { answer } else { ask().await }
    }

    /// Keeps the saved view current, until membership ends.
    pub(super) async fn follow_pauses(&self) {
        let mut views = self.context.view.clone();
        views.mark_changed();
        while views.changed().await.is_ok() {
            self.update_nodes().await;
        }
    }

    /// Saves the current view. After a pause, it first waits until the nodes of the saved view have answered a ping,
    /// for as long as [`RETRY_TIMEOUT`] allows or until this node stops. Returns the number of pauses that have been
    /// handled.
    async fn update_nodes(&self) -> u64 {
        let (context, NodesBeforePause { view, waited, unresponsive }) = (&*self.context, &self.before_pause);
        // This is read before the lock is taken, so that all tasks that wait for the lock share the next round.
        let seen = pauses(context);
        let mut before = view.lock().await;
        if waited.load(Ordering::Acquire) < seen {
            let count = pauses(context);
            let nodes = || {
                // A node that is missing for longer is gone, and so is one that was draining.
                let may_return = context.pauses.since_last(time::monotonic()) < RETRY_TIMEOUT;
                let run = |member: &Member| {
                    // A node may have been restarted since.
                    let run = self.node_of(&member.store);
                    let run = run.or_else(|| (may_return && !member.info.draining).then(|| member.run.clone()));
                    Some((member.store.clone(), run?))
                };
                before.other_stores().filter_map(run).collect()
            };
            let ask = |run: NodeRun| {
                async move {
                    context.links.ask(&run, ping(), ANSWER_TIMEOUT).await.ok()?;
                    // If it has missed a look-up, that was the fault of the pause.
                    self.unresponsive.remove(&run);
                    Some(())
                }
                .boxed()
            };
            let round = unresponsive.ask_all(RETRY_TIMEOUT, nodes, ask);
            if self.supervisor.token().run_until_cancelled(round).await.is_some() {
                waited.store(count, Ordering::Release);
            }
        }
        // The view is read first: if another pause has emptied it, that pause is counted by now.
        let now = context.view();
        let waited = waited.load(Ordering::Acquire);
        if pauses(context) == waited {
            *before = now;
        }
        waited
    }
}

/// Returns an empty `MailHolds`, which serves as a ping because nodes answer it at once.
fn ping() -> Body {
    Body::MailHolds(MailHolds::default())
}

fn pauses(context: &Context) -> u64 {
    context.pauses.count(time::monotonic())
}
