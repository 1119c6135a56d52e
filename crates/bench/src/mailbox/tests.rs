//! Tests of the mailbox benchmark against a mock relay, which answers but stores nothing.

use std::collections::BTreeMap;

use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_tungstenite::accept_async;
use tokio_tungstenite::tungstenite::Message;

use super::*;
use waystation_client::connection::uuid;
use waystation_crypto::noise::{Responder, StaticKey};
use waystation_domain::clock::Millis;
use waystation_wire::vauchi::frame::{NOISE_MAGIC, starts_noise};
use waystation_wire::vauchi::incoming::Incoming;
use waystation_wire::vauchi::outgoing::{Outgoing, RelayPayload};
use waystation_wire::vauchi::payload::{ClientPayload, Status};

/// The mock relay's answer to a blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answers {
    Stored,
    Failed,
    Nothing,
}

/// The mock relay's Noise key.
fn key() -> StaticKey {
    StaticKey::from_private([7; 32]).unwrap()
}

/// Send queues of the connected clients, by client id.
type Boxes = Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<Message>>>>;

/// Starts a mock relay at a free port; it runs until the returned set is dropped.
async fn relay(answers: Answers) -> (MailboxUrl, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap();
    let mut running = JoinSet::new();
    running.spawn(async move {
        let (boxes, mut connections) = (Boxes::default(), JoinSet::new());
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(serve(stream, answers, boxes.clone()));
        }
    });
    (url, running)
}

async fn serve(stream: TcpStream, answers: Answers, boxes: Boxes) {
    let mut socket = accept_async(stream).await.unwrap();
    let Some(Ok(Message::Binary(first))) = socket.next().await else { return };
    let (mut first, mut noise) = (Some(first), None);
    if let Some(start) = first.take_if(|first| starts_noise(first)) {
        let Ok((answer, transport)) = Responder::new(key()).respond(&start[NOISE_MAGIC.len()..]) else { return };
        socket.send(Message::Binary([&NOISE_MAGIC[..], &answer].concat().into())).await.unwrap();
        noise = Some(transport);
    }
    let noise = Mutex::new(noise);
    let (mut sink, stream) = socket.split();
    let mut stream = futures::stream::iter(first.map(|first| Ok(Message::Binary(first)))).chain(stream);
    let (outbox, mut waiting) = mpsc::unbounded_channel();
    let send = |to: &mpsc::UnboundedSender<Message>, id: &str, payload: RelayPayload<'_>| {
        let frame = Outgoing { message_id: id, now: Millis(1_771_000_000_000), payload }.encode();
        let _ = to.send(Message::Binary(frame));
    };
    let reading = async {
        while let Some(Ok(Message::Binary(frame))) = stream.next().await {
            let frame = match &mut *noise.lock() {
                Some(noise) => noise.open(&frame).unwrap().into(),
                None => frame,
            };
            let message = Incoming::decode(&frame).unwrap();
            match message.payload {
                ClientPayload::Handshake(handshake) => {
                    assert_eq!(handshake.check(Millis(0)), Ok(None));
                    boxes.lock().insert(handshake.client_id.into_owned(), outbox.clone());
                    send(
                        &outbox,
                        &uuid(),
                        RelayPayload::HandshakeAck {
                            server_version: "1.1.0",
                            noise: false,
                            terms: None,
                            offers: Default::default(),
                        },
                    );
                }
                ClientPayload::EncryptedUpdate(update) => {
                    let (recipient_id, sender_id) = (&*update.recipient_id, update.sender_id.unwrap());
                    if let Some(recipient) = boxes.lock().get(recipient_id) {
                        let (sender_id, ciphertext) = (&*sender_id, &update.ciphertext[..]);
                        let delivery = RelayPayload::EncryptedUpdate { recipient_id, sender_id, ciphertext };
                        send(recipient, &uuid(), delivery);
                    }
                    let (message_id, status) = match answers {
                        Answers::Stored => (&*message.message_id, Status::Stored),
                        Answers::Failed => (&*message.message_id, Status::Failed),
                        Answers::Nothing => continue,
                    };
                    send(&outbox, &uuid(), RelayPayload::Acknowledgment { message_id, status });
                    // A relay also reports `Delivered` once the recipient has the blob.
                    let (message_id, status) = (&*message.message_id, Status::Delivered);
                    send(&outbox, &uuid(), RelayPayload::Acknowledgment { message_id, status });
                }
                ClientPayload::Acknowledgment(ack) => assert_eq!(ack.status, Status::ReceivedByRecipient),
                other => panic!("{other:?}"),
            }
        }
    };
    let writing = async {
        while let Some(Message::Binary(frame)) = waiting.recv().await {
            let frame = match &mut *noise.lock() {
                Some(noise) => noise.seal(&frame).unwrap().into(),
                None => frame,
            };
            let _ = sink.send(Message::Binary(frame)).await;
        }
    };
    tokio::select! {
        () = reading => {}
        () = writing => {}
    }
}

fn load(url: &MailboxUrl) -> MailboxLoad {
    MailboxLoad {
        url: url.clone(),
        recipient_url: url.clone(),
        clients: 3,
        in_flight: 4,
        payload_bytes: 32,
        mailboxes: 5,
        deliver: false,
        duration: Duration::from_millis(500),
        timeout: Duration::from_secs(60),
        processes: vec![std::process::id()],
    }
}

/// Runs it, and again for longer if a busy machine has got too little done: `is_enough` decides.
async fn measured(mut load: MailboxLoad, is_enough: impl Fn(&MailboxReport) -> bool) -> MailboxReport {
    loop {
        let report = load.run().await.unwrap();
        if is_enough(&report) || load.duration > Duration::from_secs(30) {
            return report;
        }
        load.duration *= 4;
    }
}

#[tokio::test]
async fn blobs_are_stored_and_counted() {
    let (url, _relay) = relay(Answers::Stored).await;
    let report = measured(load(&url), |report| report.stored > 0).await;
    assert!(report.stored > 0 && report.latency.p50_us > 0.0, "{report}");
    assert_eq!(
        (report.failed, report.delivered, report.errors.len(), report.processes.len()),
        (0, 0, 0, 1),
        "{report}"
    );
}

#[tokio::test]
async fn recipients_get_the_blobs_stored_for_them() {
    let (url, _relay) = relay(Answers::Stored).await;
    let report =
        measured(MailboxLoad { deliver: true, ..load(&url) }, |report| report.stored.min(report.delivered) > 0).await;
    assert!(report.stored > 0 && report.delivered > 0 && report.errors.is_empty(), "{report}");
}

#[tokio::test]
async fn with_the_relays_key_all_frames_use_noise() {
    let (url, _relay) = relay(Answers::Stored).await;
    let url = MailboxUrl { key: Some(*key().public()), ..url };
    let report =
        measured(MailboxLoad { deliver: true, ..load(&url) }, |report| report.stored.min(report.delivered) > 0).await;
    assert!(report.stored > 0 && report.delivered > 0 && report.errors.is_empty(), "{report}");

    let wrong = MailboxUrl { key: Some([9; 32]), ..url };
    assert!(load(&wrong).run().await.is_err(), "a relay with another key was taken for this one");
}

#[tokio::test]
async fn refusals_are_counted() {
    let (url, _relay) = relay(Answers::Failed).await;
    let report = measured(load(&url), |report| report.failed > 0).await;
    assert!(report.stored == 0 && report.failed > 0 && report.errors.is_empty(), "{report}");
}

#[tokio::test]
async fn blobs_without_an_answer_are_counted_as_timed_out() {
    let (url, _relay) = relay(Answers::Nothing).await;
    let timeout = Duration::from_millis(10);
    let report = measured(MailboxLoad { timeout, ..load(&url) }, |report| !report.errors.is_empty()).await;
    assert_eq!((report.stored, report.failed), (0, 0), "{report}");
    assert!(report.errors.contains_key("TIMED_OUT"), "{report}");
}

#[tokio::test]
async fn an_unreachable_relay_is_named_in_the_error() {
    // A port that is bound but does not listen refuses connections, and no other test can take it.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("ws://{}", closed.local_addr().unwrap()).parse().unwrap();
    let error = load(&url).run().await.unwrap_err().to_string();
    assert!(error.starts_with("client 0:") && error.contains("is the relay running?"), "{error}");
}
