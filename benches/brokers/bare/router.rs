//! Decides what the bare server writes. Messages are forwarded unchanged, and the server's own answers are constants
//! about as long as the relay's answers. The queues need no limit, because clients have a bounded number of messages in
//! flight.

use std::fs::File;
use std::io::{Seek, Write};
use std::mem;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use foldhash::HashMap;
use http::Uri;

use super::Token;
use crate::brokers::websocket::{self, BINARY, TEXT};

const ACK: &str = concat!(
    r#"{"type":"ack","payload":{"request_id":"req_00112233445566778899aabbccddeeff","accepted":true},"#,
    r#""timestamp":"2026-01-02T03:04:06.010Z"}"#,
);

/// The start of a receipt, up to its status. The length prefix is zero, because the benchmark's clients ignore it.
const RECEIPT: &str = concat!(
    "\0\0\0\0",
    r#"{"version":1,"message_id":"00112233-4455-6677-8899-aabbccddeeff","timestamp":1771000000,"payload":"#,
    r#"{"type":"Acknowledgment","message_id":"req_00112233445566778899aabbccddeeff","status":"#,
);

/// The answer to a mailbox handshake. It contains just the words that the clients search for.
const WELCOME: &[u8] = b"HandshakeAck CaughtUp";

/// Tells the sender's node that a blob was delivered. Any other message for a sender is an acknowledgment.
const DELIVERED: &[u8] = b"delivered";

/// A client counts as busy if the interval between its messages is shorter than this.
const BUSY: Duration = Duration::from_millis(50);

/// The log is emptied at this length, so that it does not fill the disk.
const MAX_LOG_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Role {
    Agent,
    Vault,
    Sender,
    Recipient,
    Link,
}

/// The URL path of each client role. The order must match `Role`, because the link encodes a role as its index.
const PATHS: [(&str, Role); 4] =
    [("/ws-client", Role::Agent), ("/ws", Role::Vault), ("/sender", Role::Sender), ("/recipient", Role::Recipient)];

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Address {
    role: Role,
    pair: u64,
}

impl Address {
    pub const LINK: Self = Self { role: Role::Link, pair: 0 };

    pub fn of(url: &Uri) -> Option<Self> {
        if url.path() == "/link" {
            return Some(Self::LINK);
        }
        let (_, role) = PATHS.into_iter().find(|(path, _)| *path == url.path())?;
        Some(Self { role, pair: u64::from_str_radix(url.query()?, 16).ok()? })
    }

    /// Splits a message from the other node into its destination address and its payload.
    fn split_from(message: &[u8]) -> Option<(Self, &[u8])> {
        let ([role, pair @ ..], rest) = message.split_first_chunk::<9>()?;
        let (_, role) = *PATHS.get(usize::from(*role))?;
        Some((Self { role, pair: u64::from_be_bytes(*pair) }, rest))
    }
}

struct Route {
    token: Token,
    unwritten: Vec<u8>,
    /// Acknowledgments that are held back to be written together with the client's next message.
    held: Vec<u8>,
    busy_until: Instant,
}

pub struct Router {
    routes: HashMap<Address, Route>,
    /// The routes that have something to write.
    ready: Vec<Address>,
    log: File,
    log_bytes: usize,
    unsynced: Vec<u8>,
}

impl Router {
    pub fn new() -> anyhow::Result<Self> {
        let log = File::create_new("blobs.log").context("cannot create blobs.log")?;
        Ok(Self { routes: HashMap::default(), ready: Vec::new(), log, log_bytes: 0, unsynced: Vec::new() })
    }

    pub fn add(&mut self, address: Address, token: Token) {
        self.routes
            .insert(address, Route { token, unwritten: Vec::new(), held: Vec::new(), busy_until: Instant::now() });
    }

    pub fn remove(&mut self, address: Address) {
        self.routes.remove(&address);
    }

    /// Handles the first message of a connection, which for most roles is a registration or a handshake.
    pub fn receive_first(&mut self, from: Address, message: &[u8]) -> anyhow::Result<()> {
        match from.role {
            Role::Vault => self.queue(from, &[ACK.as_bytes()]),
            Role::Sender | Role::Recipient => self.queue(from, &[WELCOME]),
            Role::Agent | Role::Link => self.receive(from, message)?,
        }
        Ok(())
    }

    pub fn receive(&mut self, from: Address, message: &[u8]) -> anyhow::Result<()> {
        match from.role {
            Role::Agent => {
                self.acknowledge(from);
                self.forward(Address { role: Role::Vault, ..from }, message);
            }
            Role::Vault => {
                self.acknowledge(from);
                self.forward(Address { role: Role::Agent, ..from }, message);
            }
            Role::Sender => {
                self.unsynced.extend_from_slice(message);
                self.queue(from, &[RECEIPT.as_bytes(), br#""Stored"}}"#]);
                self.forward(Address { role: Role::Recipient, ..from }, message);
            }
            Role::Recipient => self.forward(Address { role: Role::Sender, ..from }, message),
            Role::Link => {
                let Some((to, message)) = Address::split_from(message) else { bail!("a message has no destination") };
                self.deliver(to, message);
            }
        }
        Ok(())
    }

    /// Acknowledges a client's message. For a busy client, the acknowledgment is held back until the next message to
    /// that client, which saves a write. No timer flushes the last acknowledgment of a round, because no client waits
    /// for it.
    fn acknowledge(&mut self, client: Address) {
        let Some(route) = self.routes.get_mut(&client) else { return };
        let now = Instant::now();
        if now < mem::replace(&mut route.busy_until, now + BUSY) {
            websocket::write(&mut route.held, TEXT, None, &[ACK.as_bytes()]);
        } else {
            self.queue(client, &[ACK.as_bytes()]);
        }
    }

    fn forward(&mut self, to: Address, message: &[u8]) {
        if self.routes.contains_key(&to) {
            self.deliver(to, message);
        } else {
            self.queue(Address::LINK, &[&[to.role as u8], &to.pair.to_be_bytes(), message]);
        }
    }

    fn deliver(&mut self, to: Address, message: &[u8]) {
        match to.role {
            Role::Recipient => {
                self.queue(to, &[message]);
                self.forward(Address { role: Role::Sender, ..to }, DELIVERED);
            }
            Role::Sender if message == DELIVERED => self.queue(to, &[RECEIPT.as_bytes(), br#""Delivered"}}"#]),
            Role::Sender => {
                self.unsynced.extend_from_slice(message);
                self.queue(to, &[message]);
            }
            Role::Agent | Role::Vault | Role::Link => self.queue(to, &[message]),
        }
    }

    /// Queues a message for a client or the link. The message is dropped if the address is not connected, as with the
    /// offline recipients in the rows that measure only storing.
    fn queue(&mut self, to: Address, parts: &[&[u8]]) {
        let Some(route) = self.routes.get_mut(&to) else { return };
        if route.unwritten.is_empty() {
            self.ready.push(to);
        }
        route.unwritten.append(&mut route.held);
        let opcode = if matches!(to.role, Role::Agent | Role::Vault) { TEXT } else { BINARY };
        websocket::write(&mut route.unwritten, opcode, None, parts);
    }

    /// Syncs the log, and then passes each socket's pending bytes to `write`, which returns how many bytes it has
    /// written.
    pub fn flush(&mut self, mut write: impl FnMut(Token, &[u8]) -> anyhow::Result<usize>) -> anyhow::Result<()> {
        if !self.unsynced.is_empty() {
            self.sync().context("cannot write blobs.log")?;
        }
        for address in mem::take(&mut self.ready) {
            let Some(route) = self.routes.get_mut(&address) else { continue };
            let written = write(route.token, &route.unwritten)?;
            route.unwritten.drain(..written);
            if !route.unwritten.is_empty() {
                self.ready.push(address);
            }
        }
        Ok(())
    }

    fn sync(&mut self) -> std::io::Result<()> {
        if self.log_bytes >= MAX_LOG_BYTES {
            self.log.set_len(0)?;
            self.log.rewind()?;
            self.log_bytes = 0;
        }
        self.log.write_all(&self.unsynced)?;
        self.log_bytes += self.unsynced.len();
        self.unsynced.clear();
        self.log.sync_data()
    }
}
