//! Mailboxes over Noise.

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use waystation::crypto::noise::Transport;

use crate::support::application::start_noise;
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::frame;
use crate::support::{Socket, TestMailbox, TestNode, id};

/// A client that encrypts its messages for the relay's public key.
struct NoiseClient {
    socket: Socket,
    transport: Transport,
}

impl NoiseClient {
    async fn connect(node: &TestNode, client: &str) -> Self {
        let (socket, transport) = start_noise(node.public).await;
        let mut this = Self { socket, transport };
        this.send("h", &json!({"type": "Handshake", "client_id": client})).await;
        let ack = this.receive().await;
        assert_eq!(ack["payload"]["type"], "HandshakeAck");
        assert!(ack["payload"]["features"].as_array().unwrap().contains(&json!("noise_nk")));
        this
    }

    async fn send(&mut self, message_id: &str, payload: &Value) {
        let message = self.transport.seal(&frame(message_id, payload)).unwrap();
        self.socket.send_raw(Message::Binary(message.into())).await;
    }

    async fn receive(&mut self) -> Value {
        let frame = self.transport.open(&self.socket.next_binary().await).unwrap();
        serde_json::from_slice(&frame[4..]).unwrap()
    }
}

fn update(recipient: &str, blob: &[u8]) -> Value {
    json!({"type": "EncryptedUpdate", "recipient_id": recipient, "sender_id": "S", "ciphertext": blob})
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_are_delivered_between_noise_connections() {
    let node = TestNode::start(&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")]).await;
    let mut recipient = NoiseClient::connect(&node, &id('b')).await;
    let mut sender = NoiseClient::connect(&node, &id('a')).await;
    sender.send("m-1", &update(&id('b'), b"hello")).await;
    assert_eq!(sender.receive().await["payload"]["status"], "Stored");
    assert_eq!(recipient.receive().await["payload"]["ciphertext"], json!(b"hello"));
    assert_eq!(sender.receive().await["payload"]["status"], "Delivered");

    // A message that cannot be decrypted is ignored.
    sender.socket.send_raw(Message::Binary(vec![7; 60].into())).await;
    sender.send("m-2", &update(&id('b'), b"again")).await;
    assert_eq!(sender.receive().await["payload"]["message_id"], "m-2");
}

#[apply(on_both_backends)]
#[tokio::test]
async fn plain_clients_are_refused_where_noise_is_required() {
    let node = TestNode::start(&[("RELAY_REQUIRE_NOISE_ENCRYPTION", "true")]).await;
    let mut plain = TestMailbox::attempt(node.public, &json!({"type": "Handshake", "client_id": id('a')})).await;
    plain.ended().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_too_large_for_noise_waits_for_a_plain_connection_and_delays_no_other() {
    let node = TestNode::start(&[]).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let big = vec![255; 30_000];
    sender.store("big", &id('b'), &big).await;
    sender.store("small", &id('b'), b"small").await;
    let mut sealed = NoiseClient::connect(&node, &id('b')).await;
    assert_eq!(sealed.receive().await["payload"]["ciphertext"], json!(b"small"));
    sender.expect_status("small", "Delivered").await;
    let mut plain = TestMailbox::plain(node.public, &id('b')).await;
    plain.expect_blob(&big).await;
    sender.expect_status("big", "Delivered").await;
}
