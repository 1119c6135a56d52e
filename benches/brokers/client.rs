//! The WebSocket client that all sides of the benchmark share, and the traits through which each side supplies its own
//! protocol.

use anyhow::{bail, ensure};
use memchr::memmem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::handshake::client::generate_request;

use super::websocket::{self, BINARY, CLOSE, PING, PONG, TEXT};
use crate::servers::Server;

/// The minimum free space in the buffer for one read.
const READ_BYTES: usize = 32 << 10;

/// All frames use this WebSocket mask. It is not zero, so that servers cannot skip the work of unmasking.
const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

/// The way in which a client reacts to the server's messages.
pub trait Protocol: Send {
    /// Handles a message, and queues the replies to it. Returns the number of operations that the message completes for
    /// this client. A refusal by the server is an error.
    fn read(&mut self, message: &[u8], outbox: &mut Outbox) -> anyhow::Result<usize>;
}

/// The protocol of a client that begins operations: it sends requests, or blobs.
pub trait Requester: Protocol {
    /// Queues the request with this sequence number.
    fn request(&mut self, number: usize, outbox: &mut Outbox);
}

pub type Client<P> = (Socket, Box<P>);

/// A requester on the first node, and its responder or recipient on the last node. Loads that only store blobs have no
/// recipient.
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

    /// Writes the queued frames, and passes incoming messages to `read` until it reports a completed operation, as
    /// [`Protocol::read`] does. Returns the number of completed operations.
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
