//! A server that makes the system calls that the relay's protocols need, and does next to nothing else.
//!
//! A single thread runs an event loop. It reads once from each ready socket, syncs the log if there are new blobs, and
//! then writes each socket's pending output with one call. `router` decides what is written. Two nodes share one TCP
//! connection without TLS.

mod router;

use std::io::ErrorKind::WouldBlock;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::Duration;

use anyhow::{Context, ensure};
use foldhash::HashMap;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use tokio_tungstenite::tungstenite::handshake::server::{Callback, ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::{accept_hdr, client};

use super::{Broker, Kind, Work, websocket};
use crate::servers::{Server, local};
use router::{Address, Router};

/// The command-line argument that makes the benchmark's binary run as the bare server.
pub const COMMAND: &str = "bare";

/// A handshake blocks the thread, which does no harm because clients connect before a round.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The minimum free space in the buffer for one read.
const READ_BYTES: usize = 64 << 10;

/// The maximum number of sockets that are read before the pending output is written.
const EVENTS: usize = 1024;

impl Broker {
    pub fn bare(work: Work) -> anyhow::Result<Self> {
        ensure!(work.nodes() <= 2, "the bare server has only one link");
        let mut nodes = vec![Server::own("the bare server", &[COMMAND])?];
        if work.nodes() == 2 {
            nodes.push(Server::own("the bare server", &[COMMAND, &nodes[0].url.authority()])?);
        }
        Ok(Self { name: "bare".to_owned(), kind: Kind::Bare, nodes })
    }
}

/// Runs the server on this loopback port. The second node of a pair is given `first_node`, and connects to it.
pub fn serve(port: u16, first_node: Option<&str>) -> anyhow::Result<()> {
    let epoll = Epoll::new(EpollCreateFlags::empty())?;
    let mut node = Node { epoll, connections: HashMap::default(), router: Router::new()? };
    if let Some(address) = first_node {
        let tcp = TcpStream::connect(address)?;
        client(format!("ws://{address}/link"), tcp.try_clone()?).context("cannot link to the first node")?;
        node.add(tcp, Address::LINK)?;
    }
    let listener = TcpListener::bind(local(port))?;
    node.epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, token(&listener)))?;
    let mut events = [EpollEvent::empty(); EVENTS];
    loop {
        let count = match node.epoll.wait(&mut events, EpollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            count => count?,
        };
        for event in &events[..count] {
            if event.data() == token(&listener) {
                node.accept(&listener)?;
            } else if event.events() != EpollFlags::EPOLLOUT {
                node.read(event.data())?;
            }
        }
        node.router.flush(|token, bytes| {
            let connection = node.connections.get_mut(&token).context("a route has no connection")?;
            connection.write(bytes, &node.epoll)
        })?;
    }
}

/// Identifies a socket in events and routes.
type Token = u64;

fn token(socket: &impl AsRawFd) -> Token {
    socket.as_raw_fd() as Token
}

struct Node {
    epoll: Epoll,
    connections: HashMap<Token, Connection>,
    router: Router,
}

impl Node {
    fn accept(&mut self, listener: &TcpListener) -> anyhow::Result<()> {
        let (tcp, _) = listener.accept()?;
        tcp.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let mut address = None;
        let is_websocket = accept_hdr(&tcp, ReadAddress(&mut address)).is_ok();
        match address {
            Some(address) if is_websocket => self.add(tcp, address),
            // The benchmark's probe for an open port connects without sending a handshake.
            _ => Ok(()),
        }
    }

    fn add(&mut self, tcp: TcpStream, address: Address) -> anyhow::Result<()> {
        tcp.set_nodelay(true)?;
        tcp.set_nonblocking(true)?;
        let (token, interest) = (token(&tcp), EpollFlags::EPOLLIN);
        self.epoll.add(&tcp, EpollEvent::new(interest, token))?;
        self.router.add(address, token);
        let buffer = vec![0; READ_BYTES];
        self.connections.insert(token, Connection { tcp, address, interest, buffer, filled: 0, messages: 0 });
        Ok(())
    }

    fn read(&mut self, token: Token) -> anyhow::Result<()> {
        let connection = self.connections.get_mut(&token).context("an event has no connection")?;
        match connection.tcp.read(&mut connection.buffer[connection.filled..]) {
            Ok(bytes @ 1..) => connection.route(bytes, &mut self.router)?,
            Err(error) if error.kind() == WouldBlock => {}
            Ok(0) | Err(_) => {
                self.router.remove(connection.address);
                self.connections.remove(&token);
            }
        }
        Ok(())
    }
}

/// Takes the address of a client from the URL of its handshake.
struct ReadAddress<'a>(&'a mut Option<Address>);

impl Callback for ReadAddress<'_> {
    fn on_request(self, request: &Request, response: Response) -> Result<Response, ErrorResponse> {
        *self.0 = Address::of(request.uri());
        Ok(response)
    }
}

struct Connection {
    tcp: TcpStream,
    address: Address,
    interest: EpollFlags,
    /// The first `filled` bytes have been read but not yet routed.
    buffer: Vec<u8>,
    filled: usize,
    messages: usize,
}

impl Connection {
    /// Accounts for `bytes` newly read bytes, and passes every complete message to the router.
    fn route(&mut self, bytes: usize, router: &mut Router) -> anyhow::Result<()> {
        let (mut start, end) = (0, self.filled + bytes);
        while let Some(frame) = websocket::read(&mut self.buffer[start..end])? {
            match self.messages {
                0 => router.receive_first(self.address, frame.payload)?,
                _ => router.receive(self.address, frame.payload)?,
            }
            self.messages += 1;
            start += frame.bytes;
        }
        self.buffer.copy_within(start..end, 0);
        self.filled = end - start;
        self.buffer.resize(self.buffer.len().max(self.filled + READ_BYTES), 0);
        Ok(())
    }

    /// Makes one write call, and returns how many bytes the caller may discard. If some are left, epoll will report
    /// when the socket is writable again.
    fn write(&mut self, bytes: &[u8], epoll: &Epoll) -> anyhow::Result<usize> {
        let written = match self.tcp.write(bytes) {
            Ok(written) => written,
            Err(error) if error.kind() == WouldBlock => 0,
            // The next read removes a broken connection.
            Err(_) => bytes.len(),
        };
        let is_full = written < bytes.len();
        if is_full != self.interest.contains(EpollFlags::EPOLLOUT) {
            self.interest.toggle(EpollFlags::EPOLLOUT);
            epoll.modify(&self.tcp, &mut EpollEvent::new(self.interest, token(&self.tcp)))?;
        }
        Ok(written)
    }
}
