//! Background loops that recover offers and end forwarding entries, with each target at its own pace.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Offload;
use crate::ClusterName;
use crate::local_store::Target;
use crate::nodes::{Remote, convert};
use waystation_cluster::proto::{MailKnown, frame::Body, reply};
use waystation_cluster::resync::Resync;
use waystation_store::{MAX_MESSAGES, StoreError};

/// Names in the list of the node's tasks.
const RECOVER: &str = "offload notes";
const FOLLOW_UP: &str = "offload follow-up";

/// Pause between two questions to a cluster about offloaded blobs. As many entries as a store keeps then take a day,
/// which is how long the cluster remembers an acknowledgment by default.
const QUESTION_PAUSE: Duration = Duration::from_secs(5);

impl Offload {
    /// Starts the loops, which run until the node stops.
    pub(super) fn start_reconciling(self: &Arc<Self>, interval: Duration) {
        let this = self.clone();
        self.context.run(RECOVER, async move { this.keep_recovering(interval).await });
        let this = self.clone();
        self.context.run(FOLLOW_UP, async move {
            tokio::join!(this.acks.keep_sending(interval), this.keep_reviewing(interval), this.keep_asking(interval));
        });
    }

    /// Logs a failure of the store, and returns whether there was none.
    fn has_worked<T>(&self, task: &'static str, result: &Result<T, StoreError>) -> bool {
        result.as_ref().inspect_err(|error| self.context.loop_failed(task, task, error)).is_ok()
    }

    async fn keep_recovering(&self, interval: Duration) {
        let resync = Resync::default();
        let request = async {
            loop {
                let targets = self.open_targets().await;
                self.has_worked(RECOVER, &targets);
                targets.into_iter().flatten().for_each(|target| resync.request(target));
                let _ = timeout(interval, self.recover_now.notified()).await;
            }
        };
        let recover = |target: Target| async move { self.has_worked(RECOVER, &self.recover(&target).await) };
        tokio::join!(resync.run((interval, interval), recover), request);
    }

    /// Reads the forwarding entries when they have changed, and otherwise only as often as the store is swept.
    async fn keep_reviewing(&self, interval: Duration) {
        let mut swept = Instant::now();
        loop {
            let ends_old = swept.elapsed() >= self.context.config.cleanup_interval;
            if (self.store.moves.has_changed.swap(false, Ordering::Relaxed) || ends_old)
                && !self.has_worked(FOLLOW_UP, &self.acks.review_entries(ends_old).await)
            {
                self.store.moves.set_changed();
            }
            swept = if ends_old { Instant::now() } else { swept };
            sleep(interval).await;
        }
    }

    /// Asks each federated cluster about the blobs that were offloaded to it, but only after its storage use has
    /// changed. That cluster cannot tell this one, because it may have no link to it.
    async fn keep_asking(&self, interval: Duration) {
        let resync = Resync::default();
        let request = async {
            loop {
                sleep(interval).await;
                for (cluster, capacity) in self.context.federation().iter().flat_map(|it| it.storage_capacities()) {
                    if self.targets.lock().note_use(Target::Cluster(cluster.clone()), capacity.used, Instant::now()) {
                        resync.request(cluster);
                    }
                }
            }
        };
        let ask = |cluster: ClusterName| async move {
            let asked = self.end_acknowledged(&cluster).await;
            // The entries are counted again, also because another node of this store may have ended some.
            self.store.moves.set_changed();
            self.has_worked(FOLLOW_UP, &asked) && asked == Ok(true)
        };
        tokio::join!(resync.run((interval, interval), ask), request);
    }

    /// Ends the entries of the blobs that were acknowledged in a federated cluster, so that no session waits for that
    /// cluster or is sent there. Returns false if the cluster has stopped answering.
    async fn end_acknowledged(&self, cluster: &ClusterName) -> Result<bool, StoreError> {
        let (destination, to) = (Target::Cluster(cluster.clone()).encode(), Remote::Cluster(cluster.clone()));
        let (mut after, mut due) = (None, Instant::now());
        loop {
            let begun = Instant::now();
            let page = self.store.blobs.forwarding_entries(None, after, MAX_MESSAGES, self.context.moment()).await?;
            let Some((mailbox, entry)) = page.last() else { return Ok(true) };
            after = Some((*mailbox, entry.id.message()));
            self.context.cluster.rows.pace.rest(begun).await;
            let there = page.iter().filter(|(_, entry)| entry.destination == destination && !entry.ack_pending);
            let (mailboxes, messages): (Vec<_>, Vec<_>) = there.map(|(of, entry)| (*of, entry.id.message())).unzip();
            if messages.is_empty() {
                continue;
            }
            tokio::time::sleep_until(due).await;
            due = Instant::now() + QUESTION_PAUSE;
            let question = MailKnown {
                mailboxes: convert::mailboxes(&mailboxes),
                messages: convert::messages(&messages),
                ..MailKnown::default()
            };
            let standings = match self.nodes.ask(&to, Body::MailKnown(question)).await {
                Ok(reply::Body::MailStandings(answer)) => answer.standings,
                Err(error) if error.is_silence() => {
                    return Ok(self.context.federation().is_none_or(|it| !it.knows(cluster)));
                }
                _ => return Ok(true),
            };
            let done = mailboxes.into_iter().zip(messages).zip(standings).filter(|(_, standing)| standing.done);
            let done: Vec<_> = done.map(|(message, _)| message).collect();
            if !done.is_empty() {
                self.acks.end_forwarding(done).await?;
            }
        }
    }
}
