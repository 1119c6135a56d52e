//! A mailbox client for tests that behaves like a new application: it asks for the extensions `answers` and `raw`.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;
use waystation::crypto::noise::{Initiator, KEY_BYTES, Transport};
use waystation::wire::vauchi::frame::NOISE_MAGIC;

use super::mailbox::{frame, with};
use super::{Socket, get};

/// Builds a handshake without a key proof. It suppresses delivery receipts, so that senders see only the answers to
/// their own messages.
pub fn handshake(client: &str) -> Value {
    json!({"type": "Handshake", "client_id": client, "suppress_presence": true})
}

/// Builds the JSON of a blob for `recipient`. The blob's contents follow the JSON as raw bytes.
pub fn update(recipient: &str) -> Value {
    json!({"type": "EncryptedUpdate", "recipient_id": recipient, "sender_id": "S"})
}

/// Connects, and completes a Noise handshake with the key that the node publishes.
pub async fn start_noise(address: SocketAddr) -> (Socket, Transport) {
    let key = get(address, "/pubkey").await.text;
    let key: [u8; KEY_BYTES] = URL_SAFE_NO_PAD.decode(key).unwrap().try_into().unwrap();
    let (initiator, start) = Initiator::start(&key).unwrap();
    let mut socket = Socket::open(address, "/", None).await.unwrap();
    socket.send_raw(Message::Binary([&NOISE_MAGIC[..], &start].concat().into())).await;
    let answer = socket.next_binary().await;
    assert_eq!((answer.len(), &answer[..3]), (51, &NOISE_MAGIC[..]));
    (socket, initiator.finish(&answer[3..]).unwrap())
}

/// A frame that the relay has sent.
pub struct Frame {
    /// The `message_id` of the envelope.
    pub id: String,
    /// The `payload` of the envelope.
    pub payload: Value,
    /// The raw bytes that follow the JSON.
    pub contents: Vec<u8>,
}

/// What carries the frames of a client.
pub trait Carrier {
    /// Sends one frame.
    async fn put(&mut self, frame: Vec<u8>);
    /// Waits for the next frame.
    async fn get(&mut self) -> Vec<u8>;
}

impl Carrier for Socket {
    async fn put(&mut self, frame: Vec<u8>) {
        self.send_raw(Message::Binary(frame.into())).await;
    }

    async fn get(&mut self) -> Vec<u8> {
        self.next_binary().await
    }
}

/// One connection of a mailbox client, with or without Noise.
pub struct Application<C = Socket> {
    /// The WebSocket, for tests that send invalid frames or expect a close.
    pub socket: C,
    noise: Option<Transport>,
}

impl Application {
    /// Connects and sends `handshake` with the message id `h`, without waiting for the answer. The client asks for both
    /// extensions, unless the handshake has its own `features`.
    pub async fn attempt(address: SocketAddr, handshake: Value) -> Self {
        Self::attempt_on(Socket::open(address, "/", None).await.unwrap(), handshake).await
    }

    /// Like [`Self::attempt`], but encrypts the connection with Noise.
    pub async fn attempt_over_noise(address: SocketAddr, handshake: Value) -> Self {
        let (socket, transport) = start_noise(address).await;
        Self { socket, noise: Some(transport) }.greet(handshake).await
    }

    /// Connects, and expects that the handshake is accepted.
    pub async fn open(address: SocketAddr, handshake: Value) -> Self {
        let mut this = Self::attempt(address, handshake).await;
        this.expect("HandshakeAck").await;
        this
    }

    /// Like [`Self::open`], but also expects `CaughtUp` as the next frame, so the mailbox must be empty.
    pub async fn idle(address: SocketAddr, handshake: Value) -> Self {
        let mut this = Self::open(address, handshake).await;
        this.expect("CaughtUp").await;
        this
    }
}

impl<C: Carrier> Application<C> {
    /// Like [`Self::attempt`], but uses a socket that is already open.
    pub async fn attempt_on(socket: C, handshake: Value) -> Self {
        Self { socket, noise: None }.greet(handshake).await
    }

    async fn greet(mut self, handshake: Value) -> Self {
        self.send("h", &with(json!({"features": ["answers", "raw"]}), handshake), b"").await;
        self
    }

    /// Sends a message, with `contents` as raw bytes after its JSON.
    pub async fn send(&mut self, id: &str, payload: &Value, contents: &[u8]) {
        let mut frame = [&frame(id, payload), contents].concat();
        if let Some(noise) = &mut self.noise {
            frame = noise.seal(&frame).unwrap();
        }
        self.socket.put(frame).await;
    }

    /// Waits for the next frame.
    pub async fn next(&mut self) -> Frame {
        let mut frame = self.socket.get().await;
        if let Some(noise) = &mut self.noise {
            frame = noise.open(&frame).unwrap();
        }
        let (prefix, rest) = frame.split_first_chunk().unwrap();
        let (json, contents) = rest.split_at(u32::from_be_bytes(*prefix) as usize);
        let mut message: Value = serde_json::from_slice(json).unwrap();
        let id = message["message_id"].as_str().unwrap().to_owned();
        Frame { id, payload: message["payload"].take(), contents: contents.to_vec() }
    }

    /// Waits for the next frame, and checks its type.
    pub async fn expect(&mut self, kind: &str) -> Frame {
        let frame = self.next().await;
        assert_eq!(frame.payload["type"], kind, "{}", frame.payload);
        frame
    }

    /// Sends a blob, and expects that it is stored.
    pub async fn store(&mut self, id: &str, recipient: &str, contents: &[u8]) {
        self.send(id, &update(recipient), contents).await;
        self.expect_stored(id).await;
    }

    /// Expects the next frame to confirm that the message `id` is stored.
    pub async fn expect_stored(&mut self, id: &str) {
        assert_eq!(self.next().await.payload, json!({"type": "Acknowledgment", "message_id": id, "status": "Stored"}));
    }

    /// Expects the next frame to deliver a blob with these contents as raw bytes.
    pub async fn expect_blob(&mut self, contents: &[u8]) -> Frame {
        let frame = self.expect("EncryptedUpdate").await;
        assert!(frame.contents == contents && frame.payload.get("ciphertext").is_none());
        frame
    }

    /// Expects the next frame to refuse the message `id` for this reason. Returns the payload of the refusal.
    pub async fn expect_refusal(&mut self, id: &str, reason: &str) -> Value {
        let payload = self.expect("Acknowledgment").await.payload;
        assert_eq!([&payload["message_id"], &payload["status"], &payload["reason"]], [id, "Failed", reason]);
        let may_pass = matches!(reason, "rate_limited" | "unavailable" | "subject_quota");
        assert_eq!(payload["retry_after_ms"].is_u64(), may_pass, "{payload}");
        payload
    }

    /// Sends a message, and expects that it is refused for this reason.
    pub async fn is_refused(&mut self, payload: &Value, contents: &[u8], reason: &str) -> Value {
        self.send("refused", payload, contents).await;
        self.expect_refusal("refused", reason).await
    }

    /// Reads the backlog up to `CaughtUp`. Returns the contents of the blobs, and either `complete` or the reason why
    /// the backlog is incomplete.
    pub async fn backlog(&mut self) -> (Vec<Vec<u8>>, String) {
        let mut blobs = Vec::new();
        loop {
            let Frame { payload, contents, .. } = self.next().await;
            if payload["type"] == "CaughtUp" {
                assert_eq!(payload["complete"], payload.get("reason").is_none());
                return (blobs, payload["reason"].as_str().unwrap_or("complete").to_owned());
            }
            blobs.push(contents);
        }
    }

    /// Sends a ping and expects the pong as the next frame. This shows that the relay has handled all earlier messages,
    /// and had nothing else to send.
    pub async fn ping(&mut self) {
        self.send("ping", &json!({"type": "Ping"}), b"").await;
        assert_eq!(self.expect("Pong").await.id, "ping");
    }
}
