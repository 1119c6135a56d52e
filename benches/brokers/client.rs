//! The connection of a client, which is the same for all sides, and the traits for the messages that differ.

use anyhow::{bail, ensure};
use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::handshake::client::generate_request;

use super::websocket::{self, BINARY, CLOSE, PING, PONG, TEXT};
use crate::servers::Server;

/// The least room for one read.
const READ_BYTES: usize = 32 << 10;

/// One mask serves all frames. It is not zero, so a server has the work of removing it.
const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

/// The protocol of any client.
pub trait Protocol: Send {
    /// Reads a message, and queues the replies to it. Returns the number of operations for which this client has now
    /// done its part. A refusal is an error.
    fn read(&mut self, message: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize>;
}

/// The protocol of a client that begins operations: it sends requests, or blobs.
pub trait Requester: Protocol {
    /// Queues the request of this number.
    fn request(&mut self, number: usize, outbox: &mut Outbox);
}

pub type Client<P> = (Socket, Box<P>);

/// A client at the first node, and its responder or recipient at the last. Stores have no recipient.
pub struct Pair {
    pub requester: Client<dyn Requester>,
    pub responder: Option<Client<dyn Protocol>>,
}

/// Frames that wait to be written.
#[derive(Default)]
pub struct Outbox {
    frames: Vec<u8>,
    ends: Vec<usize>,
}

impl Outbox {
    /// Queues one message that consists of `parts`.
    pub fn push(&mut self, opcode: u8, parts: &[&[u8]]) {
        websocket::write(&mut self.frames, opcode, Some(MASK), parts);
        self.ends.push(self.frames.len());
    }
}

pub struct Socket {
    tcp: TcpStream,
    unread: Vec<u8>,
    pub outbox: Outbox,
}

impl Socket {
    pub async fn open(node: &Server, path: &str) -> anyhow::Result<Self> {
        let mut tcp = TcpStream::connect(node.url.authority()).await?;
        tcp.set_nodelay(true)?;
        let (request, _) = generate_request(format!("{}{path}", node.address).into_client_request()?)?;
        tcp.write_all(&request).await?;
        let mut socket = Self { tcp, unread: Vec::new(), outbox: Outbox::default() };
        while socket.unread.len() < READ_BYTES {
            socket.fill().await?;
            if let Some(end) = memmem::find(&socket.unread, b"\r\n\r\n") {
                let response = String::from_utf8(socket.unread.drain(..end + 4).collect())?;
                ensure!(response.starts_with("HTTP/1.1 101"), "the server has refused a WebSocket: {response}");
                return Ok(socket);
            }
        }
        bail!("the server does not speak HTTP")
    }

    /// Writes each queued message with a system call of its own, as a browser does.
    pub async fn flush(&mut self) -> anyhow::Result<()> {
        let mut start = 0;
        for end in self.outbox.ends.drain(..) {
            self.tcp.write_all(&self.outbox.frames[start..end]).await?;
            start = end;
        }
        self.outbox.frames.clear();
        Ok(())
    }

    /// Writes what is queued, and passes messages to `read`, which is like [`Protocol::read`], until that has counted
    /// something. Returns the count.
    pub async fn exchange(
        &mut self,
        mut read: impl FnMut(&[u8], &mut Outbox) -> anyhow::Result<usize>,
    ) -> anyhow::Result<usize> {
        loop {
            let (mut consumed, mut count) = (0, 0);
            while let Some(frame) = websocket::read(&mut self.unread[consumed..])? {
                consumed += frame.bytes;
                match frame.opcode {
                    TEXT | BINARY => count += read(frame.payload, &mut self.outbox)?,
                    PING => self.outbox.push(PONG, &[frame.payload]),
                    CLOSE => bail!("the server has closed the connection: {}", frame.payload.escape_ascii()),
                    _ => {}
                }
            }
            self.unread.drain(..consumed);
            self.flush().await?;
            if count > 0 {
                return Ok(count);
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        self.unread.reserve(READ_BYTES);
        ensure!(self.tcp.read_buf(&mut self.unread).await? > 0, "the server has closed the connection");
        Ok(())
    }
}

/// The error for a message that the load should not have caused.
pub fn unexpected(message: &[u8]) -> anyhow::Error {
    anyhow::anyhow!("the server has sent {:.500}", String::from_utf8_lossy(message))
}
