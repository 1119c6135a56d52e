//! Tests of when an inline blob saves a read, and when its acknowledgment saves a delivery mark.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::*;
use crate::context::tests::context;
use crate::delivery::memory::Allowance;
use crate::local_store::BlobHeader;
use crate::parts::Parts;
use crate::session::{Channel, Identity, Session};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MessageKey, Quota, SenderKey, Stamp};
use waystation_runtime::outbox::{Next, Outbox};
use waystation_store::{Mailboxes, MemoryMailboxes, MemoryRecords, NewBlob, Put, Records};
use waystation_wire::vauchi::handshake::Handshake;

/// A lone node, and a client that has been connected to it for a long time.
struct Fixture {
    delivery: Arc<Delivery>,
    session: Arc<Session>,
    memory: Allowance,
}

impl Fixture {
    fn new() -> Self {
        let records: Arc<dyn Records> = Arc::new(MemoryRecords::new(1 << 20));
        let blobs: Arc<dyn Mailboxes> = Arc::new(MemoryMailboxes::new());
        let Parts { delivery, .. } = Parts::new(context(records.clone()), &blobs, &records);
        let who = Identity::new(&Handshake::plain("client", None), None, Ipv4Addr::LOCALHOST.into());
        let mut session = Session::new(0, who, Channel::plain(Outbox::new(1 << 20)), &Default::default());
        session.opened = Millis(0);
        session.grant(MailboxKind::Blobs);
        Self { delivery, session: Arc::new(session), memory: Allowance::default() }
    }

    fn recipient(&self) -> Recipient<'_> {
        Recipient {
            session: &self.session,
            kind: MailboxKind::Blobs,
            mailbox: self.session.blobs,
            memory: &self.memory,
        }
    }

    /// Runs a delivery while the client reads, and calls `on_blob` for each blob that it gets.
    async fn run(&self, delivery: impl Future<Output = Result<(), Stop>>, mut on_blob: impl FnMut()) {
        let outbox = &self.session.channel.outbox;
        let reading = async {
            while let Next::Write(_) = poll_fn(|task| outbox.poll_next(task)).await {
                outbox.wrote(0);
                on_blob();
            }
        };
        tokio::select! {
            sent = delivery => assert!(sent.is_ok()),
            () = reading => panic!("the connection has ended"),
        }
    }

    /// Announces a blob that no store has. Returns whether the client got it, and whether its holder is to be read.
    async fn announce(&self, follows: Stamp, stamp: Stamp) -> (bool, bool) {
        let id = BlobId::new(stamp, MessageKey::of("s", "client", &stamp.get().to_string()));
        let inline = Inline { blob: blob_with(id), follows, is_for_key: false };
        self.session.delivery.lock().add_inline(None, &inline);
        let mut has_arrived = false;
        self.run(self.delivery.deliver_inline(self.recipient()), || has_arrived = true).await;
        (has_arrived, !self.session.delivery.lock().take_holders(MailboxKind::Blobs).is_empty())
    }

    /// Stores and delivers a blob. Returns after what time it was marked as delivered, if it was.
    async fn marked_after(&self, number: u8, is_acknowledged: bool) -> Option<Duration> {
        let Delivery { store, context, .. } = &*self.delivery;
        let (mailbox, message) = (self.session.blobs, MessageKey::of("s", "client", &number.to_string()));
        let (from, header, receipt, body) = (SenderKey([1; 16]), Bytes::new(), Bytes::new(), Bytes::new());
        let blob = NewBlob { mailbox, message, rank: 0, from, header, receipt, body, lifetime: None };
        let put = store.blobs.put(blob, Quota::UNLIMITED, context.moment()).await;
        let Ok(Put::Stored(id)) = put else { panic!("not stored") };

        let (mut batch, begun) = ([(Holder::Here, blob_with(id))], Instant::now());
        let on_blob = || {
            if is_acknowledged {
                self.session.delivery.lock().acknowledge(MailboxKind::Blobs, message);
            }
        };
        self.run(self.delivery.send_inline(self.recipient(), &mut batch), on_blob).await;
        let took = begun.elapsed();
        // Only the first mark of a blob returns its receipt.
        let receipts = store.blobs.mark_delivered(mailbox, vec![message], context.moment()).await.unwrap();
        receipts[0].is_none().then_some(took)
    }
}

fn blob_with(id: BlobId) -> StoredBlob {
    StoredBlob {
        position: BlobPosition { rank: 0, id },
        header: BlobHeader::encode("s"),
        body: Bytes::from_static(b"body"),
    }
}

fn stamp_at(time: Millis) -> Stamp {
    Stamp::new(time.0 << 12).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_fresh_blob_needs_no_read_also_behind_an_unacknowledged_one() {
    let (fixture, mut follows) = (Fixture::new(), stamp_at(Millis(0)));
    // The wall clock cannot be paused, but a blob from a clock that is slightly ahead stays fresh for longer.
    for ahead in [900, 901] {
        let stamp = stamp_at(time::now().shifted(ahead));
        assert_eq!(fixture.announce(follows, stamp).await, (true, false));
        follows = stamp;
    }
}

#[tokio::test(start_paused = true)]
async fn a_blob_that_is_over_a_second_old_is_read_from_its_holder() {
    let stamp = stamp_at(time::now().shifted(-1001));
    assert_eq!(Fixture::new().announce(stamp_at(Millis(0)), stamp).await, (false, true));
}

#[tokio::test(start_paused = true)]
async fn a_recipient_that_acknowledges_promptly_needs_no_marks_until_it_stops() {
    let fixture = Fixture::new();
    for number in 0..4 {
        assert_eq!(fixture.marked_after(number, true).await, Some(Duration::ZERO));
    }
    for number in 4..8 {
        assert_eq!(fixture.marked_after(number, true).await, None);
    }
    assert_eq!(fixture.marked_after(8, false).await, Some(Duration::from_millis(50)));
    assert_eq!(fixture.marked_after(9, false).await, Some(Duration::ZERO));
}
