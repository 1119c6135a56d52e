//! Compares the clock of this node with those of others before a sweep. By a clock that is ahead, a sweep deletes blobs
//! that have not expired. By one that is behind, it takes the ids of blobs for too new, and new blobs get an expiry
//! time that is over once the clock is right.

use std::time::Duration;

use super::LocalStore;
use waystation_cluster::proto::{MailPurge, frame::Body, reply};
use waystation_domain::clock::{Millis, is_doubtful};
use waystation_platform::time;

/// Timeout for the answers of other nodes, also on a busy machine. Nodes that do not answer are left out.
const TIMEOUT: Duration = Duration::from_secs(10);

impl LocalStore {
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

    use bytes::Bytes;

    use crate::context::tests::{context, sharing};
    use crate::parts::Parts;
    use waystation_domain::clock::Millis;
    use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, QuotaExceeded, SenderKey};
    use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, Moment, NewBlob, Put, Records};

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
