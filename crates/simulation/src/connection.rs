//! A client's connection to a node. It speaks the mailbox protocol as the manual describes it, with both extensions.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use rand::seq::IteratorRandom;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use turmoil::net::TcpStream;

use crate::machine;
use crate::node::CLIENT_PORT;
use crate::world::World;

/// How long a client waits for a node before it tries another.
pub const PATIENCE: Duration = Duration::from_secs(15);

pub struct Frame {
    pub id: String,
    pub payload: Value,
    pub contents: Bytes,
}

impl Frame {
    /// A field of the payload, or the empty text.
    pub fn text(&self, field: &str) -> &str {
        self.payload[field].as_str().unwrap_or_default()
    }
}

pub struct Connection {
    pub node: usize,
    tcp: TcpStream,
    unread: BytesMut,
}

impl Connection {
    /// Connects to a node that is ready, usually in the user's own region, and proves the user's key. The handshake
    /// also gets the fields of `more`.
    pub async fn open(world: &World, user: usize, mut more: Value) -> Option<Self> {
        let opening = async {
            let (mut this, user) = (Self::dial(world, user).await?, &world.users[user]);
            let mut handshake = Self::handshake(&user.id);
            handshake.as_object_mut()?.append(more.as_object_mut()?);
            let mut first = handshake.clone();
            first["identity_public_key"] = json!(user.id);
            first["nonce"] = json!(hex::encode([&b"challenge"[..], &[0; 23]].concat()));
            (first["timestamp"], first["signature"]) = (json!(0), json!(hex::encode([0; 64])));
            let challenge = hex::decode(this.ask(first, &[]).await?.text("challenge")).ok()?;
            let signature = user.key.sign(&[&b"waystation mailbox challenge"[..], &challenge].concat());
            handshake["signature"] = json!(hex::encode(signature));
            (this.ask(handshake, &[]).await?.text("type") == "HandshakeAck").then_some(this)
        };
        timeout(PATIENCE, opening).await.ok()?
    }

    /// Connects without a handshake.
    pub async fn dial(world: &World, user: usize) -> Option<Self> {
        let region = rand::random_ratio(3, 4).then_some(world.users[user].home);
        let ready = world.nodes.iter().filter(|node| !node.is_in_memory && node.process.borrow().is_some());
        let next = world.users[user].next_node.take().and_then(|next| ready.clone().find(|node| node.number == next));
        let any = || ready.filter(|node| region.is_none_or(|it| it == node.region)).choose(&mut rand::rng());
        let node = next.or_else(any)?;
        let mut tcp = timeout(PATIENCE, TcpStream::connect((node.machine.ip, CLIENT_PORT))).await.ok()?.ok()?;
        tcp.write_u8(user as u8 + 1).await.ok()?;
        Some(Self { node: node.number, tcp, unread: BytesMut::new() })
    }

    /// A handshake that proves nothing.
    pub fn handshake(id: &str) -> Value {
        json!({ "type": "Handshake", "client_id": id, "features": ["answers", "raw"], "to_keys": true })
    }

    /// Returns `None` if the connection has ended, as the other methods do.
    pub async fn send(&mut self, id: &str, payload: Value, contents: &[u8]) -> Option<()> {
        let timestamp = machine::wall_clock().0 / 1000;
        let json = json!({ "version": 1, "message_id": id, "timestamp": timestamp, "payload": payload }).to_string();
        let mut bytes = Vec::new();
        prost::encode_length_delimiter(4 + json.len() + contents.len(), &mut bytes).ok()?;
        bytes.extend([&(json.len() as u32).to_be_bytes(), json.as_bytes(), contents].concat());
        self.tcp.write_all(&bytes).await.ok()
    }

    /// Waits for the next frame. The future can be dropped without losing one.
    pub async fn next(&mut self) -> Option<Frame> {
        loop {
            let mut rest = &self.unread[..];
            if let Some(length) = prost::decode_length_delimiter(&mut rest).ok().filter(|it| *it <= rest.len()) {
                self.unread.advance(prost::length_delimiter_len(length));
                let mut contents = self.unread.split_to(length).freeze();
                let json_bytes = contents.get_u32() as usize;
                let mut json: Value = serde_json::from_slice(&contents.split_to(json_bytes)).ok()?;
                let id = json["message_id"].as_str()?.to_owned();
                let frame = Frame { id, payload: json["payload"].take(), contents };
                return (frame.text("type") != "Close").then_some(frame);
            }
            self.unread.reserve(8192);
            self.tcp.read_buf(&mut self.unread).await.ok().filter(|read| *read > 0)?;
        }
    }

    /// Sends a request, and waits for the next frame that is neither a receipt nor the end of a backlog.
    pub async fn ask(&mut self, payload: Value, contents: &[u8]) -> Option<Frame> {
        self.send(&new_id(), payload, contents).await?;
        loop {
            let frame = timeout(PATIENCE, self.next()).await.ok()??;
            let is_receipt = matches!(frame.text("status"), "Delivered" | "ReceivedByRecipient");
            if !is_receipt && frame.text("type") != "CaughtUp" {
                return Some(frame);
            }
        }
    }
}

pub fn new_id() -> String {
    format!("r{:x}", rand::random::<u64>())
}
