//! A mailbox client that builds every frame itself.

use std::net::{IpAddr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use waystation::crypto::ed25519::SigningKey;
use waystation::platform::time::now;

use super::vault::key;
use super::{Socket, TestNode};

/// A client or device id: 64 times the digit.
pub fn id(digit: char) -> String {
    digit.to_string().repeat(64)
}

/// A frame: the length, big-endian, then JSON.
pub fn frame(message_id: &str, payload: &Value) -> Vec<u8> {
    let json = json!({"version": 1, "message_id": message_id, "timestamp": 1_771_000_001, "payload": payload});
    prefixed(&json.to_string())
}

/// The length, then `json` as it is.
pub fn prefixed(json: &str) -> Vec<u8> {
    [&u32::try_from(json.len()).unwrap().to_be_bytes(), json.as_bytes()].concat()
}

/// A handshake of the client that has the key of `seed`, with its proof.
pub fn proof(seed: u8) -> Value {
    proof_by(&key(seed))
}

/// The same with any key.
pub fn proof_by(key: &SigningKey) -> Value {
    let nonce = rand::random::<[u8; 32]>();
    let timestamp = now().0 / 1000;
    let signature = key.sign(&[&nonce[..], &timestamp.to_be_bytes()].concat());
    let name = hex::encode(key.public_key().0);
    json!({
        "type": "Handshake", "client_id": name, "identity_public_key": name, "nonce": hex::encode(nonce),
        "signature": hex::encode(signature), "timestamp": timestamp,
    })
}

/// Id of the client that has the key of `seed`.
pub fn proven_id(seed: u8) -> String {
    hex::encode(key(seed).public_key().0)
}

/// `object` with `more` members.
pub fn with(mut object: Value, more: Value) -> Value {
    object.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    object
}

/// A message between two devices of a client.
pub fn device_message(client: &str, from: &str, to: &str, version: u64) -> Value {
    json!({
        "type": "DeviceSyncMessage", "identity_id": client, "target_device_id": to, "sender_device_id": from,
        "encrypted_payload": [version], "version": version,
    })
}

/// A connection of a mailbox client; everything else about it is [`Socket`]'s.
pub struct TestMailbox {
    socket: Socket,
}

impl TestMailbox {
    /// Connects at `/`, and sends nothing yet.
    pub async fn silent(address: SocketAddr) -> Self {
        Self { socket: Socket::open(address, "/", None).await.unwrap() }
    }

    /// Connects and sends a handshake with these members.
    pub async fn attempt(address: SocketAddr, handshake: &Value) -> Self {
        let mut this = Self::silent(address).await;
        this.send_message("h", handshake).await;
        this
    }

    /// The same, and expects the acknowledgment.
    pub async fn with(address: SocketAddr, handshake: &Value) -> Self {
        let mut this = Self::attempt(address, handshake).await;
        this.expect_type("HandshakeAck").await;
        this
    }

    /// A client without proof of a key.
    pub async fn plain(address: SocketAddr, client: &str) -> Self {
        Self::with(address, &json!({"type": "Handshake", "client_id": client})).await
    }

    /// The same, from another loopback address.
    pub async fn plain_from(address: SocketAddr, client: &str, source: IpAddr) -> Self {
        Self::with_from(address, &json!({"type": "Handshake", "client_id": client}), source).await
    }

    async fn with_from(address: SocketAddr, handshake: &Value, source: IpAddr) -> Self {
        let mut this = Self { socket: Socket::open(address, "/", Some(source)).await.unwrap() };
        this.send_message("h", handshake).await;
        this.expect_type("HandshakeAck").await;
        this
    }

    /// A client whose deliveries are not reported to senders.
    pub async fn quiet(address: SocketAddr, client: &str) -> Self {
        Self::with(address, &json!({"type": "Handshake", "client_id": client, "suppress_presence": true})).await
    }

    /// A client with a device.
    pub async fn device(address: SocketAddr, client: &str, device: &str) -> Self {
        Self::with(address, &json!({"type": "Handshake", "client_id": client, "device_id": device})).await
    }

    /// A client that proves the key of `seed`.
    pub async fn proven(address: SocketAddr, seed: u8) -> Self {
        Self::with(address, &proof(seed)).await
    }

    /// The same, from another loopback address.
    pub async fn proven_from(address: SocketAddr, seed: u8, source: IpAddr) -> Self {
        Self::with_from(address, &proof(seed), source).await
    }

    /// Sends a message.
    pub async fn send_message(&mut self, message_id: &str, payload: &Value) {
        self.send_bytes(frame(message_id, payload)).await;
    }

    /// Sends a binary message.
    pub async fn send_bytes(&mut self, bytes: Vec<u8>) {
        self.socket.send_raw(Message::Binary(bytes.into())).await;
    }

    /// Sends a blob.
    pub async fn update(&mut self, message_id: &str, recipient: &str, blob: &[u8]) {
        let update =
            json!({"type": "EncryptedUpdate", "recipient_id": recipient, "sender_id": "S", "ciphertext": blob});
        self.send_message(message_id, &update).await;
    }

    /// Sends a blob and expects that it is stored.
    pub async fn store(&mut self, message_id: &str, recipient: &str, blob: &[u8]) {
        self.update(message_id, recipient, blob).await;
        self.expect_status(message_id, "Stored").await;
    }

    /// Acknowledges the blob with this id.
    pub async fn acknowledge(&mut self, blob: &str, status: &str) {
        self.send_message("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": status})).await;
    }

    /// The next message, whose prefix must be right.
    pub async fn next_message(&mut self) -> Value {
        let frame = self.socket.next_binary().await;
        assert_eq!(frame[..4], u32::try_from(frame.len() - 4).unwrap().to_be_bytes());
        serde_json::from_slice(&frame[4..]).unwrap()
    }

    /// The next message, which must be of this type.
    pub async fn expect_type(&mut self, kind: &str) -> Value {
        let message = self.next_message().await;
        assert_eq!(message["payload"]["type"], kind, "{message}");
        message
    }

    /// The next message must report this status of the message.
    pub async fn expect_status(&mut self, message_id: &str, status: &str) {
        let message = self.expect_type("Acknowledgment").await;
        let reported = (&message["payload"]["message_id"], &message["payload"]["status"]);
        assert_eq!(reported, (&json!(message_id), &json!(status)));
    }

    /// The next message must deliver that blob; returns its id.
    pub async fn expect_blob(&mut self, blob: &[u8]) -> String {
        let message = self.expect_type("EncryptedUpdate").await;
        assert_eq!(message["payload"]["ciphertext"], json!(blob));
        message["message_id"].as_str().unwrap().to_owned()
    }

    /// The next messages must deliver these blobs, in this order; returns their ids.
    pub async fn expect_blobs(&mut self, blobs: &[Vec<u8>]) -> Vec<String> {
        let mut ids = Vec::new();
        for blob in blobs {
            ids.push(self.expect_blob(blob).await);
        }
        ids
    }

    /// Proves that the relay has handled all messages so far, and has nothing else to send.
    pub async fn settle(&mut self) {
        self.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": []})).await;
        self.expect_type("RecoveryProofResponse").await;
    }

    /// Empties the mailbox; returns how many blobs it had.
    pub async fn purge(&mut self) -> u64 {
        self.send_message("p", &json!({"type": "PurgeRequest"})).await;
        self.expect_type("PurgeResponse").await["payload"]["blobs_deleted"].as_u64().unwrap()
    }

    /// Empties the mailboxes of the client and of its devices on all nodes, which must delete this many blobs and
    /// messages.
    pub async fn purge_everywhere(&mut self, blobs: u64, device_messages: u64) {
        let begun = Instant::now();
        self.send_message("p", &json!({"type": "PurgeRequest", "include_device_sync": true})).await;
        let answer = self.expect_type("PurgeResponse").await["payload"].clone();
        let counts_all = answer["blobs_deleted"] == blobs && answer["device_sync_deleted"] == device_messages;
        // After two seconds, the relay answers without the counts of slow nodes.
        assert!(counts_all || begun.elapsed() >= Duration::from_secs(2), "{answer}");
    }

    /// Closes politely, and waits for the relay's side.
    pub async fn close(self) {
        self.socket.close().await;
    }
}

impl Deref for TestMailbox {
    type Target = Socket;

    fn deref(&self) -> &Socket {
        &self.socket
    }
}

impl DerefMut for TestMailbox {
    fn deref_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }
}

/// Stores more blobs for `recipient` than a session remembers to have sent; returns their bodies.
pub async fn store_backlog(node: &TestNode, recipient: &str) -> Vec<Vec<u8>> {
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    let bodies: Vec<_> = (0..300_u32).map(|number| number.to_be_bytes().to_vec()).collect();
    for (number, body) in bodies.iter().enumerate() {
        sender.store(&format!("backlog {number}"), recipient, body).await;
    }
    bodies
}

/// Has the first node deliver a blob that only the second one stores. Returns the recipient and the blob's id.
pub async fn deliver_from_second(nodes: &[TestNode]) -> (TestMailbox, String) {
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    (recipient, blob)
}

/// Stores another blob for that recipient on the second node, if there is one. The first one must deliver it, and
/// nothing else.
pub async fn expect_only_new(nodes: &[TestNode]) {
    let mut sender = TestMailbox::plain(nodes.get(1).unwrap_or(&nodes[0]).public, &id('d')).await;
    sender.store("new", &id('b'), b"new").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.expect_blob(b"new").await;
    recipient.settle().await;
}

/// Makes a node announce release 0.6.0, so that it knows a retry by its id alone, as all releases up to that one did.
pub async fn pose_as_release_0_6(node: &TestNode) {
    node.node().membership.announce_version("0.6.0").await;
    let is_announced = || node.node().cluster.view.borrow().members.values().any(|it| it.info.version == "0.6.0");
    super::until("the node's view has the version", is_announced).await;
}
