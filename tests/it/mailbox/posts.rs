//! Storing blobs over HTTP with `POST /v1/mailboxes/ID`: delivery, idempotency keys, limits and invalid requests.

use std::net::SocketAddr;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::tungstenite::Message;
use waystation::admin::proto::DrainRequest;

use crate::support::admin::{LONG_DRAIN, admin};
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::http::Http;
use crate::support::mailbox::frame;
use crate::support::socket::connect;
use crate::support::{Reply, RestartableNode, Socket, TestMailbox, TestNode, get, http, id, in_time, until_async};

/// A post of one byte. `target` is the mailbox, with a query if there is one.
fn post(address: SocketAddr, target: &str) -> Http {
    http(address, "POST", &format!("/v1/mailboxes/{target}")).body("x")
}

async fn expect_problem(request: Http, status: u16, reason: &str) -> Reply {
    let reply = request.send().await;
    assert_eq!((reply.status.as_u16(), reply.header("content-type")), (status, "application/problem+json"));
    let problem = reply.json();
    assert_eq!((&problem["status"], &problem["reason"]), (&json!(status), &json!(reason)));
    assert!(problem["title"].is_string() && problem["detail"].is_string(), "{problem}");
    reply
}

#[apply(on_both_backends)]
#[tokio::test]
async fn any_body_reaches_old_and_new_clients_at_another_node() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut new = Application::idle(nodes[1].public, handshake(&id('b'))).await;
    let mut old = TestMailbox::plain(nodes[1].public, &id('b')).await;
    for body in [(0..=255).collect(), Vec::new()] {
        let request = post(nodes[0].public, &format!("{}?sender_id=the%20shop", id('b')));
        let request = request.header("content-type", "application/x-www-form-urlencoded").body(body.clone());
        assert_eq!(request.send().await.expect(201)["status"], "Stored");
        assert_eq!(new.expect_blob(&body).await.payload["sender_id"], "the shop");
        old.expect_blob(&body).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_repeat_with_the_same_key_is_one_message_at_any_node_and_from_any_address() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut recipient = Application::idle(nodes[1].public, handshake(&id('b'))).await;
    for (node, last, key) in [(0, 1, "k"), (0, 2, "\"k\""), (1, 3, "k")] {
        let request = post(nodes[node].public, &id('b')).from([127, 0, 0, last].into());
        assert_eq!(request.header("idempotency-key", key).send().await.expect(201)["message_id"], "k");
    }
    recipient.expect_blob(b"x").await;
    for node in [0, 0, 1] {
        post(nodes[node].public, &id('b')).header("idempotency-key", "").body("new").send().await.expect(201);
        recipient.expect_blob(b"new").await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn other_contents_under_a_used_key_arrive_and_so_does_a_post_to_an_id_in_capitals() {
    let node = TestNode::start(&[]).await;
    let mut recipient = Application::idle(node.public, handshake(&id('b'))).await;
    for (to, body) in [('b', "paid"), ('b', "shipped"), ('B', "delivered")] {
        for _ in 0..2 {
            post(node.public, &id(to)).header("idempotency-key", "order").body(body).send().await.expect(201);
        }
        let blob = recipient.expect_blob(body.as_bytes()).await.id;
        let ack = json!({"type": "Acknowledgment", "message_id": blob, "status": "ReceivedByRecipient"});
        recipient.send("a", &ack, b"").await;
        recipient.ping().await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_outlives_a_kill_right_after_its_answer() {
    let node = RestartableNode::cluster_of(1, &[]).remove(0);
    let mut process = node.start().await;
    post(process.public, &id('b')).send().await.expect(201);
    process.sigkill();
    process.ended().await;
    let process = node.start().await;
    TestMailbox::plain(process.public, &id('b')).await.expect_blob(b"x").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn posts_share_the_quotas_of_websockets() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "2"), ("RELAY_MAX_STORAGE_BYTES", "1048576")]).await;
    let from = |last| post(node.public, &id('b')).from([127, 0, 0, last].into());
    TestMailbox::proven(node.public, 1).await.store("m", &id('b'), b"x").await;
    expect_problem(from(1), 409, "sender_share").await;
    from(2).send().await.expect(201);
    expect_problem(from(3), 409, "mailbox_full").await;
    expect_problem(post(node.public, &id('c')).body(vec![0; 1 << 20]), 507, "node_full").await;
    expect_problem(post(node.public, &id('c')).body(vec![0; (1 << 20) + 1]), 413, "too_large").await;
}

#[tokio::test]
async fn posts_share_the_rates_of_websockets() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "1"), ("RELAY_ADDRESS_RATE_LIMIT", "2")]).await;
    let by = |sender| post(node.public, &format!("{}?sender_id={}", id('b'), id(sender)));
    let mut client = Application::idle(node.public, handshake(&id('a'))).await;
    by('a').send().await.expect(201);
    client.is_refused(&update(&id('b')), b"x", "rate_limited").await;
    let expect_wait = async |sender, seconds: std::ops::RangeInclusive<u32>| {
        let wait = expect_problem(by(sender), 429, "rate_limited").await.header("retry-after").parse().unwrap();
        assert!(seconds.contains(&wait), "{wait}");
    };
    expect_wait('a', 31..=60).await;
    // The refused post was not charged to the address, so the address has one post left.
    by('c').send().await.expect(201);
    expect_wait('d', 1..=30).await;
}

#[tokio::test]
async fn invalid_names_and_half_a_body_store_nothing() {
    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_HANDSHAKE_TIMEOUT_SECS", "2")]).await;
    let (b, long) = (id('b'), "n".repeat(257));
    for target in ["bob", "%ff", &format!("{b}?sender_id={long}"), &format!("{b}?sender_id=1&sender_id=2")] {
        expect_problem(post(node.public, target), 400, "malformed").await;
    }
    expect_problem(post(node.public, &b).header("idempotency-key", &long), 400, "malformed").await;

    let mut stream = connect(node.public, None).await;
    let half = format!("POST /v1/mailboxes/{b} HTTP/1.1\r\nhost: relay\r\ncontent-length: 2\r\n\r\nx");
    stream.write_all(half.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    clock.run_until(in_time("a response", stream.read_exact(&mut status))).await.unwrap();
    assert_eq!((&status, node.count_blobs()), (b"HTTP/1.1 408", 0));
}

#[tokio::test]
async fn a_node_that_refuses_plain_websockets_refuses_posts() {
    let closed =
        [("RELAY_REQUIRE_NOISE_ENCRYPTION", "true", "noise_required"), ("RELAY_SERVICES", "vault", "unsupported")];
    for (setting, value, reason) in closed {
        let node = TestNode::start(&[(setting, value)]).await;
        expect_problem(post(node.public, &id('b')), 403, reason).await;
    }
    let node = TestNode::start(&[]).await;
    admin(&node).await.drain(DrainRequest { stay: true, ..LONG_DRAIN }).await.unwrap();
    until_async("the drain begins", async || post(node.public, "nobody").send().await.status != 400).await;
    assert_eq!(expect_problem(post(node.public, &id('b')), 503, "unavailable").await.header("retry-after"), "1");
}

#[tokio::test]
async fn the_path_serves_websockets_as_any_other_does() {
    let node = TestNode::start(&[]).await;
    assert_eq!(get(node.public, "/v1/mailboxes/any").await.status, 404);
    let mut socket = Socket::open(node.public, "/v1/mailboxes/any", None).await.unwrap();
    socket.send_raw(Message::Binary(frame("h", &handshake(&id('a'))).into())).await;
    assert!(String::from_utf8_lossy(&socket.next_binary().await).contains("HandshakeAck"));
}
