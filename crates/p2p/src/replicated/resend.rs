//! Resends entries to nodes whose link was full.

use std::time::Duration;

use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;

use super::ReplicatedTable;
use super::codec::Replicated;
use super::sync::{PAGE_INTERVAL, PAGE_LENGTH};

/// Pause before another attempt if the link is still full: the first, and the longest.
pub(super) const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));

impl<E: Replicated> ReplicatedTable<E> {
    /// Called when a node missed the entry with this stamp because its link was full. Resends this entry and all later
    /// ones once there is room.
    pub(super) fn resend_later(&self, to: &NodeRun, stamp: Epoch) {
        self.inner.context.metrics.drop_one(E::NAME, "link");
        self.add_missed(to, stamp);
        self.inner.resync.request(to.clone());
    }

    fn add_missed(&self, to: &NodeRun, stamp: Epoch) {
        self.inner.missed.lock().entry(to.clone()).and_modify(|since| *since = stamp.min(*since)).or_insert(stamp);
    }

    /// Resends until nothing is left. Returns false if the link is full again.
    pub(super) async fn resend(&self, to: NodeRun) -> bool {
        let cluster = &self.inner.context.cluster;
        // The link was full a moment ago.
        tokio::time::sleep(RETRY.0).await;
        // Pages begin small, because there may be little room, and grow.
        let mut since = Epoch(u64::MAX);
        let mut entries = 1;
        loop {
            // Older entries may be missed between two pages.
            since = self.inner.missed.lock().remove(&to).map_or(since, |missed| missed.min(since));
            // A node that has left the view fetches all its entries when it is back.
            let Some(share) = self.share_of(&to) else { return true };
            let page = self.lock().page(Epoch(since.0.saturating_sub(1)), entries, |entry| entry.is_in(&share));
            let Some(last) = page.last() else { return true };
            let put = E::put(page.iter().map(|entry| entry.encode()).collect());
            if cluster.links.send(&to, put).is_err() {
                self.add_missed(&to, since);
                return false;
            }
            since = Epoch(last.stamp().0.saturating_add(1));
            entries = (entries * 2).min(PAGE_LENGTH);
            tokio::time::sleep(PAGE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::task::Poll;

    use libp2p::PeerId;
    use tokio::sync::mpsc;

    use super::*;
    use crate::context::tests::context;
    use crate::rendezvous::Registration;
    use crate::replicated::TableFrame;
    use waystation_cluster::proto::{Notify, frame::Body};
    use waystation_cluster::{Cluster, FrameHandler};
    use waystation_domain::clock::Millis;
    use waystation_observe::metrics::Dropped;
    use waystation_store::MemoryRecords;

    /// Passes on the stamps of the entries that a node is sent. Unlike a table, it fetches none.
    struct Receiver(mpsc::UnboundedSender<Epoch>);

    impl FrameHandler for Receiver {
        fn frame(&self, _: &NodeRun, _: u64, body: Body) {
            if let Some(TableFrame::Put(entries)) = Registration::decode_frame(body) {
                entries.iter().for_each(|entry| self.0.send(Registration::encoded_stamp(entry)).unwrap_or_default());
            }
        }

        fn link_up(&self, _: &NodeRun) {}
    }

    fn registration(stamp: Epoch) -> Registration {
        Registration {
            namespace: "x".into(),
            peer: PeerId::random(),
            record: vec![0; 4 << 10].into(),
            ttl: 7200,
            expires: Millis(u64::MAX),
            stamp,
            format: 0,
            account: None,
        }
    }

    #[tokio::test]
    async fn entries_that_a_full_link_refused_arrive_later_in_whichever_order_they_were_missed() {
        let ([a, b], mut context) = (Cluster::linked().await, context());
        let (stamps, mut received) = mpsc::unbounded_channel();
        b.services.rendezvous.fill(Arc::new(Receiver(stamps)));
        context.cluster = a.clone();
        let (metrics, records) = (context.metrics.clone(), Arc::new(MemoryRecords::new(1 << 20)));
        let table = ReplicatedTable::<Registration>::open(records, usize::MAX, context).await.unwrap();
        let missed = [2, 1, 3].map(Epoch);
        let replicate = async {
            for entry in missed.map(registration) {
                table.lock().insert(entry.clone());
                table.replicate(&entry).await.unwrap();
            }
        };
        // It is polled first, and leaves no room for an entry.
        let fill_link = poll_fn(|_| {
            for bytes in [256 << 10, 1 << 10] {
                let frame = || Body::Notify(Notify { vault_id: "v".into(), frame: vec![0; bytes].into() });
                while a.links.send(&b.me, frame()).is_ok() {}
            }
            Poll::<()>::Pending
        });
        tokio::select! {
            biased;
            () = fill_link => {}
            () = replicate => {}
        }
        assert_eq!(metrics.dropped.get_or_create(&Dropped { queue: "rendezvous", reason: "link" }).get(), 3);
        let mut missing = BTreeSet::from(missed);
        let arrive = async {
            while !missing.is_empty() {
                missing.remove(&received.recv().await.unwrap());
            }
        };
        let arrived = tokio::time::timeout(Duration::from_secs(30), arrive).await;
        assert!(arrived.is_ok(), "{missing:?} are missing");
    }
}
