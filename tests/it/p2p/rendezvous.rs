//! Rendezvous: peers register at one node, and others discover them at any node.

use futures::AsyncWriteExt;
use libp2p::core::PeerRecord;
use libp2p::{PeerId, StreamProtocol};

use crate::support::cluster::{heal, split};
use crate::support::identify::IDENTIFY;
use crate::support::p2p::{P2P, next_message, relay, relay_id, reserved, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, on_disk, until, until_async};

const RENDEZVOUS: StreamProtocol = StreamProtocol::new("/rendezvous/1.0.0");

/// Repeats a discovery until it finds exactly these peers.
async fn found(peer: &TestPeer, at: PeerId, namespace: &'static str, expected: &[PeerId]) {
    let mut expected = expected.to_vec();
    expected.sort();
    until_async("the others are found", async || {
        let (mut found, _) = peer.discover(at, Some(namespace), None, None).await.unwrap();
        found.sort();
        found == expected
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_registers_at_one_node_is_found_at_another() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (first, second) = (reserved(&nodes[0]).await, reserved(&nodes[1]).await);
    let (here, there) = (relay_id(&nodes[0]), relay_id(&nodes[1]));
    assert_eq!(first.register(here, "x", None).await, Ok(7200));
    assert_eq!(second.register(there, "x", Some(259_200)).await, Ok(259_200));
    for (peer, at) in [(&first, here), (&second, there)] {
        found(peer, at, "x", &[first.id, second.id]).await;
    }
    assert_eq!(second.discover(there, Some("y"), None, None).await.unwrap().0, []);
    first.unregister(here, "x");
    found(&second, there, "x", &[second.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unregistering_at_a_node_that_lacks_the_registration_removes_it_everywhere() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (here, there) = (relay_id(&nodes[0]), relay_id(&nodes[1]));
    let (leaves, stays, asks) = (reserved(&nodes[0]).await, reserved(&nodes[0]).await, reserved(&nodes[1]).await);
    split(&nodes).await;
    leaves.register(here, "x", None).await.unwrap();
    stays.register(here, "x", None).await.unwrap();
    leaves.dial(&relay(&nodes[1]), there).await.unwrap();
    leaves.unregister(there, "x");
    until("the tombstone is there", || nodes[1].node().metrics.p2p.registrations.get() == 1).await;
    heal(&nodes).await;
    found(&asks, there, "x", &[stays.id]).await;
    found(&stays, here, "x", &[stays.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cookie_is_valid_at_every_node() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (here, there) = (relay_id(&nodes[0]), relay_id(&nodes[1]));
    let (first, second, asks) = (reserved(&nodes[0]).await, reserved(&nodes[0]).await, reserved(&nodes[1]).await);
    first.register(here, "x", None).await.unwrap();
    second.register(here, "x", None).await.unwrap();
    found(&asks, there, "x", &[first.id, second.id]).await;
    let (page, cookie) = asks.discover(there, Some("x"), None, Some(1)).await.unwrap();
    assert_eq!(page, [second.id], "the newest first");
    // The second page may repeat recent registrations, and misses none.
    let (rest, _) = first.discover(here, Some("x"), cookie.clone(), None).await.unwrap();
    assert!(rest.contains(&first.id), "{rest:?}");
    let error = first.discover(here, Some("y"), cookie, None).await.unwrap_err();
    assert!(error.contains("InvalidCookie"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn registrations_survive_the_death_of_their_node_and_reach_a_later_one() {
    let mut nodes = TestNode::cluster(2, P2P).await;
    let (peer, asks) = (reserved(&nodes[0]).await, reserved(&nodes[1]).await);
    peer.register(relay_id(&nodes[0]), "x", None).await.unwrap();
    found(&asks, relay_id(&nodes[1]), "x", &[peer.id]).await;
    nodes.remove(0).kill();
    let late = nodes[0].twin(&[]).await;
    let asks = reserved(&late).await;
    found(&asks, relay_id(&late), "x", &[peer.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn registrations_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let durable = with(&on_disk(dir.path()));
    let node = TestNode::start(&durable).await;
    let (peer, id) = (reserved(&node).await, relay_id(&node));
    peer.register(id, "x", None).await.unwrap();
    node.stop().await;
    let node = TestNode::start(&durable).await;
    assert_eq!(relay_id(&node), id, "the relay is the same peer");
    let asks = reserved(&node).await;
    found(&asks, id, "x", &[peer.id]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_registration_is_refused_with_its_status() {
    let node = TestNode::start(&with(&[("RELAY_P2P_PEER_MAX_REGISTRATIONS", "1")])).await;
    let (peer, at) = (reserved(&node).await, relay_id(&node));
    for ttl in [7199, 259_201] {
        let error = peer.register(at, "x", Some(ttl)).await.unwrap_err();
        assert!(error.contains("InvalidTtl"), "{error}");
    }
    peer.register(at, "x", None).await.unwrap();
    peer.register(at, "x", None).await.unwrap();
    let error = peer.register(at, "y", None).await.unwrap_err();
    assert!(error.contains("Unavailable"), "{error}");
    let error = peer.discover(at, None, None, None).await.unwrap_err();
    assert!(error.contains("NotAuthorized"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registrations_of_a_namespace_are_bounded_and_can_always_be_renewed() {
    let node = TestNode::start(&with(&[("RELAY_P2P_NAMESPACE_MAX_REGISTRATIONS", "1")])).await;
    let (first, second, at) = (reserved(&node).await, reserved(&node).await, relay_id(&node));
    first.register(at, "x", None).await.unwrap();
    let error = second.register(at, "x", None).await.unwrap_err();
    assert!(error.contains("Unavailable"), "{error}");
    first.register(at, "x", None).await.unwrap();
    second.register(at, "y", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_for_registrations_is_bounded() {
    // One address may use an eighth of it.
    let node = TestNode::start(&with(&[("RELAY_P2P_REGISTRATIONS_BYTES", "32768")])).await;
    let (peer, at) = (reserved(&node).await, relay_id(&node));
    let mut taken = 0;
    for namespace in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        taken += usize::from(peer.register(at, namespace, None).await.is_ok());
    }
    assert!((2..8).contains(&taken), "{taken}");
    peer.register(at, "a", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_namespaces_are_listed_only_if_that_is_enabled() {
    let node = TestNode::start(&with(&[("RELAY_P2P_LIST_ALL_NAMESPACES", "true")])).await;
    let (peer, at) = (reserved(&node).await, relay_id(&node));
    peer.register(at, "x", None).await.unwrap();
    assert_eq!(peer.discover(at, None, None, None).await.unwrap().0, [peer.id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_is_answered_or_its_stream_reset() {
    let node = TestNode::start(P2P).await;
    let (peer, at) = (reserved(&node).await, relay_id(&node));
    for (request, answer) in [
        // A registration without a namespace: status 100.
        (&[0x02, 0x08, 0x00][..], &[0x08, 0x01, 0x1a][..]),
        // One with a record that is none: status 101.
        (&[0x0a, 0x08, 0x00, 0x12, 0x06, 0x0a, 0x01, 0x78, 0x12, 0x01, 0x09], &[0x08, 0x01, 0x1a]),
        (&[0x02, 0x08, 0x01], &[]),
        (&[0xff, 0xff, 0xff, 0xff], &[]),
    ] {
        let response = peer.request(at, RENDEZVOUS, request).await;
        assert!(response.get(1..).unwrap_or_default().starts_with(answer), "{request:x?} {response:x?}");
        assert_eq!(response.is_empty(), answer.is_empty(), "{request:x?} {response:x?}");
    }
}

/// go-libp2p and js-libp2p sign records in the form of the specification, and rust-libp2p in its own. Neither reads the
/// other, so each peer gets the form that it can read, even if it asks as soon as it is connected.
#[tokio::test(flavor = "multi_thread")]
async fn discovered_records_have_the_format_in_which_the_requester_signs() {
    let node = TestNode::start(P2P).await;
    let (at, address, signs_as_rust) = (relay_id(&node), relay(&node), b"/libp2p/routing-state-record");
    let [first, second] = [reserved(&node).await, reserved(&node).await];
    for peer in [&first, &second] {
        peer.register(at, "x", None).await.unwrap();
    }
    let (_target, record) = registered_as_of_go(&node).await;
    let discover = framed(&[&[0x08, 0x03][..], &field(5, &field(1, b"x"))].concat());
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    for _ in 0..10 {
        let (of_go, of_rust) = (TestPeer::start_as_of_go(), TestPeer::start());
        of_go.dial(&address, at).await.unwrap();
        let response = of_go.request(at, RENDEZVOUS, &discover).await;
        assert!(has(&response, &record) && !has(&response, signs_as_rust), "{response:x?}");
        of_rust.dial(&address, at).await.unwrap();
        found(&of_rust, at, "x", &[first.id, second.id]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registration_keeps_a_connection_open() {
    let (node, clock) = TestNode::with_stopped_clock(&with(&[("RELAY_P2P_IDLE_TIMEOUT_SECS", "5")])).await;
    let ((registered, _), idle, at) = (registered_as_of_go(&node).await, TestPeer::start_as_of_go(), relay_id(&node));
    idle.dial(&relay(&node), at).await.unwrap();
    // The streams keep the peers from disconnecting by themselves.
    let one_is_closed =
        async || registered.try_open(at, IDENTIFY).await.is_none() || idle.try_open(at, IDENTIFY).await.is_none();
    clock.run_until(until_async("one is disconnected", one_is_closed)).await;
    assert!(registered.try_open(at, IDENTIFY).await.is_some());
}

/// Starts a peer that signs records like go-libp2p, and registers it in the namespace `x`. Returns its record, too.
async fn registered_as_of_go(node: &TestNode) -> (TestPeer, Vec<u8>) {
    let (peer, address, at) = (TestPeer::start_as_of_go(), relay(node), relay_id(node));
    peer.dial(&address, at).await.unwrap();
    let record = PeerRecord::new_interop(&peer.key, vec![address]).unwrap();
    let record = record.into_signed_envelope().into_protobuf_encoding();
    let register = [&[0x08, 0x00][..], &field(2, &[field(1, b"x"), field(2, &record)].concat())].concat();
    let registered = peer.request(at, RENDEZVOUS, &framed(&register)).await;
    assert!(registered.get(1..).unwrap_or_default().starts_with(&[0x08, 0x01, 0x1a]), "{registered:x?}");
    (peer, record)
}

/// A field of bytes in protobuf.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[number << 3 | 2][..], &framed(bytes)].concat()
}

/// These bytes with their length before them.
fn framed(bytes: &[u8]) -> Vec<u8> {
    let mut framed = Vec::new();
    prost::encode_length_delimiter(bytes.len(), &mut framed).unwrap();
    framed.extend(bytes);
    framed
}

/// go-libp2p-rendezvous polls like this.
#[tokio::test(flavor = "multi_thread")]
async fn one_stream_carries_any_number_of_requests() {
    const DISCOVER: &[u8] = b"\x07\x08\x03\x2a\x03\x0a\x01x";
    const UNREGISTER: &[u8] = b"\x07\x08\x02\x22\x03\x0a\x01x";
    let node = TestNode::start(P2P).await;
    let (asks, later, at) = (reserved(&node).await, reserved(&node).await, relay_id(&node));
    let mut stream = asks.open(at, RENDEZVOUS).await;
    let mut finds_it = async |requests: &[&[u8]]| {
        stream.write_all(&requests.concat()).await.unwrap();
        stream.flush().await.unwrap();
        let id = later.id.to_bytes();
        next_message(&mut stream).await.windows(id.len()).any(|bytes| bytes == id)
    };
    assert!(!finds_it(&[DISCOVER]).await);
    later.register(at, "x", None).await.unwrap();
    assert!(finds_it(&[DISCOVER]).await);
    assert!(finds_it(&[UNREGISTER, DISCOVER]).await, "a request without a response does not end the stream");
}
