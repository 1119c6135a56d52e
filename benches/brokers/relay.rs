//! The relay's side: its nodes, and the messages of agents, vaults and senders of blobs.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use tokio_tungstenite::tungstenite::Message;
use waystation::bench::frames::{self, Head};
use waystation::bench::identity::VaultIdentity;
use waystation::wire::vauchi::handshake::Handshake;
use waystation::wire::vauchi::incoming::Incoming;
use waystation::wire::vauchi::payload::{ClientPayload, EncryptedUpdate, Status};

use super::{Broker, Client, Kind, Requester, Responder, Socket, Work, blob, mailbox, payload, request_id};
use crate::servers::{Server, UNLIMITED_MAILBOXES, free_port, local};

impl Broker {
    /// Starts nodes of this binary, without limits. They have a secret, so their links use TLS.
    pub fn relay(binary: &Path, work: Work) -> anyhow::Result<Self> {
        let (secret, gossip) = (hex::encode(rand::random::<[u8; 32]>()), free_port()?);
        let common = [("RELAY_CLUSTER_SECRET", &*secret), ("RELAY_LOG_LEVEL", "error")];
        let start = |gossip, own: &[_]| Server::serve_with(binary, "the relay", gossip, &[&common, own].concat());
        let seed = local(gossip);
        let mut nodes = vec![start(gossip, &UNLIMITED_MAILBOXES)?];
        if let Work::Requests { nodes: count } = work {
            for _ in 1..count {
                nodes.push(start(free_port()?, &[("RELAY_CLUSTER_SEEDS", &seed)])?);
            }
        }
        Ok(Self { kind: Kind::Relay, nodes })
    }
}

struct Agent {
    vault: String,
    payload: String,
}

pub(super) async fn agent(node: &Server, vault: &str) -> anyhow::Result<Client<dyn Requester>> {
    Ok((Socket::open(node, "/ws-client").await?, Box::new(Agent { vault: vault.to_owned(), payload: payload() })))
}

impl Requester for Agent {
    fn request(&mut self, number: usize) -> Message {
        Message::text(frames::request(&self.vault, &request_id(&self.vault, number), &self.payload))
    }

    fn read(&mut self, message: &[u8], _: &mut Vec<Message>) -> anyhow::Result<usize> {
        Ok(usize::from(request_of(message, "response")?.is_some()))
    }
}

struct Vault {
    payload: String,
}

pub(super) async fn vault(node: &Server, name: &str) -> anyhow::Result<Client<dyn Responder>> {
    let mut socket = Socket::open(node, "/ws").await?;
    let registration = VaultIdentity::random(name)?.register_frame(&frames::now_text(), &rand::random());
    socket.send(Message::text(registration)).await?;
    request_of(&socket.next().await?, "request")?;
    Ok((socket, Box::new(Vault { payload: payload() })))
}

impl Responder for Vault {
    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<()> {
        replies.extend(request_of(message, "request")?.map(|id| Message::text(frames::response(id, &self.payload))));
        Ok(())
    }
}

/// Returns the request id of a frame of this kind, and `None` for an acknowledgment. Any other frame is an error.
fn request_of<'a>(message: &'a [u8], kind: &str) -> anyhow::Result<Option<&'a str>> {
    // The clients of NATS get no acknowledgments, so these take as little of the shared cores as possible.
    if message.starts_with(br#"{"type":"ack""#) {
        return Ok(None);
    }
    let text = str::from_utf8(message)?;
    let id = Head::read(text).filter(|head| head.kind == kind).and_then(|head| head.payload.request_id);
    id.map(Some).with_context(|| format!("the relay has sent {text}"))
}

struct Sender {
    name: String,
    client_id: String,
}

pub(super) async fn sender(node: &Server, name: &str) -> anyhow::Result<Client<dyn Requester>> {
    let (mut socket, client_id) = (Socket::open(node, "/").await?, name.repeat(4));
    socket.send(envelope(name, ClientPayload::Handshake(Handshake::plain(&client_id, None)))).await?;
    socket.next().await?;
    Ok((socket, Box::new(Sender { name: name.to_owned(), client_id })))
}

impl Requester for Sender {
    fn request(&mut self, number: usize) -> Message {
        let update = EncryptedUpdate {
            recipient_id: mailbox(&self.name, number).into(),
            sender_id: Some(self.client_id.as_str().into()),
            ciphertext: blob().into(),
        };
        envelope(&request_id(&self.name, number), ClientPayload::EncryptedUpdate(update))
    }

    fn read(&mut self, message: &[u8], _: &mut Vec<Message>) -> anyhow::Result<usize> {
        let ClientPayload::Acknowledgment(answer) = Incoming::decode(message)?.payload else {
            bail!("the relay has sent {}", String::from_utf8_lossy(message));
        };
        ensure!(answer.status == Status::Stored, "the relay has answered {:?}", answer.status);
        Ok(1)
    }
}

fn envelope(id: &str, payload: ClientPayload<'_>) -> Message {
    Message::Binary(Incoming { version: 1, message_id: id.into(), timestamp: 1_771_000_000, payload }.encode())
}
