//! Large transfers wait for the memory budget while small messages pass, and stalled clients are disconnected to free
//! it.

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::{home, post, user};
use crate::support::application::{Application, handshake};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::proven_id;
use crate::support::metrics::{count, counter_is};
use crate::support::socket::{connect, frame};
use crate::support::vault::response;
use crate::support::{TestAgent, TestNode, TestVault, id, until};

const BUDGET: (&str, &str) = ("RELAY_TRANSIT_BYTES", "4MiB");
const PHOTO_BYTES: usize = 1_000_000;

/// Settings with long timeouts, so that only the memory budget can end a stalled transfer.
const PATIENT: [(&str, &str); 3] =
    [BUDGET, ("RELAY_WRITE_TIMEOUT_SECS", "300"), ("RELAY_HANDSHAKE_TIMEOUT_SECS", "300")];

async fn begin_upload(node: &TestNode, start: &[u8]) -> TcpStream {
    let mut stream = connect(node.public, Some(home(2))).await;
    stream.write_all(start).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_keep_out_neither_small_messages_nor_large_ones() {
    let by_http =
        format!("POST /v1/mailboxes/{} HTTP/1.1\r\nHost: r\r\nContent-Length: {PHOTO_BYTES}\r\n\r\nx", id('a'));
    let upgrade = "GET /ws HTTP/1.1\r\nHost: r\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n";
    let by_socket = [upgrade.as_bytes(), &[0x82, 0xff], &(PHOTO_BYTES as u64).to_be_bytes(), &[0; 5]].concat();
    let stall = async |start: Vec<u8>| {
        let node = TestNode::start(&PATIENT).await;
        let transit = &node.node().metrics.transit;
        let stalled = join_all((0..30).map(|_| begin_upload(&node, &start))).await;
        until("uploads wait", || transit.waits.get() == 28).await;
        user(&node, 1).await.store("text", &id('b'), b"small").await;
        assert!(transit.bytes.get() <= 4 << 20);
        assert_eq!(post(&node, 1, PHOTO_BYTES).await, 201);
        assert!(transit.waiting.get() > 0, "the photo has not waited for all of them");
        drop(stalled);
        counter_is(|| transit.bytes.get(), 0).await;
    };
    tokio::join!(stall(by_http.into()), stall(by_socket));
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread")]
async fn readers_that_stall_lose_their_connections_and_not_their_blobs() {
    let nodes = TestNode::cluster(2, &PATIENT).await;
    let (metrics, photo) = (&nodes[1].node().metrics, vec![7; PHOTO_BYTES]);
    let mut sender = user(&nodes[0], 1).await;
    sender.store("photo", &id('b'), &photo).await;
    let open = async || Application::open(nodes[1].public, handshake(&id('b'))).await;
    let stalled = join_all((0..8).map(|_| open())).await;
    until("deliveries wait", || metrics.transit.waiting.get() > 0).await;
    let mut other = user(&nodes[1], 2).await;
    sender.store("text", &proven_id(2), b"small").await;
    other.expect_blob(b"small").await;
    until("a reader gives way", || count(&metrics.edge.closed, "stalled") > 0).await;
    drop(stalled);
    join_all((0..8).map(async |_| open().await.expect_blob(&photo).await)).await;
    counter_is(|| metrics.transit.bytes.get(), 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_wait_at_the_node_of_their_vault_for_slow_agents_at_another() {
    let nodes = TestNode::cluster(2, &PATIENT).await;
    let (transit, photo) = (&nodes[0].node().metrics.transit, "A".repeat(PHOTO_BYTES));
    // All clients share one task. Writing or parsing JSON during the transfers would stall the agents on a busy
    // machine.
    let sent = frame("response", response("photo", &photo)).to_string();
    let exchange = async |number| {
        let name = format!("vault_{number}");
        let mut vault = TestVault::registered(nodes[1].public, &name, 1).await;
        let mut agent = TestAgent::connect(nodes[0].public).await;
        agent.ask(&name, "photo").await;
        vault.expect_request("photo").await;
        let read_late = async {
            until("responses wait for the agents", || transit.waits.get() > 0).await;
            agent.next_text().await
        };
        let ((), received) = tokio::join!(vault.send_raw(sent.as_str()), read_late);
        assert_eq!(vault.expect("ack").await, json!({"request_id": "photo", "stored": true}));
        received
    };
    for received in join_all((0..12).map(exchange)).await {
        let received: Value = serde_json::from_str(&received).unwrap();
        assert_eq!(received["type"], "response");
        assert_eq!(received["payload"]["request_id"], "photo");
        assert!(received["payload"]["encrypted_payload"] == photo);
    }
    counter_is(|| transit.bytes.get(), 0).await;
}
