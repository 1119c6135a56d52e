//! Tests of how a delivery copes with a failing store, and with blobs that move.

use std::future::{poll_fn, ready};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;

use super::*;
use crate::context::tests::context;
use crate::local_store::BlobHeader;
use crate::parts::Parts;
use crate::session::{Channel, Identity};
use waystation_domain::mailbox::{BlobId, Quota, SenderKey, Stamp};
use waystation_runtime::outbox::{Next, Outbox};
use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, NewBlob, Put, Records};
use waystation_wire::vauchi::handshake::Handshake;

#[tokio::test(start_paused = true)]
async fn a_delivery_is_retried_after_the_store_has_failed() {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    // Only the first look for tombstones fails.
    let before_scan = |prefix: &[u8]| {
        let result = match prefix.starts_with(b"tag/mail-done/") && !HAS_FAILED.swap(true, Ordering::Relaxed) {
            true => Err(StoreError::Read { detail: "as the test wants it".to_owned() }),
            false => Ok(()),
        };
        ready(result).boxed()
    };
    // The store's feature `testing` makes such a pair a store.
    let records: Arc<dyn Records> = Arc::new((MemoryRecords::new(1 << 20), before_scan));
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let Parts { context, sessions, delivery, .. } = Parts::new(context(records.clone()), &blobs, &records);
    let blob = NewBlob {
        mailbox: MailboxKey::blobs("client"),
        message: MessageKey::of("s", "client", "m"),
        rank: 0,
        from: SenderKey([1; 16]),
        header: BlobHeader::encode("s"),
        receipt: Bytes::new(),
        body: Bytes::from_static(b"body"),
        lifetime: None,
    };
    assert!(matches!(blobs.put(blob, Quota::UNLIMITED, context.moment()).await, Ok(Put::Stored(_))));

    let (outbox, address) = (Outbox::new(1 << 20), Ipv4Addr::LOCALHOST.into());
    let who = Identity::new(&Handshake::plain("client", None), None, address);
    let session = Arc::new(Session::new(0, who, Channel::plain(outbox.clone()), &Default::default()));
    session.grant(MailboxKind::Blobs);
    sessions.insert(&session, |_| {});
    delivery.wake_all(session.blobs, None, None, false);
    let first_backoff = super::RETRY.0 + Duration::from_millis(1);
    let sent = tokio::time::timeout(first_backoff, poll_fn(|context| outbox.poll_next(context))).await;
    assert!(matches!(sent, Ok(Next::Write(_))), "{sent:?}");
    assert!(HAS_FAILED.load(Ordering::Relaxed));
}

#[tokio::test]
async fn a_blob_that_moves_after_its_delivery_is_not_fetched_again() {
    let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
    let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
    let Parts { context, delivery, .. } = Parts::new(context(records.clone()), &blobs, &records);
    let who = Identity::new(&Handshake::plain("client", None), None, Ipv4Addr::LOCALHOST.into());
    let session = Arc::new(Session::new(0, who, Channel::plain(Outbox::new(1 << 20)), &Default::default()));
    let (kind, memory) = (MailboxKind::Blobs, Allowance::default());
    let to = Recipient { session: &session, kind, mailbox: session.blobs, memory: &memory };
    // The store has no live node, so each attempt to read it is counted as a failure.
    let target = session.delivery.lock().add_holder(Some(&Location::Store("other".parse().unwrap())), kind);
    let [sent, new] = ["sent", "new"].map(|name| BlobId::new(Stamp::new(1).unwrap(), MessageKey::of("s", "r", name)));
    session.delivery.lock().record_sent(kind, sent, Holder::Here);
    for (id, reads) in [(sent, 0), (new, 1)] {
        assert!(delivery.deliver_arrivals(to, &[(target, BlobPosition { rank: 0, id })]).await.is_ok());
        assert_eq!(context.metrics.mailbox.failed_pulls.get(), reads);
    }
    assert_eq!(session.delivery.lock().acknowledge(kind, sent.message())[..], [Holder::Here, target]);
}
