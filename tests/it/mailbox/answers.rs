//! The extension `answers`, with which the relay tells a client the reason for every refusal.

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_tungstenite::tungstenite::Message;
use waystation::platform::time::now;
use waystation::store::MAX_BODY_BYTES;

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{device_message, proof, proven_id, with};
use crate::support::postgres::Server;
use crate::support::{TestMailbox, TestNode, http, id, on_disk};

fn recovery_proof(hash: &str, bytes: usize) -> Value {
    json!({"type": "RecoveryProofStore", "key_hash": hash, "proof_data": vec![1; bytes]})
}

fn revocation(recipient: &str, bytes: usize) -> Value {
    let signature = vec![1; bytes];
    json!({"type": "AccountRevoked", "sender_id": "S", "recipient_id": recipient, "timestamp": 1, "signature": signature})
}

/// Expects the relay to refuse the handshake with a frame that includes the relay's time, and then to close the
/// connection with the same reason.
async fn expect_rejection(node: &TestNode, handshake: Value, code: u16, reason: &str) {
    let before = now().0;
    let mut client = Application::attempt(node.public, handshake).await;
    let time = client.expect_refusal("h", reason).await["server_time_ms"].as_u64().unwrap();
    assert!((before..=now().0).contains(&time));
    assert_eq!(client.socket.closed().await, (code, reason.to_owned()));
}

#[tokio::test]
async fn the_handshake_is_answered_with_the_limits_that_are_set() {
    let node = TestNode::start(&[("RELAY_RATE_LIMIT", "7"), ("RELAY_MAX_BLOBS_PER_USER", "0")]).await;
    let greeting = Application::attempt(node.public, proof(1)).await.expect("HandshakeAck").await.payload;
    let limits = json!({
        "frame_bytes": 1_048_576, "blob_bytes": 1_048_064, "messages_per_minute": 7, "mailbox_bytes": 50_000_000,
        "sender_bytes": 25_000_000, "idle_timeout_ms": 300_000, "blob_ttl_secs": 7_776_000,
        "attachment_bytes": 966_367_642,
    });
    assert_eq!(greeting["limits"], limits);
    assert!(greeting["server_time_ms"].is_u64());
}

#[tokio::test]
async fn a_client_that_asks_for_no_known_extension_gets_no_new_answer() {
    let node = TestNode::start(&[]).await;
    for features in [json!(null), json!([]), json!(["later"]), json!("answers"), json!({"answers": true})] {
        let asking = with(handshake(&id('a')), json!({"features": features}));
        let mut client = TestMailbox::attempt(node.public, &asking).await;
        assert_eq!(client.expect_type("HandshakeAck").await["payload"].as_object().unwrap().len(), 4);
        client.send_message("p", &json!({"type": "Ping"})).await;
        client.send_message("without contents", &update(&id('b'))).await;
        client.update("m", &"b".repeat(257), b"x").await;
        let failed = json!({"type": "Acknowledgment", "message_id": "m", "status": "Failed"});
        assert_eq!(client.next_message().await["payload"], failed);
        client.settle().await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_refused_handshake_has_its_reason() {
    let node = TestNode::start(&[]).await;
    let used = with(proof(1), json!({"routing_token": id('c')}));
    Application::idle(node.public, used.clone()).await;
    expect_rejection(&node, used, 4400, "nonce_reused").await;
    for (change, reason) in [
        (json!({"timestamp": now().0 / 1000 + 900}), "clock_skew"),
        (json!({"nonce": id('0')}), "invalid_proof"),
        (json!({"signature": "short"}), "invalid_proof"),
        (json!({"client_id": id('a')}), "invalid_proof"),
        (json!({"routing_token": id('c')}), "not_owner"),
        (json!({"routing_token": proven_id(1)}), "not_owner"),
        (json!({"device_id": "phone"}), "malformed"),
        (json!({"timestamp": 1_771_000_000.5}), "malformed"),
        (json!({"type": "Hello"}), "malformed"),
    ] {
        expect_rejection(&node, with(proof(2), change), 4400, reason).await;
    }
}

#[tokio::test]
async fn a_client_without_noise_is_told_where_that_is_required() {
    let node = TestNode::start(&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")]).await;
    expect_rejection(&node, proof(1), 4400, "noise_required").await;
}

#[tokio::test]
async fn invalid_requests_are_refused_in_their_order() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "40000")]).await;
    let (a, long) = (id('a'), "n".repeat(257));
    let mut client = Application::idle(node.public, handshake(&a)).await;
    let requests = [
        (update(&id('b')), 40_000, "too_large"),
        (revocation(&id('b'), 9000), 0, "too_large"),
        (recovery_proof(&id('c'), 9000), 0, "too_large"),
        (update(&long), 1, "malformed"),
        (json!({"type": "EncryptedUpdate"}), 1, "malformed"),
        (with(update(&id('b')), json!({"ciphertext": [1]})), 1, "malformed"),
        (revocation("nobody", 1), 0, "malformed"),
        (recovery_proof("no hash", 1), 0, "malformed"),
        (device_message(&a, "phone", &long, 1), 0, "malformed"),
        (device_message(&id('b'), "phone", &id('2'), 1), 0, "not_owner"),
        (json!({"type": "Later"}), 1, "unsupported"),
        (handshake(&a), 0, "unsupported"),
    ];
    for (number, (payload, bytes, _)) in requests.iter().enumerate() {
        client.send(&format!("valid {number}"), &update(&id('b')), b"x").await;
        client.send(&number.to_string(), payload, &vec![0; *bytes]).await;
    }
    for (number, (.., reason)) in requests.iter().enumerate() {
        client.expect_stored(&format!("valid {number}")).await;
        client.expect_refusal(&number.to_string(), reason).await;
    }

    client.send(&long, &update(&id('b')), b"x").await;
    client.socket.send_raw("text").await;
    client.socket.send_raw(Message::Binary(vec![1, 2].into())).await;
    for _ in 0..3 {
        client.expect_refusal("", "malformed").await;
    }
    client.ping().await;
}

#[tokio::test]
async fn a_blob_that_no_store_takes_is_too_large() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "20000000"), ("RELAY_SEND_QUEUE_BYTES", "30000000")]).await;
    let mut client = Application::attempt(node.public, proof(1)).await;
    assert_eq!(client.next().await.payload["limits"]["blob_bytes"], MAX_BODY_BYTES);
    client.expect("CaughtUp").await;
    client.is_refused(&update(&id('b')), &vec![0; MAX_BODY_BYTES + 1], "too_large").await;
}

#[tokio::test]
async fn each_rate_says_how_long_to_wait_and_pings_are_free() {
    let rates = [("RELAY_RATE_LIMIT", "2"), ("RELAY_RECOVERY_RATE_LIMIT", "1"), ("RELAY_ADDRESS_RATE_LIMIT", "2")];
    let node = TestNode::start(&rates).await;
    let mut client = Application::idle(node.public, proof(1)).await;
    let mut neighbour = Application::idle(node.public, proof(2)).await;
    let wait = |refusal: Value| refusal["retry_after_ms"].as_u64().unwrap();
    client.send("proof", &recovery_proof(&id('c'), 1), b"").await;
    client.expect_stored("proof").await;
    let of_proofs = wait(client.is_refused(&recovery_proof(&id('c'), 1), b"", "rate_limited").await);
    assert!((30_001..=60_000).contains(&of_proofs), "{of_proofs}");
    for sender in [&mut client, &mut neighbour] {
        let of_messages = wait(sender.is_refused(&update(&id('b')), b"x", "rate_limited").await);
        assert!((1..=30_000).contains(&of_messages), "{of_messages}");
        sender.ping().await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn each_quota_has_its_reason() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "2"), ("RELAY_MAX_STORAGE_BYTES", "1048576")]).await;
    let mut client = Application::idle(node.public, handshake(&id('a'))).await;
    client.store("first", &id('b'), b"x").await;
    client.is_refused(&update(&id('b')), b"x", "sender_share").await;
    for last in [2, 3] {
        let mut other = TestMailbox::plain_from(node.public, &id('d'), [127, 0, 0, last].into()).await;
        other.store(&last.to_string(), &id('c'), b"x").await;
    }
    client.is_refused(&update(&id('c')), b"x", "mailbox_full").await;
    client.is_refused(&update(&id('e')), &vec![0; 1_048_000], "node_full").await;
    for device in 0..64 {
        client.send("sync", &device_message(&id('a'), "phone", &format!("{device:064x}"), 1), b"").await;
        client.expect_stored("sync").await;
    }
    client.is_refused(&device_message(&id('a'), "phone", &id('f'), 1), b"", "too_many_devices").await;
}

#[tokio::test]
async fn a_full_disk_is_a_full_node() {
    let folder = TempDir::new().unwrap();
    let reserve = [("RELAY_DISK_RESERVE_BYTES", "1000000GB")];
    let node = TestNode::start(&[&on_disk(folder.path())[..], &reserve].concat()).await;
    Application::idle(node.public, handshake(&id('a'))).await.is_refused(&update(&id('b')), b"x", "node_full").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_client_under_the_name_of_another_key_is_told_that_it_is_not_the_owner() {
    let node = TestNode::start(&[]).await;
    let mut owner = Application::idle(node.public, proof(1)).await;
    owner.send("proof", &recovery_proof(&id('c'), 1), b"").await;
    owner.expect_stored("proof").await;
    let mut stranger = Application::open(node.public, handshake(&proven_id(1))).await;
    assert_eq!(stranger.backlog().await.1, "not_owner");
    let sync = device_message(&proven_id(1), "phone", &id('2'), 1);
    for request in [json!({"type": "PurgeRequest"}), sync, recovery_proof(&id('c'), 2)] {
        stranger.is_refused(&request, b"", "not_owner").await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn everything_that_needs_the_store_is_unavailable_without_it() {
    let (database, folder) = (Server::start(&[]), TempDir::new().unwrap());
    let url = database.url();
    let backend = [("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &url)];
    let node = TestNode::start(&[on_disk(folder.path()), backend].concat()).await;
    let mut client = Application::idle(node.public, proof(1)).await;
    database.stop();
    let requests = |client: &str| [json!({"type": "PurgeRequest"}), device_message(client, "phone", &id('2'), 1)];
    let connected = async {
        let query = json!({"type": "RecoveryProofQuery", "key_hashes": [id('c')]});
        for request in requests(&proven_id(1)).iter().chain(&[update(&id('b')), recovery_proof(&id('c'), 1), query]) {
            client.is_refused(request, b"", "unavailable").await;
        }
    };
    let of_unknown_name = async {
        let mut client = Application::open(node.public, handshake(&id('a'))).await;
        assert_eq!(client.backlog().await.1, "unavailable");
        for request in requests(&id('a')) {
            client.is_refused(&request, b"", "unavailable").await;
        }
    };
    let post = http(node.public, "POST", &format!("/v1/mailboxes/{}", id('b'))).send();
    let (posted, ..) =
        tokio::join!(post, connected, of_unknown_name, expect_rejection(&node, proof(2), 1013, "unavailable"));
    assert_eq!(posted.expect(503)["reason"], "unavailable");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_pong_confirms_the_acknowledgments_before_it() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut recipient = Application::idle(nodes[0].public, handshake(&id('b'))).await;
    Application::idle(nodes[1].public, proof(1)).await.store("m", &id('b'), b"x").await;
    let blob = recipient.expect_blob(b"x").await.id;
    recipient.send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"}), b"").await;
    recipient.ping().await;
    assert_eq!(nodes[1].count_blobs(), 0);
}

#[tokio::test]
async fn a_flood_of_refusals_closes_the_connection() {
    let node = TestNode::start(&[]).await;
    let mut client = Application::idle(node.public, proof(1)).await;
    for _ in 0..1000 {
        client.socket.send_raw("text").await;
    }
    for _ in 0..600 {
        client.expect_refusal("", "malformed").await;
    }
    // The allowance for refusals has refilled a little meanwhile, so a few more may arrive before the close.
    assert_eq!(client.socket.closed_eventually().await, (4429, "too_many_refusals".to_owned()));
}
