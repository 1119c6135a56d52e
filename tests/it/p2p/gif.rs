//! The GIF search of Dusk, with a fake provider.

use std::time::Duration;

use futures::future::join_all;
use libp2p::StreamProtocol;
use serde::{Deserialize, Serialize};

use crate::support::clock::STOPPABLE_CLOCK;
use crate::support::gif_provider::{Answer, GifProvider};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, connected, relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::tls::Authority;
use crate::support::{TestNode, until};

const GIF: StreamProtocol = StreamProtocol::new("/dusk/gif/1.0.0");

const KEY: (&str, &str) = ("KLIPY_API_KEY", "the-k3y");

#[derive(Serialize)]
struct GifRequest<'a> {
    kind: &'a str,
    query: &'a str,
    limit: u64,
}

#[derive(Debug, Deserialize, PartialEq)]
struct GifResponse {
    results: Vec<Gif>,
}

#[derive(Debug, Deserialize, PartialEq)]
struct Gif {
    id: String,
    title: String,
    url: String,
    preview: String,
    dims: (u32, u32),
}

/// Sends a search of a connected peer; returns its results.
async fn ask(peer: &TestPeer, node: &TestNode, kind: &str, query: &str, limit: u64) -> Vec<Gif> {
    let mut asked = Vec::new();
    ciborium::into_writer(&GifRequest { kind, query, limit }, &mut asked).unwrap();
    let response = peer.request(relay_id(node), GIF, &asked).await;
    let response: GifResponse =
        ciborium::from_reader(&response[..]).unwrap_or_else(|error| panic!("{error}: {response:x?}"));
    response.results
}

async fn search(peer: &TestPeer, node: &TestNode, query: &str) -> usize {
    ask(peer, node, "search", query, 20).await.len()
}

/// A node with this provider, and a peer that is connected to it.
async fn asking(provider: &GifProvider, more: &[(&str, &str)]) -> (TestNode, TestPeer) {
    let settings = [&[KEY, ("RELAY_P2P_GIF_URL", &provider.url)], more].concat();
    let node = TestNode::start(&with(&settings)).await;
    let peer = connected(&node).await;
    (node, peer)
}

fn failed(node: &TestNode, reason: &'static str) -> u64 {
    count(&node.node().metrics.p2p.gif_errors, reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn search_results_are_returned_and_cached() {
    let provider = GifProvider::start(Answer::Found).await;
    let (node, peer) = asking(&provider, &[]).await;
    let found = ask(&peer, &node, "search", " Big Cat", 2).await;
    let second = Gif {
        id: "1".into(),
        title: "cat 1".into(),
        url: "https://g.example/1.gif".into(),
        preview: "https://g.example/1s.gif".into(),
        dims: (200, 150),
    };
    assert_eq!((found.len(), &found[1]), (2, &second));
    let other = connected(&node).await;
    assert_eq!(ask(&other, &node, "search", "big cat ", 2).await, found);
    assert_eq!(ask(&other, &node, "trending", "", 99).await.len(), 50);
    assert_eq!(ask(&other, &node, "search", " ", 50).await.len(), 50);
    assert_eq!(
        provider.calls(),
        [
            "/v2/search?q=big%20cat&key=the-k3y&contentfilter=medium&media_filter=tinygif,gif&limit=2",
            "/v2/featured?key=the-k3y&contentfilter=medium&media_filter=tinygif,gif&limit=50",
        ]
    );
    let metrics = &node.node().metrics.p2p;
    counter_is(|| (metrics.gif_requests.get(), metrics.gif_cache_hits.get()), (2, 2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_cache_memory_every_search_calls_the_provider() {
    let provider = GifProvider::start(Answer::Found).await;
    let (node, peer) = asking(&provider, &[("RELAY_P2P_GIF_CACHE_BYTES", "0")]).await;
    assert_eq!([search(&peer, &node, "cat").await, search(&peer, &node, "cat").await], [20, 20]);
    assert_eq!(provider.calls().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn identical_searches_share_one_call() {
    let provider = GifProvider::start(Answer::Found).await;
    let (node, peer) = asking(&provider, &[]).await;
    provider.allow(false);
    let all = join_all((0..8).map(|_| search(&peer, &node, "cat")));
    let answering = async {
        until("the provider is asked", || !provider.calls().is_empty()).await;
        provider.allow(true);
    };
    let (found, ()) = tokio::join!(all, answering);
    assert_eq!((found, provider.calls().len()), (vec![20; 8], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_provider_times_out_and_delays_no_other_request() {
    let provider = GifProvider::start(Answer::Never).await;
    let (node, peer) = asking(&provider, &[("RELAY_P2P_GIF_TIMEOUT_SECS", "2"), STOPPABLE_CLOCK]).await;
    let clock = node.stop_clock().await;
    let others = async {
        until("the provider is asked", || !provider.calls().is_empty()).await;
        peer.reserve(&relay(&node)).await.unwrap();
        assert_eq!(failed(&node, "timed_out"), 0, "the reservation was granted meanwhile");
        clock.pass(Duration::from_secs(3)).await;
    };
    let (found, ()) = tokio::join!(search(&peer, &node, "cat"), others);
    assert_eq!(found, 0);
    counter_is(|| failed(&node, "timed_out"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_key_searches_are_empty_and_the_provider_is_not_called() {
    let provider = GifProvider::start(Answer::Found).await;
    let node = TestNode::start(&with(&[("RELAY_P2P_GIF_URL", &provider.url)])).await;
    let peer = connected(&node).await;
    assert_eq!(search(&peer, &node, "cat").await, 0);
    assert_eq!(provider.calls(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_provider_response_is_counted_and_not_cached() {
    let nothing = br#"{"results": []}"#.to_vec();
    for (answer, reason, count) in [
        (Answer::Bytes(200, b"<html>".to_vec()), "malformed", 2),
        (Answer::Bytes(200, vec![b' '; 600 << 10]), "oversized", 2),
        (Answer::Bytes(403, nothing.clone()), "refused", 2),
        (Answer::Bytes(302, nothing.clone()), "refused", 2),
        (Answer::Bytes(200, nothing), "malformed", 0),
    ] {
        let provider = GifProvider::start(answer).await;
        let (node, peer) = asking(&provider, &[]).await;
        assert_eq!([search(&peer, &node, "cat").await, search(&peer, &node, "cat").await], [0, 0]);
        counter_is(|| (failed(&node, reason), provider.calls().len()), (count, 2)).await;
    }
    let gone = GifProvider::start(Answer::Found).await;
    let (node, peer) = asking(&gone, &[]).await;
    gone.stop().await;
    assert_eq!(search(&peer, &node, "cat").await, 0);
    counter_is(|| failed(&node, "failed"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_rate_limit_is_enforced() {
    for (setting, reason) in [
        ("RELAY_P2P_GIF_PEER_RATE_LIMIT", "peer_rate"),
        ("RELAY_P2P_GIF_ADDRESS_RATE_LIMIT", "address_rate"),
        ("RELAY_P2P_GIF_RATE_LIMIT", "rate"),
    ] {
        let provider = GifProvider::start(Answer::Found).await;
        let (node, peer) = asking(&provider, &[(setting, "1")]).await;
        assert_eq!([search(&peer, &node, "cat").await, search(&peer, &node, "dog").await], [20, 0], "{setting}");
        counter_is(|| failed(&node, reason), 1).await;
        // Cached results cost no call, and another peer may search unless the limit is for its address.
        let other = connected(&node).await;
        assert_eq!(search(&other, &node, "cat").await, if reason == "address_rate" { 0 } else { 20 }, "{setting}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_at_one_address_share_a_part_of_the_calls() {
    let provider = GifProvider::start(Answer::Found).await;
    let (node, first) = asking(&provider, &[("RELAY_P2P_GIF_RATE_LIMIT", "16")]).await;
    let second = connected(&node).await;
    assert_eq!([search(&first, &node, "a").await, search(&second, &node, "b").await], [20, 20]);
    assert_eq!([search(&first, &node, "c").await, search(&second, &node, "d").await], [0, 0]);
    counter_is(|| (failed(&node, "address_calls"), provider.calls().len()), (2, 2)).await;
    assert_eq!(search(&second, &node, "a").await, 20, "what is kept costs no call");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_gets_no_answer() {
    let node = TestNode::start(P2P).await;
    let peer = connected(&node).await;
    for bad in [&b""[..], b"cat", &[0xa0], &[0x60; 5000]] {
        assert!(peer.request(relay_id(&node), GIF, bad).await.is_empty());
    }
    counter_is(|| count(&node.node().metrics.p2p.streams_refused, "malformed"), 4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provider_with_a_certificate_of_a_configured_authority_is_trusted() {
    let (ours, stranger) = (Authority::new(), Authority::new());
    for (authority, found) in [(&ours, 20), (&stranger, 0)] {
        let provider = GifProvider::over(Some(authority.acceptor("127.0.0.1")), Answer::Found).await;
        let (node, peer) = asking(&provider, &[("RELAY_OUTBOUND_CA_FILE", &ours.file())]).await;
        assert_eq!(search(&peer, &node, "cat").await, found);
        counter_is(|| failed(&node, "failed"), u64::from(found == 0)).await;
    }
}
