//! Resyncs and notifications that wait to be sent, outside the ordered frames of the links.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::Remote;
use waystation_cluster::resync::Resync;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::{BlobPosition, MailboxKey};

/// Maximum number of notifications that wait for a full link, and of positions in them. A recipient whose notification
/// is dropped gets the blob with the next one or, if the blob sorts before its cursor, on its next connection.
const MAX_NOTIFICATIONS: usize = 1 << 16;

/// Subscriber, store and mailbox, with the positions of out-of-order arrivals.
type Notifications = HashMap<(Remote, StoreId, MailboxKey), SmallVec<[BlobPosition; 1]>>;

/// How far the resync over a remote's latest link has come.
#[derive(Debug, Default)]
pub struct Resynced {
    /// Whether the remote's blobs may be delivered.
    pub is_readable: AtomicBool,
    /// Whether the remote has confirmed all purges from before the link.
    pub has_purges: AtomicBool,
}

#[derive(Debug, Default)]
pub struct Pending {
    /// Remotes that may have missed purges or subscriptions.
    pub resync: Resync<Remote>,
    /// Federated clusters that may have missed purges. Their other resync does not wait for this one.
    pub cluster_purges: Resync<Remote>,
    resynced: Mutex<HashMap<Remote, Arc<Resynced>>>,
    /// The nodes that have repeated all their purges here since their latest stream began.
    purges_received_from: Mutex<HashSet<NodeRun>>,
    /// The notifications that wait, and the number of positions in them.
    notifications: Mutex<(Notifications, usize)>,
    changed: Notify,
}

impl Pending {
    /// Begins a resync over a new link to a remote, with the purges that it may have missed.
    pub fn link_up(&self, to: Remote) {
        self.resynced.lock().insert(to.clone(), Arc::default());
        if matches!(to, Remote::Cluster(_)) {
            self.cluster_purges.restart(to.clone());
        }
        self.resync.restart(to);
    }

    /// Returns the flags of a remote's latest link. The next link has flags of its own.
    pub fn resynced(&self, to: &Remote) -> Arc<Resynced> {
        self.resynced.lock().get(to).cloned().unwrap_or_default()
    }

    /// Whether a remote has confirmed all purges that this node knows.
    pub fn has_confirmed_purges(&self, to: &Remote) -> bool {
        self.resynced(to).has_purges.load(Ordering::Relaxed)
    }

    pub fn is_readable(&self, from: &Remote) -> bool {
        self.resynced(from).is_readable.load(Ordering::Relaxed)
    }

    /// A stream from a node begins, on which it repeats its purges, or the node is gone.
    pub fn forget_purges_of(&self, from: &NodeRun) {
        self.purges_received_from.lock().remove(from);
    }

    /// A node has begun to send its subscriptions anew, which it does after all its purges are confirmed.
    pub fn purges_received(&self, from: &NodeRun) {
        self.purges_received_from.lock().insert(from.clone());
    }

    /// Whether this node has applied all purges that another has known for long.
    pub fn has_received_purges_of(&self, node: &NodeRun) -> bool {
        self.purges_received_from.lock().contains(node)
    }

    pub fn keep(&self, is_live: impl Fn(&NodeRun) -> bool) {
        self.resynced.lock().retain(|to, _| match to {
            Remote::Node(run) => is_live(run),
            Remote::Cluster(_) | Remote::Caller(_) => true,
        });
    }

    pub fn remove(&self, to: &Remote) {
        self.resynced.lock().remove(to);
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
    fn purges_confirmed_on_an_older_link_do_not_count_for_a_newer_one() {
        let (pending, to) = (Pending::default(), Remote::Node(run()));
        pending.link_up(to.clone());
        let older = pending.resynced(&to);
        pending.link_up(to.clone());
        older.has_purges.store(true, Ordering::Relaxed);
        assert!(!pending.has_confirmed_purges(&to));
        pending.resynced(&to).has_purges.store(true, Ordering::Relaxed);
        assert!(pending.has_confirmed_purges(&to));
        pending.keep(|_| false);
        assert!(!pending.has_confirmed_purges(&to));
    }
}
