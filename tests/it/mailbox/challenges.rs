//! Challenge-response proofs of a key, which are valid on one connection only and so cannot be replayed.

use serde_json::{Value, json};
use waystation::crypto::ed25519::SigningKey;
use waystation::platform::time::now;

use crate::support::TestNode;
use crate::support::application::{Application, handshake};
use crate::support::mailbox::{proof_by, with};

fn key() -> SigningKey {
    SigningKey::from_seed(&[7; 32]).unwrap()
}

fn signed(bytes: &[&[u8]]) -> Value {
    let signature = hex::encode(key().sign(&bytes.concat()));
    with(handshake(&hex::encode(key().public_key().0)), json!({"features": ["answers"], "signature": signature}))
}

/// A valid proof whose nonce asks for a challenge.
fn request(timestamp: u64) -> Value {
    let nonce = [&b"challenge"[..], &[0; 23]].concat();
    let proof = with(proof_by(&key()), signed(&[&nonce, &timestamp.to_be_bytes()]));
    with(proof, json!({"nonce": hex::encode_upper(nonce), "timestamp": timestamp}))
}

/// Connects and asks for a challenge. Returns the connection and the correct response, which has not been sent yet.
async fn challenged(node: &TestNode, timestamp: u64) -> (Application, Value) {
    let mut client = Application::attempt(node.public, request(timestamp)).await;
    let challenge = hex::decode(client.expect("Challenge").await.payload["challenge"].as_str().unwrap()).unwrap();
    (client, signed(&[b"waystation mailbox challenge", &challenge]))
}

#[tokio::test]
async fn a_response_proves_the_key_whatever_the_clock_says() {
    let node = TestNode::start(&[("RELAY_REQUIRE_PROOF", "true")]).await;
    let (mut client, response) = challenged(&node, 1).await;
    client.send("h", &response, b"").await;
    client.expect("HandshakeAck").await;
    assert_eq!(client.backlog().await.1, "complete");
}

#[tokio::test]
async fn nothing_that_was_signed_on_one_connection_opens_another() {
    let node = TestNode::start(&[]).await;
    let seconds = now().0 / 1000;
    let (_other, response) = challenged(&node, seconds).await;
    for stolen in [response, request(seconds)] {
        let (mut thief, _) = challenged(&node, seconds).await;
        thief.is_refused(&stolen, b"", "invalid_proof").await;
        assert_eq!(thief.socket.closed().await.0, 4400);
    }
}

#[tokio::test]
async fn a_client_that_does_not_respond_is_disconnected() {
    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_HANDSHAKE_TIMEOUT_SECS", "1")]).await;
    let _silent = challenged(&node, 1).await;
    clock.run_until(node.websockets_are(0)).await;
}
