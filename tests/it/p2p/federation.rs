//! Circuits between stock libp2p peers of two clusters.

use std::time::Instant;

use libp2p::PeerId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};
use waystation::cluster::negative_cache;
use waystation::cluster::proto::{CircuitOpen, CircuitPart, circuit_part::Part};
use waystation::config::PeerUrl;
use waystation::federation::proto::CircuitCall;

use crate::support::fake_cluster::{FakeClient, hello_of};
use crate::support::federation::{federated_clusters, is_federated};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, fill, relay, relay_id, stalled, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, in_time, until, until_async};

/// Two regions, the first of two nodes.
async fn two() -> (TestNode, TestNode, TestNode) {
    let mut regions = federated_clusters(&[2, 1], P2P).await;
    let (local, mut remote) = (regions.pop().unwrap().remove(0), regions.pop().unwrap());
    (local, remote.remove(0), remote.remove(0))
}

fn opened(node: &TestNode) -> u64 {
    count(&node.node().metrics.p2p.circuits_opened, "region")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_peer_is_reached_from_another_region_at_whichever_node_it_has_its_reservation() {
    let (local, called, other) = two().await;
    for (target_at, size) in [(&called, 50 << 20), (&other, 20 << 20)] {
        let (target, source) = (TestPeer::start(), TestPeer::start());
        target.reserve(&relay(target_at)).await.unwrap();
        source.dial_through(&relay(&local), target.id).await.unwrap();
        assert!(source.echoed(target.id, size).await);
    }
    counter_is(|| opened(&local), 2).await;
    assert_eq!(opened(&called), 0, "it crosses once");
    counter_is(|| other.node().metrics.p2p.circuit_bytes.get() > 40 << 20, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_of_an_unknown_peer_in_other_regions_are_cached() {
    let (local, called, _) = two().await;
    let (source, nobody, begun) = (TestPeer::start(), PeerId::random(), Instant::now());
    for _ in 0..3 {
        let error = source.dial_through(&relay(&local), nobody).await.unwrap_err();
        assert!(error.contains("NoReservation"), "{error}");
    }
    let asked = called.node().metrics.federation.lookups_answered.get();
    let expired = begun.elapsed().as_secs() / negative_cache::TTL.as_secs();
    assert!((1..3 + expired).contains(&asked), "asked {asked} times");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_moves_to_another_region_is_reached_there() {
    let (local, called, _) = two().await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&local)).await.unwrap();
    source.dial_through(&relay(&local), target.id).await.unwrap();
    target.disconnect(relay_id(&local));
    until("its reservation has ended", || local.node().metrics.p2p.reservations.get() == 0).await;
    source.disconnect(target.id);
    target.reserve(&relay(&called)).await.unwrap();
    source.dial_through(&relay(&local), target.id).await.unwrap();
    assert!(source.echoed(target.id, 1 << 20).await);
    counter_is(|| opened(&local), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_that_another_region_refuses_ends_and_returns_its_permit() {
    let (local, called, _other) = two().await;
    let [target, first, second] = [(); 3].map(|()| TestPeer::start());
    target.reserve(&relay(&called)).await.unwrap();
    // A node that drains keeps peers with a circuit, and refuses new ones.
    first.dial_through(&relay(&local), target.id).await.unwrap();
    called.node().p2p.as_ref().unwrap().drain();
    let error = second.dial_through(&relay(&local), target.id).await.unwrap_err();
    assert!(error.contains("ConnectionFailed"), "{error}");
    assert_eq!(local.node().metrics.p2p.circuits.get(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_unread_circuit_between_regions_delays_no_other() {
    let (local, called, _) = two().await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&called)).await.unwrap();
    source.dial_through(&relay(&local), target.id).await.unwrap();
    // Together they have more data in flight than the connection between the clusters accepts.
    let stalled = stalled(12, &relay(&local), target.id).await;
    assert!(source.echoed(target.id, 8 << 20).await);
    assert!(stalled.iter().all(|(filling, _)| !filling.is_finished()));
    stalled.iter().for_each(|(filling, _)| filling.abort());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_ends_when_the_other_region_is_removed_from_the_federation() {
    let (local, called, _other) = two().await;
    let (target, source) = (TestPeer::start(), TestPeer::start());
    target.reserve(&relay(&called)).await.unwrap();
    source.dial_through(&relay(&local), target.id).await.unwrap();
    let stream = source.stream(target.id).await;
    let federation = local.node().federation.clone().unwrap();
    let url = federation.clusters().remove(0).url;
    assert!(federation.remove(&PeerUrl::parse(&url).unwrap()).await);
    is_federated(&local, 0).await;
    in_time("the circuit breaks", fill(stream)).await;
    until("both ends are given up", || local.node().metrics.p2p.circuits.get() == 0).await;
    until("both ends are given up", || called.node().metrics.p2p.circuits.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_circuits_of_another_cluster_are_limited() {
    const CIRCUITS: usize = 256;
    let settings = [
        ("RELAY_P2P_PEER_MAX_CIRCUITS", "1000"),
        ("RELAY_FEDERATION_PEER_TIMEOUT", "3600"),
        ("RELAY_FEDERATION_CALLERS", "*"),
    ];
    let node = federated_clusters(&[1, 1], &with(&settings)).await.remove(0).remove(0);
    // With two targets, the quota of the cluster is reached before that of a peer.
    let targets = [TestPeer::start(), TestPeer::start()];
    for target in &targets {
        target.reserve(&relay(&node)).await.unwrap();
    }
    let client = FakeClient::connect(&node).await;
    let mut turn = targets.iter().cycle();
    let mut open = || {
        let (client, target) = (client.clone(), turn.next().unwrap().id);
        async move {
            let (sender, parts) = mpsc::unbounded_channel();
            let open = CircuitOpen {
                source: PeerId::random().to_bytes().into(),
                target: target.to_bytes().into(),
                ..CircuitOpen::default()
            };
            let part = Some(CircuitPart { part: Some(Part::Open(open)) });
            sender.send(CircuitCall { hello: Some(hello_of("greedy")), part }).unwrap();
            let parts = UnboundedReceiverStream::new(parts);
            let mut answers = client.stream::<CircuitCall, CircuitPart>("Circuit", parts).await?;
            let first = answers.message().await?;
            assert_eq!(first, Some(CircuitPart { part: Some(Part::Status(100)) }));
            Ok::<_, Status>((sender, answers))
        }
    };
    let mut circuits = Vec::new();
    for _ in 0..CIRCUITS {
        circuits.push(open().await.unwrap());
    }
    assert_eq!(open().await.map(|_| ()).unwrap_err().code(), Code::ResourceExhausted);
    let (sender, mut answers) = circuits.pop().unwrap();
    // Much more than the flow control window, without waiting for credit.
    for _ in 0..100 {
        let part = Some(CircuitPart { part: Some(Part::Data(vec![7; 60_000].into())) });
        // The circuit may already have ended.
        sender.send(CircuitCall { hello: None, part }).unwrap_or_default();
    }
    in_time("the circuit ends", async { while let Ok(Some(_)) = answers.message().await {} }).await;
    until_async("another circuit is accepted", async || open().await.is_ok()).await;
}
