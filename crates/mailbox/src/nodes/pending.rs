//! Resyncs and notifications that wait to be sent, outside the ordered frames of the links.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::Remote;
use crate::ClusterName;
use waystation_cluster::resync::Resync;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobPosition, MailboxKey};

/// Maximum number of notifications that wait for a full link, and of positions in them. A recipient whose notification
/// is dropped gets the blob with the next one or, if the blob sorts before its cursor, on its next connection.
const MAX_NOTIFICATIONS: usize = 1 << 16;

/// Subscriber, store and mailbox, with the positions of out-of-order arrivals.
type Notifications = HashMap<(Remote, StoreId, MailboxKey), SmallVec<BlobPosition, 1>>;

/// Is set when a step of a resync is done. Each link has flags of its own, so a step over an older link does not count.
type Flag = Arc<AtomicBool>;

#[derive(Debug, Default)]
pub struct Pending {
    /// Remotes that may have missed subscriptions.
    pub resync: Resync<Remote>,
    /// Federated clusters that may have missed purges, and nodes whose purges this one may have missed.
    pub purges: Resync<Remote>,
    /// The number of the latest link to each federated cluster.
    links: Mutex<HashMap<ClusterName, u64>>,
    /// Whether this store has all purges that a node knew when its latest stream began.
    has_purges: Mutex<HashMap<NodeRun, Flag>>,
    /// The notifications that wait, and the number of positions in them.
    notifications: Mutex<(Notifications, usize)>,
    changed: Notify,
}

impl Pending {
    /// Begins a resync over a new link to a remote.
    pub fn link_up(&self, to: Remote) {
        if let Remote::Cluster(cluster) = &to {
            *self.links.lock().entry(cluster.clone()).or_default() += 1;
            self.purges.restart(to.clone());
        }
        self.resync.restart(to);
    }

    pub fn link_to(&self, cluster: &ClusterName) -> u64 {
        self.links.lock().get(cluster).copied().unwrap_or_default()
    }

    /// A stream from a node begins, so purges may have been lost with the one before.
    pub fn forget_purges_of(&self, from: &NodeRun) {
        self.has_purges.lock().remove(from);
    }

    /// A node sends each new purge here from now on. The earlier ones are fetched, unless it `has_sent_all` of them.
    pub fn expect_purges_of(&self, from: &NodeRun, has_sent_all: bool) {
        self.has_purges.lock().insert(from.clone(), Arc::new(has_sent_all.into()));
        if !has_sent_all {
            self.purges.request(Remote::Node(from.clone()));
        }
    }

    pub fn has_purges_of(&self, node: &NodeRun) -> Flag {
        self.has_purges.lock().get(node).cloned().unwrap_or_default()
    }

    pub fn keep(&self, is_live: impl Fn(&NodeRun) -> bool) {
        self.has_purges.lock().retain(|run, _| is_live(run));
    }

    /// Queues a notification: `holder` stores blobs of the mailbox. `out_of_order`: the position of one that arrived
    /// out of order. False if the queue is full.
    pub fn notify(
        &self,
        to: Remote,
        holder: &StoreId,
        mailbox: MailboxKey,
        out_of_order: Option<BlobPosition>,
    ) -> bool {
        let mut waiting = self.notifications.lock();
        let (notifications, positions) = &mut *waiting;
        if notifications.len() >= MAX_NOTIFICATIONS {
            return false;
        }
        let named = notifications.entry((to, holder.clone(), mailbox)).or_default();
        let fits = out_of_order.is_none_or(|position| named.contains(&position) || *positions < MAX_NOTIFICATIONS);
        if let Some(position) = out_of_order.filter(|position| fits && !named.contains(position)) {
            named.push(position);
            *positions += 1;
        }
        self.changed.notify_one();
        fits
    }

    /// Waits for notifications, and takes them all.
    pub async fn next(&self) -> Notifications {
        self.changed.notified().await;
        std::mem::take(&mut *self.notifications.lock()).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::Generation;
    use waystation_domain::mailbox::{BlobId, MessageKey, Stamp};

    fn run() -> NodeRun {
        NodeRun { node: "a".parse().unwrap(), generation: Generation(1) }
    }

    fn position(stamp: u64) -> BlobPosition {
        let id = BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("s", "r", &stamp.to_string()));
        BlobPosition { rank: 0, id }
    }

    #[tokio::test]
    async fn a_pending_notification_has_each_out_of_order_position_once_up_to_a_limit() {
        let (pending, mailbox) = (Pending::default(), MailboxKey::blobs("x"));
        let notify = |out_of_order| pending.notify(Remote::Node(run()), &(&run().node).into(), mailbox, out_of_order);
        assert!([Some(1), None, Some(2), Some(1)].into_iter().all(|stamp| notify(stamp.map(position))));
        let named: Vec<_> = pending.next().await.into_values().collect();
        assert_eq!(named.iter().map(|positions| &positions[..]).collect::<Vec<_>>(), [[position(1), position(2)]]);
        let fit = (0..=MAX_NOTIFICATIONS as u64).filter(|n| {
            pending.notify(
                Remote::Node(run()),
                &(&run().node).into(),
                MailboxKey::blobs(&(n % 1000).to_string()),
                Some(position(*n)),
            )
        });
        assert_eq!(fit.count(), MAX_NOTIFICATIONS);
        pending.next().await;
        assert!(notify(Some(position(1))), "what was taken leaves room");
    }

    #[test]
    fn purges_fetched_on_an_older_stream_do_not_count_for_a_newer_one() {
        use std::sync::atomic::Ordering::Relaxed;
        let pending = Pending::default();
        pending.expect_purges_of(&run(), false);
        let older = pending.has_purges_of(&run());
        pending.forget_purges_of(&run());
        pending.expect_purges_of(&run(), false);
        older.store(true, Relaxed);
        assert!(!pending.has_purges_of(&run()).swap(true, Relaxed));
        assert!(pending.has_purges_of(&run()).load(Relaxed));
        pending.keep(|_| false);
        assert!(!pending.has_purges_of(&run()).load(Relaxed));
    }
}
