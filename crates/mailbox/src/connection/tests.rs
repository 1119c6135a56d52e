//! Tests of how a connection's requests are ordered, refused and answered, on stores in memory.

use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, poll};
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::room::Wanted;
use super::*;
use crate::context::Terms;
use crate::context::tests::context;
use crate::nodes::Ack;
use crate::refusal::BlobRefusal;
use crate::session::{Identity, Origin, Receipts};
use waystation_cluster::testing::FakeClient;
use waystation_crypto::noise::StaticKey;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, MessageKey, Quota, SenderKey, charge};
use waystation_runtime::outbox::{Next, Outgoing};
use waystation_security::admission::Admission;
use waystation_store::{
    MAX_BODY_BYTES, Mailboxes, MemoryMailboxes, MemoryRecords, Moment, NewBlob, PageLimit, Put, Records, RocksStore,
    StoreError,
};
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::payload::{DeviceSyncMessage, EncryptedUpdate};

const CLIENT: &str = "cccccccccccccccccccccccccccccccccccccccccccccccccccccccccccccccc";
const DEVICE: &str = "dddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddddd";

#[test]
fn a_blob_keeps_its_turn_while_the_share_of_its_address_is_counted() {
    let directory = TempDir::new().unwrap();
    let runtime = Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let rocks = Arc::new(RocksStore::open(directory.path()).unwrap());
        let (blobs, records): (Arc<dyn Mailboxes>, Arc<dyn Records>) = (rocks.clone(), rocks);
        let parts = Parts::new(context(records.clone()), &blobs, &records);
        let (connections, mailbox) = (connections(&parts), MailboxKey::blobs("r"));
        let put = async |blob, quota| put_from(&connections, Ipv4Addr::LOCALHOST.into(), blob, quota).await;
        let blob = |id| blob(mailbox, id);
        let quota = Quota { sender_blobs: Some(1), ..Quota::UNLIMITED };
        assert!(matches!(put(blob("read"), quota).await, Ok(Put::Stored(_))));
        parts.store.purge(mailbox, Millis(u64::MAX)).await.unwrap();

        // Reads of the store wait for the only blocking thread.
        let (release, is_released) = mpsc::channel::<()>();
        let blocked = tokio::task::spawn_blocking(move || is_released.recv());
        // The store's own thread may be so quick that this poll ends the put.
        let first = Box::pin(put(blob("first"), quota)).shared();
        let _ = poll!(first.clone());
        let second = blobs.put(blob("second"), Quota::UNLIMITED, parts.context.moment()).await;
        drop(release);
        blocked.await.unwrap().unwrap_err();
        let (Ok(Put::Stored(first)), Ok(Put::Stored(second))) = (first.await, second) else { panic!("not stored") };
        assert!(first < second);
    });
}

pub fn connections(parts: &Parts) -> Arc<Connections> {
    let noise = Responder::new(StaticKey::from_private([7; 32]).unwrap());
    Connections::new(parts, AccessControl::new(parts), None, Admission::unlimited().into(), noise, false)
}

async fn put_from(connections: &Connections, from: IpAddr, blob: NewBlob, quota: Quota) -> Result<Put, BlobRefusal> {
    let origin = Origin { address: AddressKey::from(from), key: None, subject: None };
    let wanted = Wanted { origin, sender: blob.from, mailbox: blob.mailbox, charge: charge(blob.body.len()), quota };
    Ok(connections.room.put(&wanted, &blob, Pipeline::default().next_turn()).await?.0)
}

fn blob(mailbox: MailboxKey, id: &str) -> NewBlob {
    let (message, from) = (MessageKey::of("s", "r", id), SenderKey([1; 16]));
    let (header, receipt, body) = (Bytes::new(), Bytes::new(), Bytes::new());
    NewBlob { mailbox, message, rank: 0, from, header, receipt, body, lifetime: None }
}

/// An empty store in memory.
pub fn memory() -> (Arc<dyn Mailboxes>, Arc<dyn Records>) {
    (Arc::new(MemoryMailboxes::new()), Arc::new(MemoryRecords::new(1 << 20)))
}

#[tokio::test]
async fn a_connection_that_begins_during_a_drain_is_closed_before_it_can_store_a_blob() {
    let (blobs, records) = memory();
    let parts = Parts::new(context(records.clone()), &blobs, &records);
    for is_draining in [false, true] {
        parts.context.draining.store(is_draining, Ordering::Relaxed);
        let outbox = Outbox::new(1024);
        let _protocol = MailboxProtocol::new(connections(&parts), Ipv4Addr::LOCALHOST.into(), None, outbox.clone());
        assert_eq!(outbox.is_closed(), is_draining);
    }
}

#[tokio::test]
async fn a_blob_that_no_store_would_take_is_too_large() {
    let (blobs, records) = memory();
    let huge = NewBlob { body: vec![0; MAX_BODY_BYTES + 1].into(), ..blob(MailboxKey::blobs("r"), "huge") };
    let connections = connections(&Parts::new(context(records.clone()), &blobs, &records));
    assert_eq!(
        put_from(&connections, Ipv4Addr::LOCALHOST.into(), huge, Quota::UNLIMITED).await,
        Err(BlobRefusal::Size)
    );
}

/// No round of moves ever ends at this node, so once it has a link it seems to be moving blobs away all the time.
#[tokio::test(start_paused = true)]
async fn blobs_queue_for_the_room_that_moves_make_and_are_refused_before_their_senders_give_up() {
    let (blobs, records) = memory();
    let mut context = context(records.clone());
    let quota = Quota { total_bytes: 6 * charge(0), ..Quota::UNLIMITED };
    context.terms = Arc::new(Terms { quota, is_fair: false, ..**context.terms.load() }).into();
    let parts = Parts::new(context, &blobs, &records);
    tokio::spawn(parts.senders.clone().run());
    let (connections, full, begun) = (connections(&parts), MailboxKey([0; 32]), Instant::now());
    let put = async |blob| put_from(&connections, Ipv4Addr::LOCALHOST.into(), blob, quota).await;
    for number in 0..6 {
        assert!(matches!(put(blob(full, &number.to_string())).await, Ok(Put::Stored(_))));
    }
    assert_eq!(put(blob(full, "alone")).await, Err(BlobRefusal::StoreFull));
    assert!(begun.elapsed() < Duration::from_secs(1), "a lone node has nothing to wait for");

    parts.context.cluster.federation.client.fill(Arc::new(FakeClient::linked()));
    let waiting = join_all((1..=30).map(async |number| {
        sleep(Duration::from_millis(number.into())).await;
        put(blob(MailboxKey([number; 32]), "waiting")).await.map(drop)
    }));
    let moves = sleep(Duration::from_secs(3)).then(|()| parts.store.purge(full, Millis(u64::MAX)));
    let (results, _) = tokio::join!(waiting, moves);
    assert_eq!(results[..9].iter().flatten().count(), 6, "{results:?}");
    assert_eq!(results[9..], [Err(BlobRefusal::StoreFull); 21]);
    assert!((10..15).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_purge_that_cannot_be_kept_is_to_be_repeated_later() {
    let (blobs, records) = memory();
    let connections = connections(&Parts::new(context(records.clone()), &blobs, &records));
    let mut session = Arc::into_inner(session("phone")).unwrap();
    session.channel.extensions.answers = true;
    let answer = connections.failed(&session, "p", BlobRefusal::PurgeNotKept).answer.unwrap();
    assert!(answer.ends_with(br#""status":"Failed","reason":"unavailable","retry_after_ms":1000}}"#));
}

#[tokio::test]
async fn blobs_that_were_read_do_not_count_for_an_address_once_others_fill_the_mailbox() {
    const SHARE: u64 = 20;
    let (blobs, records) = memory();
    let parts = Parts::new(context(records.clone()), &blobs, &records);
    let connections = connections(&parts);
    let by_number = Quota { sender_blobs: Some(SHARE), ..Quota::UNLIMITED };
    let by_size = Quota { sender_bytes: Some(SHARE * charge(0)), ..Quota::UNLIMITED };
    for (mailbox, quota) in [(MailboxKey::blobs("a"), by_number), (MailboxKey::blobs("b"), by_size)] {
        let put = async |sender: u8, number: u64| {
            let blob = NewBlob { from: SenderKey([sender; 16]), ..blob(mailbox, &format!("{sender} {number}")) };
            put_from(&connections, [192, 0, 2, sender].into(), blob, quota).await
        };
        for number in 0..SHARE {
            assert!(matches!(put(1, number).await, Ok(Put::Stored(_))));
            parts.store.purge(mailbox, Millis(u64::MAX)).await.unwrap();
        }
        for number in 0..SHARE {
            assert!(matches!(put(2, number).await, Ok(Put::Stored(_))));
        }
        assert!(matches!(put(1, SHARE).await, Ok(Put::Stored(_))));
    }
}

#[tokio::test]
async fn a_client_may_fill_the_mailbox_of_its_device_alone() {
    let (blobs, records) = memory();
    let mut context = context(records.clone());
    let quota = Quota { blobs: Some(4), sender_blobs: Some(2), ..Quota::UNLIMITED };
    context.terms = Arc::new(Terms { quota, ..**context.terms.load() }).into();
    let parts = Parts::new(context, &blobs, &records);
    let (connections, sender, mut pipeline) = (connections(&parts), session_of(CLIENT, "sender"), Pipeline::default());
    sender.grant(MailboxKind::Devices);
    for version in 0..5_u64 {
        let request = Request {
            session: &sender,
            pipeline: &mut pipeline,
            throttle: &connections.context.throttle,
            id: &version.to_string(),
            bytes: 1,
        };
        connections.device_message(request, device_message(version, Bytes::new()));
    }
    while pipeline.next().await.is_some() {}
    assert_eq!(blobs.usage().await.unwrap().blobs, 4);
}

#[tokio::test]
async fn receipts_follow_the_answer_although_the_recipient_finds_the_blob_before_it() {
    let (blobs, records) = memory();
    let parts = Parts::new(context(records.clone()), &blobs, &records);
    let (connections, sender, mut pipeline) = (connections(&parts), session("sender"), Pipeline::default());
    sender.grant(MailboxKind::Blobs);
    parts.sessions.insert(&sender, |_| {});
    for id in ["first", "second"] {
        let update = EncryptedUpdate {
            recipient_id: CLIENT.into(),
            sender_id: None,
            ciphertext: Bytes::new(),
            ..Default::default()
        };
        connections.update(
            Request {
                session: &sender,
                pipeline: &mut pipeline,
                throttle: &connections.context.throttle,
                id,
                bytes: 1,
            },
            update,
            None,
        );
    }
    let (first, second) = (pipeline.next().await.unwrap(), pipeline.next().await.unwrap());

    connections.answer(&sender, first);
    for id in ["second", "first"] {
        let message = MessageKey::of("client", CLIENT, id).of_contents(b"");
        let ack = Ack { mailbox: MailboxKey::blobs(CLIENT), message, receipts: Receipts::Received, author: None };
        parts.acks.acknowledge(ack).await.unwrap();
    }
    assert_eq!(statuses(&sender).await, ["first Stored", "first Delivered", "first ReceivedByRecipient"]);
    connections.answer(&sender, second);
    assert_eq!(statuses(&sender).await, ["second Stored", "second Delivered", "second ReceivedByRecipient"]);
}

/// Takes the acknowledgments that are queued for a session, each as its message id and its status.
async fn statuses(session: &Session) -> Vec<String> {
    let (outbox, mut statuses) = (&session.channel.outbox, Vec::new());
    while let Poll::Ready(Next::Write(Outgoing::Binary(frame))) = poll!(poll_fn(|task| outbox.poll_next(task))) {
        match Message::decode(&frame).unwrap().payload {
            ClientPayload::Acknowledgment(ack) => statuses.push(format!("{} {:?}", ack.message_id, ack.status)),
            other => panic!("{other:?}"),
        }
    }
    statuses
}

/// A message to [`DEVICE`].
fn device_message(version: u64, encrypted_payload: Bytes) -> DeviceSyncMessage<'static> {
    let (identity_id, target_device_id, sender_device_id) = (CLIENT.into(), DEVICE.into(), "sender".into());
    DeviceSyncMessage { identity_id, target_device_id, sender_device_id, encrypted_payload, version }
}

/// One of a client's blobs: whether it is for the device or for the other mailbox, and its number.
type Sent = (bool, u8);

/// Most turns that the recipient waits for all blobs.
const MAX_TURNS: usize = 100_000;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "slow"]
    fn blobs_of_one_connection_keep_their_order_whatever_is_looked_up_or_retried(
        blobs in vec((any::<bool>(), 0..4_usize), 1..40), decided in 0..40_usize, delays in vec(0..8_usize, 1..30),
    ) {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(exchange(&blobs, decided, delays));
    }
}

/// Sends blobs on one connection to a mailbox and to a device, and checks their order. Both are full of expired blobs.
/// Other tasks have some turns after each blob. Access to the device is granted at the blob `decided`. Each call of the
/// store, and each scan of records, takes as many turns as the next of `delays` says.
async fn exchange(blobs: &[(bool, usize)], decided: usize, delays: Vec<usize>) {
    let calls = Arc::new(AtomicUsize::new(0));
    let delay = move || -> BoxFuture<'static, ()> {
        let turns = delays[calls.fetch_add(1, Ordering::Relaxed) % delays.len()];
        async move {
            for _ in 0..turns {
                yield_now().await;
            }
        }
        .boxed()
    };
    let before_scan = delay.clone();
    let before_scan = move |_: &[u8]| before_scan().map(Ok::<_, StoreError>).boxed();
    let records: Arc<dyn Records> = Arc::new((MemoryRecords::new(1 << 20), before_scan));
    let store: Arc<dyn Mailboxes> = Arc::new((MemoryMailboxes::new(), delay));
    let mut context = context(Arc::new(MemoryRecords::new(1 << 20)));
    let quota = Quota { blobs: Some(blobs.len() as u64), ..Quota::UNLIMITED };
    context.terms = Arc::new(Terms { quota, ..**context.terms.load() }).into();
    let parts = Parts::new(context, &store, &records);
    let connections = connections(&parts);

    let (sender, recipient) = (session_of(CLIENT, "sender"), session_of(CLIENT, DEVICE));
    recipient.grant(MailboxKind::Blobs);
    recipient.grant(MailboxKind::Devices);
    parts.sessions.insert(&recipient, |_| {});
    let mailboxes = [(false, recipient.blobs), (true, recipient.device.unwrap())];
    for (id, (_, mailbox)) in (0..blobs.len()).flat_map(|id| mailboxes.map(|mailbox| (id, mailbox))) {
        let long_ago = Moment { now: Millis(1), horizon: Millis(0) };
        let put = store.put(blob(mailbox, &id.to_string()), Quota::UNLIMITED, long_ago).await;
        assert!(matches!(put, Ok(Put::Stored(_))));
    }

    let received = tokio::spawn(receive(recipient.channel.outbox.clone(), blobs.len()));
    let (mut pipeline, mut sent) = (Pipeline::default(), Vec::<Sent>::new());
    for (number, (to_device, turns)) in blobs.iter().enumerate() {
        if number == decided {
            sender.grant(MailboxKind::Devices);
        }
        let (id, content) = (number.to_string(), Bytes::from(vec![number as u8]));
        let request = Request {
            session: &sender,
            pipeline: &mut pipeline,
            throttle: &connections.context.throttle,
            id: &id,
            bytes: 1,
        };
        if *to_device {
            connections.device_message(request, device_message(0, content));
        } else {
            let (recipient_id, sender_id) = (CLIENT.into(), None);
            connections.update(
                request,
                EncryptedUpdate { recipient_id, sender_id, ciphertext: content, ..Default::default() },
                None,
            );
        }
        sent.push((*to_device, number as u8));
        for _ in 0..*turns {
            if let Poll::Ready(Some(outcome)) = poll!(pipeline.next()) {
                connections.answer(&sender, outcome);
            }
            yield_now().await;
        }
    }
    sender.grant(MailboxKind::Devices);
    while let Some(outcome) = pipeline.next().await {
        connections.answer(&sender, outcome);
    }

    let received = received.await.unwrap();
    for (is_device, mailbox) in mailboxes {
        let numbers = |of: &[Sent]| -> Vec<_> {
            of.iter().filter(|(to_device, _)| *to_device == is_device).map(|(_, number)| *number).collect()
        };
        let all = PageLimit { blobs: usize::MAX, bytes: usize::MAX };
        let page = store.page(mailbox, None, all, parts.context.moment()).await.unwrap();
        let stored: Vec<_> = page.blobs.iter().map(|blob| blob.body[0]).collect();
        assert_eq!(stored, numbers(&sent), "in the store");
        assert_eq!(numbers(&received), numbers(&sent), "at the recipient");
    }
}

/// A session of one of the client's devices. Senders get no receipts from it.
pub fn session(device: &str) -> Arc<Session> {
    session_of("client", device)
}

fn session_of(client: &str, device: &str) -> Arc<Session> {
    let handshake = Handshake { suppress_presence: true, ..Handshake::plain(client, Some(device)) };
    let who = Identity::new(&handshake, None, Ipv4Addr::LOCALHOST.into());
    Arc::new(Session::new(0, who, Channel::plain(Outbox::new(1 << 20)), &Default::default()))
}

/// Takes this many blobs from an outbox, as the socket of the recipient does.
async fn receive(outbox: Outbox, count: usize) -> Vec<Sent> {
    let mut received = Vec::new();
    for _ in 0..MAX_TURNS {
        while let Poll::Ready(Next::Write(Outgoing::Binary(frame))) = poll!(poll_fn(|task| outbox.poll_next(task))) {
            outbox.wrote(0);
            received.push(match Message::decode(&frame).unwrap().payload {
                ClientPayload::EncryptedUpdate(update) => (false, update.ciphertext[0]),
                ClientPayload::DeviceSyncMessage(message) => (true, message.encrypted_payload[0]),
                other => panic!("{other:?}"),
            });
        }
        if received.len() == count {
            break;
        }
        yield_now().await;
    }
    received
}
