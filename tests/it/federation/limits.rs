//! Quotas of federated clusters: links, calls, offers and requests of one key or one address, and the size of
//! messages.

use futures::stream;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};
use waystation::cluster::proto::{self, MailMoved, frame::Body, reply};
use waystation::federation::proto::{Batch, Frame, OffloadPart, PullRequest};

use crate::support::fake_cluster::{FakeClient, FakeLink, hello_of, patient_node};
use crate::support::federation::federated_clusters;
use crate::support::metrics::{metric, metric_is};
use crate::support::tls::{Authority, TlsFiles};
use crate::support::{
    LONG_TIMEOUT, SEED, TestAgent, TestVault, VAULT, as_settings, envelope, in_time, until_async, within,
};

const LINKS: usize = 64;
const OFFERS: usize = 32;
const REQUESTS: usize = 1024;
const STREAMS: usize = 320;

fn refused(reason: &str) -> String {
    format!(r#"waystation_federation_refused_total{{reason="{reason}"}}"#)
}

fn code<T>(result: Result<T, Status>) -> Option<Code> {
    result.err().map(|status| status.code())
}

#[tokio::test]
async fn the_relays_at_one_address_share_a_quota_of_links() {
    let node = patient_node("", &[]).await;
    let mut links = Vec::new();
    for n in 0..LINKS {
        links.push(FakeLink::open_as(&node, &format!("relay-{}", n % 2)).await.unwrap());
    }
    assert_eq!(code(FakeLink::open_as(&node, "one-more").await), Some(Code::ResourceExhausted));
    metric_is(node.public, &refused("links"), |value| value == 1.0).await;
    drop(links.remove(0));
    metric_is(node.public, "waystation_federation_callers", |callers| callers == (LINKS - 1) as f64).await;
    FakeLink::open_as(&node, "one-more").await.unwrap();
}

#[tokio::test]
async fn the_relays_of_one_certificate_share_a_quota_of_links() {
    let authority = Authority::new();
    let files = TlsFiles::new(&authority, &["called"]);
    let tls = files.settings("RELAY_FEDERATION_TLS");
    let settings = [&as_settings(&tls)[..], &[("RELAY_FEDERATION_RELAY_ID", "called")]].concat();
    let node = patient_node("", &settings).await;
    let names: Vec<_> = (0..24).map(|n| format!("relay-{n}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let named: Vec<_> = names.iter().map(|name| format!("urn:waystation:relay:{name}")).collect();
    let shared = authority.certify_until(&named.iter().map(String::as_str).collect::<Vec<_>>(), 2199);
    let pem = authority.pem();
    let (mut clients, mut links) = (Vec::new(), Vec::new());
    for name in &names {
        let client = FakeClient::connect_with(&node, &shared, &pem).await;
        links.push(client.link_as(name).await.unwrap());
        clients.push(client);
    }
    assert_eq!(code(clients[0].link_as("relay-99").await), Some(Code::PermissionDenied));
    for (n, client) in clients.iter().enumerate().skip(1).cycle() {
        if links.len() == LINKS {
            break;
        }
        links.push(client.link_as(names[n]).await.unwrap());
    }
    assert_eq!(code(clients[23].link_as(names[23]).await), Some(Code::ResourceExhausted));
    metric_is(node.public, &refused("links"), |value| value == 1.0).await;
    // Another key has its own.
    let another = authority.certify_until(&["another"], 2199);
    let client = FakeClient::connect_with(&node, &another, &pem).await;
    links.push(client.link_as("another").await.unwrap());
}

#[tokio::test]
async fn the_open_calls_of_a_connection_are_limited() {
    let node = patient_node("", &[]).await;
    let client = FakeClient::connect(&node).await;
    // None of them introduces itself, so none is answered.
    let silent: Vec<_> = (0..STREAMS)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { client.stream::<Batch, Batch>("Link", stream::pending()).await.map(|_| ()) })
        })
        .collect();
    let ask = PullRequest {
        hello: Some(hello_of("remote")),
        node: "nobody".to_owned(),
        what: Some(Default::default()),
        small_only: false,
    };
    let mut asked = Box::pin(client.pull(ask.clone()));
    // Those on other connections are answered meanwhile.
    FakeClient::connect(&node).await.pull(ask).await.unwrap_err();
    assert!(futures::poll!(&mut asked).is_pending());
    silent[0].abort();
    let answer = in_time("the next call is taken", asked).await;
    assert_eq!(code(answer), Some(Code::Unavailable));
    silent.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn idle_offers_count_against_the_quota_until_they_end() {
    let node = patient_node("", &[]).await;
    let offer = |relay: &str| {
        let (relay, node) = (relay.to_owned(), &node);
        async move {
            let (offer, parts) = mpsc::unbounded_channel();
            offer.send(OffloadPart { hello: Some(hello_of(&relay)), blob: None }).unwrap();
            let parts = UnboundedReceiverStream::new(parts);
            let answers = FakeClient::connect(node).await.stream::<OffloadPart, MailMoved>("Offload", parts).await;
            answers.map(|answers| (offer, answers))
        }
    };
    let mut idle = Vec::new();
    for _ in 0..OFFERS {
        idle.push(offer("idle").await.unwrap());
    }
    assert_eq!(code(offer("idle").await), Some(Code::ResourceExhausted));
    metric_is(node.public, &refused("offers"), |value| value == 1.0).await;
    assert_eq!(code(offer("another").await), Some(Code::ResourceExhausted), "all have one address");
    idle.pop();
    until_async("another offer is accepted", async || offer("idle").await.is_ok()).await;
}

#[tokio::test]
async fn requests_of_a_cluster_are_counted_over_all_its_links() {
    let node = patient_node("", &[]).await;
    let mut links = Vec::new();
    for _ in 0..4 {
        links.push(FakeLink::open_as(&node, "greedy").await.unwrap());
    }
    // One batch for each link, so that the node reads all requests before it answers any.
    let locate = |ask: u64| {
        let principal = proto::Principal { kind: proto::Kind::Vault.into(), name: format!("vault_{ask}") };
        let frame = Body::Locate(proto::Locate { principal: Some(principal) }).into();
        let vault = waystation::federation::proto::Vault { frame: Some(frame) };
        Frame { ask, body: Some(waystation::federation::proto::frame::Body::Vault(vault)) }
    };
    let asked = 2 * REQUESTS as u64;
    links.iter().for_each(|link| link.send_batch((1..=asked).map(locate).collect()));
    let mut busy = 0;
    for link in &mut links {
        for _ in 0..asked {
            busy += usize::from(link.next_reply().await.1 == reply::Body::Failed("busy".to_owned()));
        }
    }
    assert!(busy >= REQUESTS, "{busy} were refused");
    // All of the quota is free again.
    let link = &mut links[0];
    link.send_batch((1..=REQUESTS as u64).map(locate).collect());
    for _ in 0..REQUESTS {
        assert!(matches!(link.next_reply().await.1, reply::Body::Located(_)));
    }
}

#[tokio::test]
async fn long_messages_are_refused_before_authentication() {
    let node = patient_node("", &[]).await;
    let long = || "x".repeat(64 << 10);
    let client = FakeClient::connect(&node).await;
    let hello = waystation::federation::proto::Hello { public_url: long(), ..hello_of("remote") };
    let first = Batch { hello: Some(hello.clone()), frames: Vec::new() };
    assert_eq!(code(client.link_with(first).await), Some(Code::OutOfRange));
    let part = OffloadPart { hello: Some(hello.clone()), blob: None };
    let offered = client.stream::<OffloadPart, MailMoved>("Offload", stream::iter([part])).await;
    assert_eq!(code(offered), Some(Code::OutOfRange));
    let ask = PullRequest { hello: Some(hello), node: "nobody".to_owned(), ..PullRequest::default() };
    assert_eq!(code(client.pull(ask).await), Some(Code::OutOfRange));
    metric_is(node.public, &refused("too_long"), |value| value == 3.0).await;
}

#[tokio::test]
async fn a_batch_with_too_many_parts_ends_the_link_before_it_takes_memory() {
    let node = patient_node("", &[]).await;
    let mut flooding = FakeLink::open_as(&node, "flooding").await.unwrap();
    // Two bytes each, and some three hundred once they are decoded.
    flooding.send_batch(vec![Frame::default(); 1 << 17]);
    flooding.ended().await;
    metric_is(node.public, &refused("too_many_parts"), |value| value == 1.0).await;
    let received = metric(node.public, "waystation_federation_frames_received_total").await;
    assert_eq!(received, 0.0);
    FakeLink::open_as(&node, "flooding").await.unwrap();
}

/// A request and a response of the largest size pass between the nodes of a cluster, and between clusters.
#[tokio::test]
#[ignore = "slow"]
async fn messages_of_the_largest_size_pass_between_nodes_and_between_clusters() {
    const MESSAGE: usize = 12 << 20;
    let largest = (MESSAGE + 4096).to_string();
    let queue = (2 * MESSAGE).to_string();
    let records = (1_usize << 30).to_string();
    let settings = [
        ("RELAY_MAX_MESSAGE_SIZE", largest.as_str()),
        ("RELAY_SEND_QUEUE_BYTES", &queue),
        ("RELAY_VAULT_RECORDS_BYTES", &records),
        ("RELAY_FEDERATION_PEER_TIMEOUT", "60"),
    ];
    let regions = federated_clusters(&[1, 2], &settings).await;
    let mut vault = TestVault::registered(regions[1][1].public, VAULT, SEED).await;
    let payload = "A".repeat(MESSAGE);
    for (n, node) in [&regions[0][0], &regions[1][0]].into_iter().enumerate() {
        let mut agent = TestAgent::connect(node.public).await;
        let (id, mut asked) = (format!("req_{n}"), envelope(VAULT, "req"));
        (asked["request_id"], asked["encrypted_payload"]) = (json!(id), json!(payload));
        within(LONG_TIMEOUT, "it is answered", async {
            agent.submit(&asked).await;
            assert_eq!(vault.expect_request(&id).await["encrypted_payload"].as_str().unwrap().len(), MESSAGE);
            vault.respond(&id, &payload).await;
            assert_eq!(agent.expect_response(&id).await.len(), MESSAGE);
        })
        .await;
    }
}
