//! Compares the clock of this node with those of others before a sweep, and reports its jumps. By a clock that is
//! ahead, a sweep deletes blobs that have not expired. By one that is behind, it takes the ids of blobs for too new,
//! and new blobs get an expiry time that is over once the clock is right.

use std::time::Duration;

use super::LocalStore;
use waystation_cluster::proto::{MailPurge, frame::Body, reply};
use waystation_domain::clock::{MAX_CLOCK_LEAD, Millis, is_doubtful};
use waystation_observe::problems::Kind;
use waystation_platform::steady_clock::MAX_STEP;
use waystation_platform::time;

/// Timeout for the answers of other nodes, also on a busy machine. Nodes that do not answer are left out.
const TIMEOUT: Duration = Duration::from_secs(10);

impl LocalStore {
    /// Tells the store and the operator what is known about the clock. Returns whether a sweep may run.
    pub(super) async fn check_clock(&self) -> bool {
        let is_doubtful = self.is_clock_doubtful().await;
        self.blobs.set_clock_check((!is_doubtful).then(|| self.context.steady_moment().now));
        // A jump is reported by one sweep only, because the new time may well be the right one.
        let jump = self.context.clock_jump();
        let new_jump = jump.saturating_sub(std::mem::replace(&mut *self.known_jump.lock(), jump));
        if new_jump > MAX_STEP {
            tracing::warn!(
                seconds = new_jump.as_secs(),
                "the clock has jumped forward; stored data is deleted as if it had not. Check the time \
                 synchronization, unless the machine was suspended or its clock was corrected"
            );
        }
        let problem = if is_doubtful {
            tracing::error!(
                "the clocks of this node and of others differ by more than an hour; expired blobs stay on disk until \
                 the clocks agree. Check the time synchronization of all nodes"
            );
            Some("the clock differs from those of other nodes by more than an hour, so expired blobs stay")
        } else {
            (new_jump > MAX_CLOCK_LEAD).then_some("the clock has jumped forward by more than an hour")
        };
        self.context.metrics.problems.set(Kind::ClockWrong, "", problem);
        !is_doubtful
    }

    /// Whether more of the other nodes have another time than have the same. Of two nodes that differ, each is in
    /// doubt.
    pub async fn is_clock_doubtful(&self) -> bool {
        let answers = self.context.cluster.ask_all(&clock_query(), TIMEOUT).await.into_iter();
        let times = answers.filter_map(|(_, answer)| match answer {
            Ok(reply::Body::Done(done)) => Some(Millis(done.count)),
            _ => None,
        });
        is_doubtful(time::now(), times)
    }
}

/// Returns the request for a node's clock. It is a `MailPurge` with a time but no mailbox, because nodes of all
/// releases answer that with their time.
fn clock_query() -> Body {
    Body::MailPurge(MailPurge { until_ms: time::now().0, ..MailPurge::default() })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use crate::context::tests::{context, sharing};
    use crate::parts::Parts;
    use waystation_domain::clock::Millis;
    use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, QuotaExceeded, SenderKey};
    use waystation_observe::problems::Kind;
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Moment, NewBlob, PageLimit, Put, Records};

    #[tokio::test(start_paused = true)]
    async fn after_a_jump_of_the_clock_blobs_are_delivered_and_deleted_in_their_own_time() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, store, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let (mailbox, ttl) = (MailboxKey::blobs("m"), context.config.ttl);
        // A moment ago, the wall clock showed a time that was a year earlier.
        let before = context.clock.read(context.moment().now.shifted(-365 * 86_400_000));
        for (id, lifetime) in [("lasting", None), ("brief", Some(Duration::from_secs(60)))] {
            let (message, from) = (MessageKey::of("s", "m", id), SenderKey([1; 16]));
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob = NewBlob { mailbox, message, rank: 0, from, header, receipt, body, lifetime };
            let put = blobs.put(blob, Quota::UNLIMITED, Moment { now: before, horizon: Millis(0) }).await;
            assert!(matches!(put, Ok(Put::Stored(_))));
        }
        let left_after = async |time| {
            tokio::time::advance(time).await;
            store.sweep().await;
            (blobs.usage().await.unwrap().blobs, context.metrics.problems.has(Kind::ClockWrong))
        };
        assert_eq!(left_after(Duration::ZERO).await, (2, true));
        assert_eq!(left_after(ttl - Duration::from_secs(1)).await, (1, false));
        let page = store.page(mailbox, None, PageLimit { blobs: 10, bytes: 1 << 20 }).await.unwrap();
        assert_eq!(page.blobs.len(), 1);
        assert_eq!(left_after(Duration::from_secs(2)).await, (0, false));
    }

    #[tokio::test]
    async fn expired_blobs_make_room_once_a_sweep_has_compared_the_clock() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { context, store, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let now = context.moment().now;
        let put = async |id: &str, horizon| {
            let (message, from) = (MessageKey::of("s", "m", id), SenderKey([1; 16]));
            let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
            let blob = NewBlob {
                mailbox: MailboxKey::blobs("m"),
                message,
                rank: 0,
                from,
                header,
                receipt,
                body,
                lifetime: None,
            };
            blobs.put(blob, Quota { blobs: Some(1), ..Quota::UNLIMITED }, Moment { now, horizon }).await.unwrap()
        };
        assert!(matches!(put("first", Millis(0)).await, Put::Stored(_)));
        blobs.set_clock_check(None);
        assert_eq!(put("second", now).await, Put::Refused(QuotaExceeded::Mailbox));
        store.sweep().await;
        assert!(matches!(put("second", now).await, Put::Stored(_)));
    }

    #[tokio::test]
    async fn a_node_does_not_sweep_while_another_of_its_store_does() {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let [a, b] = ["a", "b"].map(|node| Parts::new(sharing(node, records.clone()), &blobs, &records).store);
        let (message, from) = (MessageKey::of("s", "m", "1"), SenderKey([1; 16]));
        let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
        let blob =
            NewBlob { mailbox: MailboxKey::blobs("m"), message, rank: 0, from, header, receipt, body, lifetime: None };
        let long_ago = Moment { now: Millis(1), horizon: Millis(0) };
        assert!(matches!(blobs.put(blob, Quota::UNLIMITED, long_ago).await, Ok(Put::Stored(_))));
        let _sweeping = a.sweep_lease.acquire().await.unwrap();
        b.sweep().await;
        assert_eq!(blobs.usage().await.unwrap().blobs, 1);
        a.sweep().await;
        assert_eq!(blobs.usage().await.unwrap().blobs, 0);
    }
}
