//! Opening a circuit is one trace, through whichever nodes and regions it leads.

use libp2p::{Multiaddr, PeerId};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;

use super::blob_traces::{Collector, Step};
use crate::support::Process;
use crate::support::cluster::live_nodes_are;
use crate::support::federation::federation_settings;
use crate::support::peer::TestPeer;

const P2P: &[(&str, &str)] = &[("RELAY_P2P_ENABLED", "true"), ("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/0")];

/// Reads the address for peers, which a node prints at its start.
async fn relay(node: &mut Process) -> Multiaddr {
    node.line().await.unwrap().strip_prefix("relay address: ").unwrap().parse().unwrap()
}

/// Starts a second node in the cluster of `first`.
async fn join(collector: &Collector, name: &str, first: &Process, settings: &[(&str, &str)]) -> Process {
    let seed = first.gossip.to_string();
    let second = collector.node(name, &[P2P, settings, &[("RELAY_CLUSTER_SEEDS", &seed)]].concat()).await;
    live_nodes_are([first.public, second.public], 2).await;
    second
}

/// Opens a circuit, and checks that it has these spans, each a child of the one before, which name no peer.
async fn assert_traced(collector: &mut Collector, from: &mut Process, to: &mut Process, steps: &[Step<'_>]) {
    let source = TestPeer::start();
    let target = TestPeer::start();
    target.reserve(&relay(to).await).await.unwrap();
    source.dial_through(&relay(from).await, target.id).await.unwrap();

    // The circuit is still open, so the spans do not wait for its end.
    collector.wait_for(steps).await;
    let spans: Vec<_> = steps.iter().map(|step| collector.find(*step).unwrap()).collect();
    assert!(spans[0].parent_span_id.is_empty());
    for (parent, child) in spans.iter().zip(&spans[1..]) {
        assert_eq!((&child.trace_id, &child.parent_span_id), (&parent.trace_id, &parent.span_id), "{child:?}");
    }
    for span in spans {
        for private in [source.id.to_base58(), target.id.to_base58(), "127.0.0.1".to_owned()] {
            assert!(!format!("{span:?}").contains(&private), "{private}: {span:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_is_one_trace_on_both_its_nodes() {
    let mut collector = Collector::start().await;
    let mut first = collector.node("first", P2P).await;
    let mut second = join(&collector, "second", &first, &[]).await;
    let steps = [("first", "circuit.open", "node"), ("second", "circuit.accept", "here")];
    assert_traced(&mut collector, &mut first, &mut second, &steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_circuit_is_one_trace_in_both_its_regions() {
    let mut collector = Collector::start().await;
    let [mut us, eu] = collector.regions(["us", "eu"], [P2P, P2P]).await;
    let mut behind = join(&collector, "behind", &eu, &federation_settings("eu", "127.0.0.1:0", "")).await;
    let steps =
        [("us", "circuit.open", "region"), ("eu", "circuit.accept", "node"), ("behind", "circuit.accept", "here")];
    assert_traced(&mut collector, &mut us, &mut behind, &steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_span_of_a_refused_circuit_is_an_error_with_the_reason() {
    let mut collector = Collector::start().await;
    let mut node = collector.node("node", P2P).await;
    TestPeer::start().dial_through(&relay(&mut node).await, PeerId::random()).await.unwrap_err();
    let step = ("node", "circuit.open", "no_reservation");
    collector.wait_for(&[step]).await;
    assert_eq!(collector.find(step).unwrap().status.as_ref().unwrap().code(), StatusCode::Error);
}
