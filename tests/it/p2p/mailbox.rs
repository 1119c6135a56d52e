//! Mailboxes on the streams of rust-libp2p.

use std::time::Duration;

use futures::future::join_all;
use futures::{AsyncReadExt, AsyncWriteExt};
use libp2p::identity::Keypair;
use libp2p::{Stream, StreamProtocol};
use serde_json::{Value, json};

use crate::admission::{SECRET, token};
use crate::support::application::{Application, Carrier, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, proven_id};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, connected, next_message, relay, relay_by, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::regions::Regions;
use crate::support::{TestNode, http, id, in_time, until};

const MAILBOX: StreamProtocol = StreamProtocol::new("/waystation/mailbox/1.0.0");
const PHOTO_BYTES: usize = 1_000_000;

type Client = Application<Stream>;

impl Carrier for Stream {
    async fn put(&mut self, frame: Vec<u8>) {
        in_time("a frame is sent", self.write_all(&[length(frame.len()), frame].concat())).await.unwrap();
    }

    async fn get(&mut self) -> Vec<u8> {
        let mut message = next_message(self).await;
        message.split_off(message.len() - prost::decode_length_delimiter(&message[..]).unwrap())
    }
}

fn length(bytes: usize) -> Vec<u8> {
    let mut prefix = Vec::new();
    prost::encode_length_delimiter(bytes, &mut prefix).unwrap();
    prefix
}

/// Computes a mailbox from a peer id, as the manual says.
fn mailbox_of(peer: &TestPeer) -> String {
    hex::encode(&peer.id.to_bytes()[6..])
}

async fn attempt(peer: &TestPeer, node: &TestNode, token: Option<&str>, handshake: Value) -> Client {
    let mut stream = peer.open(relay_id(node), MAILBOX).await;
    if let Some(token) = token {
        stream.put(format!("Bearer {token}").into()).await;
    }
    Application::attempt_on(stream, handshake).await
}

/// Opens the mailbox of a connected peer.
pub async fn open(peer: &TestPeer, node: &TestNode) -> Client {
    let mut client = attempt(peer, node, None, json!({"type": "Handshake", "client_id": mailbox_of(peer)})).await;
    client.expect("HandshakeAck").await;
    client
}

async fn idle(peer: &TestPeer, node: &TestNode) -> Client {
    let mut client = open(peer, node).await;
    client.expect("CaughtUp").await;
    client
}

async fn expect_close(mut client: Client, code: u16, reason: &str) {
    assert_eq!(client.next().await.payload, json!({"type": "Close", "code": code, "reason": reason}));
    assert_eq!(in_time("the end", client.socket.read(&mut [0])).await.unwrap(), 0);
}

/// Alice writes at `here` while Bob is offline. He reads at `there`, and answers a client with a WebSocket.
async fn writes_to_an_offline_peer(here: &TestNode, there: &TestNode, transport: &str) {
    let (alice, bob, photo) = (TestPeer::start(), TestPeer::start(), vec![7; PHOTO_BYTES]);
    alice.dial(&relay_by(here, |part| part.tag() == transport), relay_id(here)).await.unwrap();
    let mut sender = idle(&alice, here).await;
    sender.store("photo", &mailbox_of(&bob), &photo).await;
    let carol = hex::encode(rand::random::<[u8; 32]>());
    let mut by_socket = Application::idle(here.public, handshake(&carol)).await;
    by_socket.store("text", &mailbox_of(&bob), b"hello").await;

    bob.dial(&relay_by(there, |part| part.tag() == transport), relay_id(there)).await.unwrap();
    let mut reader = open(&bob, there).await;
    let blob = reader.expect_blob(&photo).await.id;
    assert_eq!(reader.backlog().await, (vec![b"hello".to_vec()], "complete".into()));
    assert_eq!(sender.next().await.payload["status"], "Delivered");
    assert_eq!(by_socket.next().await.payload["status"], "Delivered");
    reader
        .send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "ReceivedByRecipient"}), b"")
        .await;
    assert_eq!(sender.next().await.payload["status"], "ReceivedByRecipient");
    reader.store("answer", &carol, b"thanks").await;
    by_socket.expect_blob(b"thanks").await;
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn blobs_cross_nodes_and_leave_by_either_edge() {
    let nodes = TestNode::cluster(2, P2P).await;
    for transport in ["tcp", "quic-v1", "ws"] {
        writes_to_an_offline_peer(&nodes[0], &nodes[1], transport).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_cross_regions() {
    let regions = Regions::start(&[1, 1], P2P).await;
    writes_to_an_offline_peer(&regions[0][0], &regions[1][0], "tcp").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_key_of_the_peer_counts_as_proven() {
    let node = TestNode::start(&with(&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")])).await;
    let owner = connected(&node).await;
    idle(&owner, &node).await.store("m", &proven_id(1), b"hello").await;
    for key in [Keypair::generate_ed25519(), Keypair::generate_secp256k1()] {
        let other = TestPeer::with_key(key);
        other.dial(&relay(&node), relay_id(&node)).await.unwrap();
        for (handshake, blobs, end) in [(handshake(&mailbox_of(&owner)), 0, "not_owner"), (proof(1), 1, "complete")] {
            let mut client = attempt(&other, &node, None, handshake).await;
            client.expect("HandshakeAck").await;
            assert_eq!(client.backlog().await, (vec![b"hello".to_vec(); blobs], end.into()));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_requires_tokens_serves_no_peer_without_one() {
    for services in ["vault,mailbox", "p2p"] {
        let node = TestNode::start(&with(&[SECRET, ("RELAY_AUTH_SERVICES", services)])).await;
        let peer = connected(&node).await;
        let with_token = async |token| attempt(&peer, &node, token, handshake(&mailbox_of(&peer))).await;
        expect_close(with_token(None).await, 4401, "token_missing").await;
        expect_close(with_token(Some("wrong")).await, 4401, "token_malformed").await;
        let own = token("alice");
        let mut client = with_token(Some(&own)).await;
        client.backlog().await;
        client.socket.put(format!("Bearer {own}").into()).await;
        client.store("m", &id('b'), b"renewed").await;
        client.socket.put(format!("Bearer {}", token("bob")).into()).await;
        expect_close(client, 4401, "token_subject").await;

        let posted = http(node.public, "POST", &format!("/v1/peers/{}?access_token={own}", peer.id)).send().await;
        assert_eq!(posted.status, 200);
        idle(&peer, &node).await.store("n", &id('b'), b"admitted").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_mailboxes_does_not_offer_the_protocol() {
    let node = TestNode::start(&with(&[("RELAY_SERVICES", "p2p")])).await;
    assert!(!connected(&node).await.supports(relay_id(&node), MAILBOX).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_counts_as_a_connection_of_its_address() {
    for (setting, reason) in
        [("RELAY_ADDRESS_MAX_CONNECTIONS", "address_connections"), ("RELAY_ADDRESS_RATE_LIMIT", "rate_limit")]
    {
        let node = TestNode::start(&with(&[(setting, "1")])).await;
        let peer = connected(&node).await;
        let mut first = idle(&peer, &node).await;
        expect_close(attempt(&peer, &node, None, proof(1)).await, 1013, reason).await;
        first.ping().await;
        assert_eq!(node.node().metrics.mailbox.sessions_opened.get(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_their_messages_are_limited() {
    let node = TestNode::start(P2P).await;
    let (peer, metrics) = (connected(&node).await, &node.node().metrics);
    assert_eq!(connected(&node).await.request(relay_id(&node), MAILBOX, &length((32 << 10) + 1)).await, b"");
    counter_is(|| count(&metrics.p2p.streams_refused, "malformed"), 1).await;
    let mut clients = Vec::new();
    for _ in 0..16 {
        clients.push(idle(&peer, &node).await);
    }
    assert_eq!(peer.request(relay_id(&node), MAILBOX, b"").await, b"");
    counter_is(|| count(&metrics.p2p.streams_refused, "busy"), 1).await;
    clients[0].is_refused(&update(&id('b')), &vec![0; 2 * PHOTO_BYTES], "too_large").await;
    for (prefix, code, reason) in [(length(9 << 20), 1009, "message too big"), (vec![0x81, 0], 1002, "bad length")] {
        let mut client = clients.pop().unwrap();
        client.socket.write_all(&prefix).await.unwrap();
        expect_close(client, code, reason).await;
    }
    clients[0].socket.close().await.unwrap();
    counter_is(|| metrics.mailbox.sessions.get(), 13).await;
    drop(peer);
    counter_is(|| metrics.mailbox.sessions.get(), 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_stream_lasts_until_the_idle_timeout_of_mailboxes() {
    let (node, clock) = TestNode::with_stopped_clock(P2P).await;
    let peer = connected(&node).await;
    let mut client = clock.run_until(idle(&peer, &node)).await;
    clock.pass(Duration::from_secs(200)).await;
    client.ping().await;
    clock.pass(Duration::from_secs(300)).await;
    clock.run_until(expect_close(client, 1000, "Idle timeout")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_peers_stay_within_the_memory_budget() {
    let node = TestNode::start(&with(&[("RELAY_TRANSIT_BYTES", "4MiB"), ("RELAY_WRITE_TIMEOUT_SECS", "300")])).await;
    let (metrics, photo) = (&node.node().metrics, vec![7; PHOTO_BYTES]);
    let (alice, bob) = (connected(&node).await, connected(&node).await);
    let mut sender = idle(&alice, &node).await;
    sender.store("photo", &id('b'), &photo).await;
    let reader = async || attempt(&bob, &node, None, handshake(&id('b'))).await;
    let stalled = join_all((0..8).map(|_| reader())).await;
    until("deliveries wait", || metrics.transit.waiting.get() > 0).await;
    assert!(metrics.transit.bytes.get() <= 4 << 20);
    until("a reader gives way", || count(&metrics.edge.closed, "stalled") > 0).await;
    drop(stalled);
    counter_is(|| metrics.mailbox.sessions.get(), 1).await;

    let (mut uploads, waits) = (join_all((0..8).map(|_| idle(&bob, &node))).await, metrics.transit.waits.get());
    for upload in &mut uploads {
        upload.socket.write_all(&length(PHOTO_BYTES)).await.unwrap();
    }
    until("uploads wait", || metrics.transit.waits.get() >= waits + 6).await;
    assert!(metrics.transit.bytes.get() <= 4 << 20);
    sender.store("text", &id('c'), b"small").await;
    drop(uploads);
    let mut reader = reader().await;
    reader.expect("HandshakeAck").await;
    reader.expect_blob(&photo).await;
    counter_is(|| metrics.transit.bytes.get(), 0).await;
}
