//! One load generator for the relay and for NATS. Only the messages differ: `relay` and `nats` write and read them.

mod nats;
mod relay;

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use futures::future::{select_all, try_join_all};
use futures::{SinkExt, StreamExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};
use waystation::bench::process::usage;

use crate::servers::{START_TIMEOUT, Server};

pub use nats::Nats;

/// Bytes of a blob, and of the encrypted payload of a request or response.
const PAYLOAD_BYTES: usize = 256;

/// Mailboxes, or subjects, that each storing client writes to in turn.
const MAILBOXES: usize = 100;

/// Longest time that a round may take beyond its length, for connecting and for the last answers.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub enum Work {
    /// Requests from clients at the first node, each with a responder of its own at the last.
    Requests { nodes: usize },
    /// Blobs that one node syncs to disk before it answers.
    Stores,
}

#[derive(Clone, Copy)]
pub struct Load {
    pub work: Work,
    pub clients: usize,
    /// Requests that each client has sent and that have no answer yet.
    pub in_flight: usize,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.work {
            Work::Requests { nodes: 1 } => write!(f, "round trips through one node")?,
            Work::Requests { nodes } => write!(f, "round trips through {nodes} nodes")?,
            Work::Stores => write!(f, "durable stores")?,
        }
        write!(f, "; clients: {}, in flight for each: {}", self.clients, self.in_flight)
    }
}

/// The result of one round.
pub struct Round {
    pub operations: usize,
    pub per_second: f64,
    /// CPU time of all nodes for each operation.
    pub cpu_us: f64,
    /// The median time from a request to its answer.
    pub latency_us: f64,
}

/// The running nodes of one side.
pub struct Broker {
    kind: Kind,
    nodes: Vec<Server>,
}

#[derive(Clone, Copy)]
enum Kind {
    Relay,
    Nats,
}

/// The protocol of a client that sends requests, or blobs.
trait Requester {
    /// Writes the request of this number.
    fn request(&mut self, number: usize) -> Message;

    /// Returns the number of requests that a message answers. A refusal is an error.
    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<usize>;
}

/// The protocol of a client that answers requests.
trait Responder {
    fn read(&mut self, message: &[u8], replies: &mut Vec<Message>) -> anyhow::Result<()>;
}

struct Socket(WebSocketStream<TcpStream>);

impl Socket {
    async fn open(node: &Server, path: &str) -> anyhow::Result<Self> {
        let tcp = TcpStream::connect(node.address.trim_start_matches("ws://")).await?;
        tcp.set_nodelay(true)?;
        let config = WebSocketConfig::default().read_buffer_size(16 << 10).write_buffer_size(0);
        Ok(Self(client_async_with_config(format!("{}{path}", node.address), tcp, Some(config)).await?.0))
    }

    async fn send(&mut self, message: Message) -> anyhow::Result<()> {
        Ok(self.0.send(message).await?)
    }

    async fn send_all(&mut self, messages: &mut Vec<Message>) -> anyhow::Result<()> {
        for message in messages.drain(..) {
            self.send(message).await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> anyhow::Result<bytes::Bytes> {
        loop {
            match self.0.next().await.context("the server has closed the connection")?? {
                message @ (Message::Text(_) | Message::Binary(_)) => return Ok(message.into_data()),
                Message::Close(frame) => bail!("the server has closed the connection: {frame:?}"),
                _ => {}
            }
        }
    }
}

type Client<P> = (Socket, Box<P>);

impl Broker {
    /// Waits until a request is answered: nodes have to find each other first.
    pub async fn await_answers(&self, work: Work) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = self.run(Load { work, clients: 1, in_flight: 1 }, Duration::ZERO).await {
            if Instant::now() > deadline {
                return Err(error.context(format!("no answer after {START_TIMEOUT:?}")));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Runs one round with new clients. It fails unless every request is answered.
    pub async fn run(&self, load: Load, length: Duration) -> anyhow::Result<Round> {
        timeout(length + ROUND_TIMEOUT, self.measure(load, length)).await.context("an answer is missing")?
    }

    async fn measure(&self, load: Load, length: Duration) -> anyhow::Result<Round> {
        let (mut requesters, mut responders) = (Vec::new(), Vec::new());
        for _ in 0..load.clients {
            let (requester, responder) = self.connect(load.work).await?;
            requesters.push(requester);
            responders.extend(responder.map(|responder| Box::pin(respond(responder))));
        }
        // Subscriptions and registrations reach the other node meanwhile.
        sleep(Duration::from_millis(50)).await;
        let (begun, cpu) = (Instant::now(), self.cpu()?);
        let requesting = requesters.iter_mut().map(|requester| request(requester, load.in_flight, begun + length));
        let has_responders = !responders.is_empty();
        let mut latencies = tokio::select! {
            latencies = try_join_all(requesting) => latencies?.concat(),
            (error, ..) = async { select_all(&mut responders).await }, if has_responders => return Err(error),
        };
        let (elapsed, cpu, operations) = (begun.elapsed(), self.cpu()?.saturating_sub(cpu), latencies.len());
        Ok(Round {
            operations,
            per_second: operations as f64 / elapsed.as_secs_f64(),
            cpu_us: cpu.as_secs_f64() * 1e6 / operations as f64,
            latency_us: latencies.select_nth_unstable(operations / 2).1.as_secs_f64() * 1e6,
        })
    }

    async fn connect(&self, work: Work) -> anyhow::Result<(Client<dyn Requester>, Option<Client<dyn Responder>>)> {
        let (Some(first), Some(last)) = (self.nodes.first(), self.nodes.last()) else { bail!("there is no node") };
        let name = hex::encode(rand::random::<[u8; 8]>());
        Ok(match (self.kind, work) {
            (Kind::Relay, Work::Stores) => (relay::sender(first, &name).await?, None),
            (Kind::Nats, Work::Stores) => (nats::publisher(first, &name).await?, None),
            (Kind::Relay, _) => (relay::agent(first, &name).await?, Some(relay::vault(last, &name).await?)),
            (Kind::Nats, _) => (nats::requester(first, &name).await?, Some(nats::responder(last, &name).await?)),
        })
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        self.nodes.iter().map(|node| Ok(usage(node.child.id())?.cpu)).sum()
    }
}

/// Keeps requests in flight until `end`, and waits for the last answers. Returns the latencies. Both servers answer the
/// requests of one client in order.
async fn request(client: &mut Client<dyn Requester>, in_flight: usize, end: Instant) -> anyhow::Result<Vec<Duration>> {
    let (socket, protocol) = client;
    let (mut sent, mut latencies, mut replies) = (VecDeque::new(), Vec::new(), Vec::new());
    loop {
        while sent.len() < in_flight && (latencies.is_empty() || Instant::now() < end) {
            let request = protocol.request(latencies.len() + sent.len());
            sent.push_back(Instant::now());
            socket.send(request).await?;
        }
        if sent.is_empty() {
            return Ok(latencies);
        }
        for _ in 0..protocol.read(&socket.next().await?, &mut replies)? {
            latencies.push(sent.pop_front().context("an answer came twice")?.elapsed());
        }
        socket.send_all(&mut replies).await?;
    }
}

/// Answers requests until the connection fails.
async fn respond((mut socket, mut protocol): Client<dyn Responder>) -> anyhow::Error {
    let mut replies = Vec::new();
    loop {
        let step = async {
            protocol.read(&socket.next().await?, &mut replies)?;
            socket.send_all(&mut replies).await
        };
        if let Err(error) = step.await {
            return error;
        }
    }
}

/// The encrypted payload of every request and response.
fn payload() -> String {
    hex::encode(rand::random::<[u8; PAYLOAD_BYTES / 2]>())
}

/// Random bytes cannot be compressed, like encrypted blobs.
fn blob() -> Vec<u8> {
    let mut blob = vec![0; PAYLOAD_BYTES];
    rand::fill(&mut blob[..]);
    blob
}

/// An id of the length that shipped clients use.
fn request_id(name: &str, number: usize) -> String {
    format!("req_{name}{number:016x}")
}

/// The mailbox of a client's blob of this number: 64 hexadecimal digits, like the id of a recipient.
fn mailbox(name: &str, number: usize) -> String {
    format!("{name}{:048x}", number % MAILBOXES)
}
