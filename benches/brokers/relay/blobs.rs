//! The messages of senders and recipients of blobs.

use std::sync::LazyLock;

use anyhow::ensure;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use jiff::Timestamp;
use memchr::memmem::{self, Finder};
use serde_json::{Value, json};

use crate::brokers::client::{Client, Outbox, Pair, Protocol, Requester, Socket, unexpected};
use crate::brokers::messages::{self, Template, blob, digits, string_after};
use crate::brokers::websocket::BINARY;
use crate::servers::Server;

static MESSAGE_ID: LazyLock<Finder> = LazyLock::new(|| Finder::new(r#""message_id":""#));
static STATUS: LazyLock<Finder> = LazyLock::new(|| Finder::new(r#""status":""#));

/// The number of blobs that a sender without the `raw` extension encodes as JSON arrays in advance. The number is
/// prime, so that each mailbox cycles through all of them.
const ARRAYS: usize = 251;

/// Connects a sender without extensions, whose recipients are offline.
pub async fn sender_alone(node: &Server, name: &str, bytes: usize) -> anyhow::Result<Pair> {
    let id = name.repeat(4);
    let handshake = json!({"type": "Handshake", "client_id": id});
    let socket = connect(node, &handshake, "HandshakeAck").await?;
    let sender = Sender {
        heads: messages::mailboxes(name).map(|mailbox| update_head(name, &id, &mailbox)).collect(),
        contents: Contents::Arrays((0..ARRAYS).map(|_| serde_json::to_vec(blob(bytes))).collect::<Result<_, _>>()?),
    };
    Ok(Pair { requester: (socket, Box::new(sender)), responder: None })
}

/// Connects a sender and its recipient.
pub async fn pair(first: &Server, last: &Server, name: &str, bytes: usize) -> anyhow::Result<Pair> {
    let key = Ed25519KeyPair::generate()?;
    let requester = sender_to(first, name, &key, bytes).await?;
    let receiving = connect(last, &handshake_with_proof(&key), "CaughtUp").await?;
    Ok(Pair { requester, responder: Some((receiving, Box::new(Recipient::new(name, bytes)))) })
}

/// Connects a sender that proves a new key, and writes to the mailbox of `recipient`.
pub async fn sender_to(
    node: &Server,
    name: &str,
    recipient: &Ed25519KeyPair,
    bytes: usize,
) -> anyhow::Result<Client<dyn Requester>> {
    let key = Ed25519KeyPair::generate()?;
    let socket = connect(node, &handshake_with_proof(&key), "CaughtUp").await?;
    let head = update_head(name, &hex::encode(key.public_key()), &hex::encode(recipient.public_key()));
    Ok((socket, Box::new(Sender { heads: vec![head], contents: Contents::Raw { bytes } })))
}

/// Builds a handshake that proves `key`, asks for both extensions and writes to keys, as the JavaScript library does.
pub fn handshake_with_proof(key: &Ed25519KeyPair) -> Value {
    let (nonce, now) = (rand::random::<[u8; 32]>(), Timestamp::now().as_second());
    let id = hex::encode(key.public_key());
    json!({
        "type": "Handshake",
        "client_id": id,
        "identity_public_key": id,
        "nonce": hex::encode(nonce),
        "timestamp": now,
        "signature": hex::encode(key.sign(&[&nonce[..], &now.to_be_bytes()].concat())),
        "features": ["answers", "raw"],
        "to_keys": true,
    })
}

/// Connects, and queues a handshake.
pub async fn open(node: &Server, handshake: &Value) -> anyhow::Result<Socket> {
    let mut socket = Socket::open(node, "/").await?;
    let head = envelope_head("handshake");
    push_frame(&mut socket.outbox, [head.as_bytes(), handshake.to_string().as_bytes(), b"}"], &[]);
    Ok(socket)
}

/// Sends a handshake, and waits for a frame of the type `awaited`.
pub async fn connect(node: &Server, handshake: &Value, awaited: &str) -> anyhow::Result<Socket> {
    let mut socket = open(node, handshake).await?;
    socket.exchange(|message, _| Ok(memmem::find(message, awaited.as_bytes()).is_some().into())).await?;
    Ok(socket)
}

/// The JSON of a frame up to its payload.
fn envelope_head(id: &str) -> String {
    format!(r#"{{"version":1,"message_id":"{id}","timestamp":1771000000,"payload":"#)
}

/// The JSON of a blob up to its contents.
fn update_head(name: &str, sender: &str, recipient: &str) -> Template {
    let head = envelope_head(&messages::id(name));
    Template::new(format!(r#"{head}{{"type":"EncryptedUpdate","recipient_id":"{recipient}","sender_id":"{sender}""#))
}

/// Queues a frame: the length of the JSON, its parts, and the raw contents.
fn push_frame<const PARTS: usize>(outbox: &mut Outbox, json: [&[u8]; PARTS], raw: &[u8]) {
    let length = json.iter().map(|part| part.len() as u32).sum::<u32>().to_be_bytes();
    outbox.push(BINARY, &[&[&length[..]], &json[..], &[raw]].concat());
}

enum Contents {
    Arrays(Vec<Vec<u8>>),
    Raw { bytes: usize },
}

struct Sender {
    /// For each mailbox, the JSON that precedes a blob's contents.
    heads: Vec<Template>,
    contents: Contents,
}

impl Requester for Sender {
    fn request(&mut self, number: usize, outbox: &mut Outbox) {
        let mailbox = number % self.heads.len();
        let head = self.heads[mailbox].fill(digits(number));
        match &self.contents {
            Contents::Arrays(arrays) => {
                push_frame(outbox, [head, br#","ciphertext":"#, &arrays[number % ARRAYS], b"}}"], &[]);
            }
            Contents::Raw { bytes } => push_frame(outbox, [head, b"}}"], blob(*bytes)),
        }
    }
}

impl Protocol for Sender {
    fn read(&mut self, message: &[u8], _: &mut Outbox) -> anyhow::Result<usize> {
        match string_after(&STATUS, message)? {
            b"Stored" => Ok(1),
            b"Delivered" | b"ReceivedByRecipient" => Ok(0),
            _ => Err(unexpected(message)),
        }
    }
}

pub struct Recipient {
    /// The JSON of an acknowledgment up to the id of the blob.
    head: Template,
    received: usize,
    bytes: usize,
}

impl Recipient {
    /// Creates a recipient that checks that each blob is `bytes` long, and acknowledges it.
    pub fn new(name: &str, bytes: usize) -> Self {
        let head = Template::new(envelope_head(&messages::id(name)) + r#"{"type":"Acknowledgment","message_id":""#);
        Self { head, received: 0, bytes }
    }
}

impl Protocol for Recipient {
    fn read(&mut self, message: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize> {
        let (length, rest) = message.split_first_chunk().ok_or_else(|| unexpected(message))?;
        ensure!(rest.len() == u32::from_be_bytes(*length) as usize + self.bytes, unexpected(message));
        let (head, id) = (self.head.fill(digits(self.received)), string_after(&MESSAGE_ID, rest)?);
        push_frame(outbox, [head, id, br#"","status":"ReceivedByRecipient"}}"#], &[]);
        self.received += 1;
        Ok(1)
    }
}
