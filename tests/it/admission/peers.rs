//! libp2p peers, whose ids the application posts with its tokens.

use std::net::SocketAddr;

use futures::future::join_all;
use futures::{AsyncWriteExt, StreamExt};
use libp2p::identity::Keypair;
use libp2p::{PeerId, StreamProtocol};
use serde_json::json;
use waystation::cluster::proto::SharedRecord;
use waystation::cluster::replicated_records::SharedKind;
use waystation::platform::time::now;
use waystation::security::limiter::DigestKey;

use super::{SECRET, call, signed_with, token};
use crate::p2p::mailbox;
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::dusk::DIRECTORY;
use crate::support::federation::federated_clusters;
use crate::support::gossiper::{MESHSUB, PubsubMessage, SYNC, publishing, subscribing};
use crate::support::mailbox::frame;
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, connected, next_message, relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::{Reply, TestNode, http, id, in_time, on_disk, until_async};

pub fn guarded<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let turn = [("RELAY_TURN_SECRET", "a secret of two servers"), ("RELAY_TURN_PUBLIC_HOST", "turn.example")];
    with(&[&[SECRET, ("RELAY_AUTH_SERVICES", "mailbox,libp2p")], &turn, more].concat())
}

async fn post(address: SocketAddr, peer: impl std::fmt::Display, token: &str) -> Reply {
    call(address, "POST", &format!("/v1/peers/{peer}"), token).await
}

/// Starts a peer that is admitted, and not connected.
pub async fn admitted(node: &TestNode, subject: &str) -> TestPeer {
    let peer = TestPeer::start();
    assert_eq!(post(node.public, peer.id, &token(subject)).await.expect(200)["peer_id"], peer.id.to_string());
    peer
}

async fn pass_of(node: &TestNode, peer: PeerId) -> SharedRecord {
    node.node().cluster.records.fetch_here(SharedKind::PeerPass, &peer.to_string()).await.unwrap().unwrap()
}

/// The next version of a pass, which is about to expire. Tokens go by the wall clock, which a test cannot advance.
fn expiring(pass: SharedRecord) -> SharedRecord {
    SharedRecord { value: (now().0 + 100).to_be_bytes().repeat(4).into(), version: pass.version + 1, ..pass }
}

async fn is_denied(peer: &TestPeer, node: &TestNode) -> bool {
    let (hop, reserve) = (StreamProtocol::new("/libp2p/circuit/relay/0.2.0/hop"), [2, 8, 0]);
    // The status PERMISSION_DENIED.
    peer.request(relay_id(node), hop, &reserve).await.ends_with(&[0x28, 0xca, 1])
}

fn digest(subject: &str) -> String {
    hex::encode(DigestKey::of_subject(subject).0)
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_stranger_gets_nothing_until_its_id_is_posted_at_any_node() {
    let nodes = TestNode::cluster(2, &guarded(&[])).await;
    let (at, address, metrics) = (relay_id(&nodes[1]), relay(&nodes[1]), &nodes[1].node().metrics.p2p);
    let (member, peer) = (admitted(&nodes[0], "member").await, TestPeer::start());
    let (mut to_member, mut to_peer) = (member.incoming(MESHSUB), peer.incoming(MESHSUB));
    member.reserve(&address).await.unwrap();
    let mut heard = in_time("the relay subscribes", to_member.next()).await.unwrap().1;
    let mut from_member = member.open(at, MESHSUB).await;
    from_member.write_all(&subscribing(SYNC)).await.unwrap();
    counter_is(|| metrics.gossip_subscriptions.get(), 1).await;

    peer.dial(&address, at).await.unwrap();
    let (mut gossip, early) =
        (peer.open(at, MESHSUB).await, publishing(&[PubsubMessage::by(&peer.key, 1, SYNC, b"x")]));
    gossip.write_all(&[subscribing(SYNC), early.clone()].concat()).await.unwrap();
    let others = ["/rendezvous/1.0.0", "/dusk/gif/1.0.0", "/libp2p/autonat/1.0.0", "/libp2p/autonat/2/dial-request"];
    let others = others.into_iter().map(StreamProtocol::new).chain([DIRECTORY]);
    let (answers, denied, circuit, credentials) = tokio::join!(
        join_all(others.map(|protocol| peer.request(at, protocol, &[0]))),
        is_denied(&peer, &nodes[1]),
        peer.dial_through(&address, member.id),
        peer.turn_credentials(at, "x"),
    );
    assert!(answers.concat().is_empty() && denied && credentials.is_none());
    assert!(circuit.unwrap_err().contains("PermissionDenied"));
    counter_is(|| count(&metrics.streams_refused, "token_missing"), 9).await;
    assert_eq!((metrics.gossip_peers.get(), metrics.gossip_subscriptions.get()), (1, 1));

    post(nodes[0].public, peer.id, &token("late")).await.expect(200);
    in_time("the relay subscribes", to_peer.next()).await.unwrap();
    while next_message(&mut heard).await != early {}
    peer.dial_through(&address, member.id).await.unwrap();
    assert!(peer.echoed(member.id, 1000).await);
    assert!(peer.turn_credentials(at, "x").await.unwrap().username.ends_with(&digest("late")));
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn expiry_and_a_block_end_connections_reservations_and_registrations() {
    let nodes = TestNode::cluster(2, &guarded(&[])).await;
    let (at, metrics) = (relay_id(&nodes[1]), &nodes[1].node().metrics.p2p);
    let peers = join_all(["stays", "expires", "blocked"].map(|subject| admitted(&nodes[0], subject))).await;
    for peer in &peers {
        peer.reserve(&relay(&nodes[1])).await.unwrap();
        peer.register(at, "room", None).await.unwrap();
    }
    nodes[0].node().cluster.records.announce(expiring(pass_of(&nodes[0], peers[1].id).await)).await;
    counter_is(|| metrics.connections.get(), 2).await;
    printed(nodes[0].node().admin, &["block", "--subject", "blocked"]).await;
    counter_is(|| (metrics.connections.get(), metrics.reservations.get()), (1, 1)).await;
    let found = async || peers[0].discover(at, Some("room"), None, None).await.unwrap().0;
    until_async("the registrations end", async || found().await.iter().all(|id| *id == peers[0].id)).await;
    let is_out = async |peer: &TestPeer| {
        let again = peer.start_again();
        again.dial(&relay(&nodes[1]), at).await.unwrap();
        is_denied(&again, &nodes[1]).await
    };
    assert_eq!(tokio::join!(is_out(&peers[1]), is_out(&peers[2])), (true, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailbox_stream_follows_a_renewal_that_its_node_has_missed_and_ends_with_the_admission() {
    let nodes = TestNode::cluster(2, &with(&[SECRET, ("RELAY_AUTH_SERVICES", "mailbox")])).await;
    let [here, there] = [0, 1].map(|at| nodes[at].node().cluster.records.clone());
    let peer = admitted(&nodes[0], "first").await;
    peer.dial(&relay(&nodes[1]), relay_id(&nodes[1])).await.unwrap();
    let mut client = mailbox::open(&peer, &nodes[1]).await;
    client.backlog().await;
    let pass = pass_of(&nodes[0], peer.id).await;
    let renewed = SharedRecord { version: pass.version + 2, ..pass.clone() };
    here.merge(&renewed).await.unwrap();
    there.announce(there.merge(&expiring(pass)).await.unwrap()).await;
    until_async("the renewal is fetched", async || pass_of(&nodes[1], peer.id).await == renewed).await;
    client.store("m", &id('b'), b"x").await;

    let last = expiring(renewed);
    here.merge(&last).await.unwrap();
    here.announce(last).await;
    let ping = frame("p", &json!({"type": "Ping"}));
    let is_closed = async || {
        // The write fails if the relay has closed the stream by itself.
        let _ = client.socket.write_all(&[&[u8::try_from(ping.len()).unwrap()], &ping[..]].concat()).await;
        client.next().await.payload["reason"] == "token_expired"
    };
    until_async("the stream is closed", is_closed).await;
    peer.reserve(&relay(&nodes[1])).await.expect("libp2p itself is open");
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn a_post_never_shortens_an_admission_and_only_the_key_takes_an_id_from_another_user() {
    let nodes = TestNode::cluster(2, &guarded(&[])).await;
    let (peer, own) = (admitted(&nodes[0], "squatter").await, token("first"));
    let signed = |key: &Keypair, token: &str| {
        let signature = hex::encode(key.sign(format!("waystation-peer:{token}").as_bytes()).unwrap());
        format!("{}?signature={signature}", peer.id)
    };
    peer.reserve(&relay(&nodes[0])).await.unwrap();
    assert_eq!(post(nodes[1].public, peer.id, &own).await.expect(409)["reason"], "peer_taken");
    let other = Keypair::generate_ed25519();
    let with_key = format!("{}&key={}", signed(&other, &own), hex::encode(other.public().encode_protobuf()));
    for wrong in [signed(&other, &own), with_key, signed(&peer.key, "another token"), "no-id".to_owned()] {
        post(nodes[1].public, wrong, &own).await.expect(400);
    }
    post(nodes[1].public, signed(&peer.key, &own), &own).await.expect(200);
    post(nodes[0].public, peer.id, &token("squatter")).await.expect(409);
    let user = async || peer.turn_credentials(relay_id(&nodes[0]), "x").await.unwrap().username;
    until_async("the peer counts for its owner", async || user().await.ends_with(&digest("first"))).await;

    let forever = signed_with(SECRET.1, json!({"exp": u64::MAX}));
    assert_eq!(
        post(nodes[0].public, peer.id, &forever).await.expect(200)["ttl"].as_u64().unwrap().div_ceil(86_400),
        366
    );
    let longest = pass_of(&nodes[1], peer.id).await;
    post(nodes[1].public, peer.id, &own).await.expect(200);
    let pass = pass_of(&nodes[0], peer.id).await;
    assert_eq!((pass.value, pass.expires_ms, pass.tag), (longest.value, longest.expires_ms, digest("first")));
    assert_eq!(nodes[0].node().metrics.p2p.reservations.get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_count_by_the_subject_in_place_of_the_address() {
    let limits = [
        ("RELAY_P2P_ADDRESS_MAX_CONNECTIONS", "1"),
        ("RELAY_P2P_ADDRESS_MAX_RESERVATIONS", "1"),
        ("RELAY_P2P_ADDRESS_MAX_CIRCUITS", "1"),
        ("RELAY_SUBJECT_MAX_CONNECTIONS", "2"),
    ];
    let node = TestNode::start(&guarded(&limits)).await;
    let (address, metrics) = (relay(&node), &node.node().metrics.p2p);
    let peers = join_all(["ann", "bob", "ann", "cat", "ann"].map(|subject| admitted(&node, subject))).await;
    for (peer, fits) in peers.iter().zip([true, true, false, true]) {
        assert_eq!(peer.reserve(&address).await.is_ok(), fits);
    }
    let _open = mailbox::open(&peers[2], &node).await;
    for (source, fits) in [(0, true), (2, false), (3, true)] {
        assert_eq!(peers[source].dial_through(&address, peers[1].id).await.is_ok(), fits);
    }
    let _ = peers[4].dial(&address, relay_id(&node)).await;
    counter_is(|| count(&metrics.connections_refused, "subject_connections"), 1).await;
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn admissions_are_bounded_for_each_subject_and_in_total_but_can_always_be_renewed() {
    let node =
        TestNode::start(&[SECRET, ("RELAY_SUBJECT_MAX_CONNECTIONS", "1"), ("RELAY_P2P_MAX_CONNECTIONS", "1")]).await;
    let (first, own) = (PeerId::random(), token("0"));
    post(node.public, first, &own).await.expect(200);
    let replies = join_all((0..12).map(|_| post(node.public, PeerId::random(), &own))).await;
    assert_eq!(replies.iter().filter(|reply| reply.json()["reason"] == "subject_peers").count(), 3);
    for subject in 1..=90 {
        post(node.public, PeerId::random(), &token(&subject.to_string())).await;
    }
    assert_eq!(post(node.public, PeerId::random(), &token("last")).await.expect(503)["reason"], "peers_full");
    post(node.public, first, &own).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admission_outlasts_a_restart_and_reaches_a_new_node_but_does_not_replace_the_list_of_peers() {
    let folder = tempfile::tempdir().unwrap();
    let settings = guarded(&on_disk(folder.path()));
    let node = TestNode::named("a", "restarted-peers", "", &settings).await;
    let (listed, unlisted) = (admitted(&node, "first").await, admitted(&node, "first").await);
    node.stop().await;
    let node = TestNode::named("a", "restarted-peers", "", &settings).await;
    unlisted.reserve(&relay(&node)).await.unwrap();
    let nodes = node.joined_by(1, &guarded(&[("RELAY_P2P_RESERVATION_PEERS", &listed.id.to_string())])).await;
    listed.reserve(&relay(&nodes[1])).await.unwrap();
    assert!(unlisted.reserve(&relay(&nodes[1])).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_that_are_admitted_in_different_regions_reach_each_other() {
    let regions = federated_clusters(&[1, 1], &guarded(&[])).await;
    let (here, there) = (&regions[0][0], &regions[1][0]);
    let (source, target) = (admitted(here, "ann").await, admitted(there, "bob").await);
    target.reserve(&relay(there)).await.unwrap();
    source.dial_through(&relay(here), target.id).await.unwrap();
    assert!(source.echoed(target.id, 1000).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_gets_only_the_services_that_its_token_lists() {
    let node = TestNode::start(&guarded(&[])).await;
    let (relayed, writing) = (connected(&node).await, connected(&node).await);
    for (peer, services) in [(&relayed, "p2p"), (&writing, "mailbox turn")] {
        post(node.public, peer.id, &signed_with(SECRET.1, json!({"waystation_services": services}))).await.expect(200);
    }
    relayed.reserve(&relay(&node)).await.unwrap();
    mailbox::open(&writing, &node).await;
    let (denied, credentials, closed) = tokio::join!(
        is_denied(&writing, &node),
        join_all([&relayed, &writing].map(|peer| peer.turn_credentials(relay_id(&node), "x"))),
        async { next_message(&mut first_frame(&relayed, &node).await).await },
    );
    assert!(denied && credentials.iter().all(Option::is_none));
    assert!(String::from_utf8_lossy(&closed).contains("token_service"));
}

/// Opens a mailbox stream, and sends a message that is no token.
async fn first_frame(peer: &TestPeer, node: &TestNode) -> libp2p::Stream {
    let mut stream = peer.open(relay_id(node), StreamProtocol::new("/waystation/mailbox/1.0.0")).await;
    stream.write_all(&[1, 0]).await.unwrap();
    stream
}

#[tokio::test]
async fn pages_of_any_origin_may_post_and_learn_that_an_open_relay_needs_no_token() {
    for (settings, refusal) in [(P2P, 403), (&[SECRET], 401)] {
        let node = TestNode::start(settings).await;
        for (method, status) in [("OPTIONS", 204), ("POST", refusal)] {
            let request = http(node.public, method, "/v1/peers/x").header("origin", "https://app.example");
            let reply = request.header("access-control-request-method", "POST").send().await;
            assert_eq!(reply.status, status);
            assert_eq!(reply.header("access-control-allow-origin"), "https://app.example");
        }
    }
}
