//! Clients that reconnect, poll and give up like the shipped ones of DCP.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use waystation::bench::client::{AgentClient, VaultClient};
use waystation::bench::frames::{Head, error_of};
use waystation::bench::identity::VaultIdentity;
use waystation::client::error::ClientError;
use waystation::client::socket::ConnectOptions;
use waystation::client::url::RelayUrl;

use super::agent::envelope;
use super::http::{Http, Reply, http};
use super::{SEED, VAULT, until};

/// How long a vault waits before its first attempt to connect again; twice as long before each further one.
const RECONNECT: Duration = Duration::from_secs(1);

/// The least time between two requests of an agent.
const PERIOD: Duration = Duration::from_millis(100);

/// How long an agent waits for an answer.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How often an agent without a WebSocket asks for an answer.
const POLL: Duration = Duration::from_millis(300);

fn url(address: SocketAddr) -> RelayUrl {
    format!("ws://{address}").parse().unwrap()
}

/// [`VAULT`], which responds to every request, and connects again whenever its socket closes. Ends when it is dropped.
pub struct ShippedVault {
    seen: Arc<Seen>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    connections: AtomicUsize,
    refusals: AtomicUsize,
    longest_absence: Mutex<Duration>,
}

impl ShippedVault {
    /// A vault whose relay is at that address; returns once it is connected.
    pub async fn connect(address: SocketAddr) -> Self {
        let seen = Arc::new(Seen::default());
        let this = Self { seen: seen.clone(), task: tokio::spawn(run_vault(url(address), seen)) };
        this.connects(0).await;
        this
    }

    /// How often it has connected.
    pub fn connections(&self) -> usize {
        self.seen.connections.load(Ordering::Relaxed)
    }

    /// How often a node has refused it.
    pub fn refusals(&self) -> usize {
        self.seen.refusals.load(Ordering::Relaxed)
    }

    /// The longest time from the end of a connection to the next one.
    pub fn longest_absence(&self) -> Duration {
        *self.seen.longest_absence.lock()
    }

    /// Waits until it has connected more than `before` times.
    pub async fn connects(&self, before: usize) {
        until("the vault connects", || self.connections() > before).await;
    }
}

impl Drop for ShippedVault {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run_vault(url: RelayUrl, seen: Arc<Seen>) {
    let identity = VaultIdentity::new(VAULT.to_owned(), &[SEED; 32]).unwrap();
    let (mut delay, mut lost) = (RECONNECT, None::<Instant>);
    loop {
        match VaultClient::connect(&url, &identity, ConnectOptions::BUSY).await {
            Ok(mut vault) => {
                delay = RECONNECT;
                if let Some(lost) = lost {
                    let mut longest = seen.longest_absence.lock();
                    *longest = longest.max(lost.elapsed());
                }
                seen.connections.fetch_add(1, Ordering::Relaxed);
                while let Ok(frame) = vault.next().await {
                    let head = Head::read(&frame).unwrap();
                    if let ("request", Some(id)) = (head.kind, head.payload.request_id) {
                        // If this fails, so does the next read.
                        vault.respond(id, "EjRW").await.unwrap_or_default();
                    }
                }
                lost = Some(Instant::now());
                sleep(delay).await;
            }
            Err(error) => {
                seen.refusals.fetch_add(usize::from(error.code() == "HANDSHAKE_REFUSED"), Ordering::Relaxed);
                // The delay starts again once a socket has been open.
                delay = if matches!(error, ClientError::Closed) { RECONNECT } else { delay * 2 };
                sleep(delay).await;
            }
        }
    }
}

/// An agent that sends one request after the other to [`VAULT`], at most every 100 ms, on one socket as long as that is
/// open.
pub struct ShippedAgent {
    tally: Arc<Tally>,
    task: JoinHandle<()>,
}

/// Results of its requests.
#[derive(Default)]
struct Tally {
    answered: AtomicUsize,
    sockets: AtomicUsize,
    failed: Mutex<Vec<String>>,
}

impl ShippedAgent {
    /// An agent whose relay is at that address; the ids of its requests begin with `name`.
    pub fn start(name: &str, address: SocketAddr) -> Self {
        let tally = Arc::new(Tally::default());
        let agent = Running { name: name.to_owned(), address, tally: tally.clone(), socket: None };
        Self { tally, task: tokio::spawn(agent.run()) }
    }

    /// Waits until `count` more requests than now are answered.
    pub async fn is_answered(&self, count: usize) {
        let before = self.tally.answered.load(Ordering::Relaxed);
        until("requests are answered", || self.tally.answered.load(Ordering::Relaxed) >= before + count).await;
    }

    /// How many sockets it has had.
    pub fn sockets(&self) -> usize {
        self.tally.sockets.load(Ordering::Relaxed)
    }

    /// Requests that failed for its user, each with the reason.
    pub fn failed(&self) -> Vec<String> {
        self.tally.failed.lock().clone()
    }
}

impl Drop for ShippedAgent {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Running {
    name: String,
    address: SocketAddr,
    tally: Arc<Tally>,
    socket: Option<AgentClient>,
}

impl Running {
    async fn run(mut self) {
        let mut ticks = interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0..u32::MAX {
            self.rest(ticks.tick()).await;
            let id = format!("{}_{number}", self.name);
            let answer = timeout(TIMEOUT, self.ask(&id)).await;
            match answer.unwrap_or_else(|_| Err("no answer".to_owned())) {
                Ok(()) => drop(self.tally.answered.fetch_add(1, Ordering::Relaxed)),
                Err(error) => self.tally.failed.lock().push(format!("{id}: {error}")),
            }
        }
    }

    /// Waits for `end`, and notices meanwhile that the relay closes the socket.
    async fn rest(&mut self, end: impl Future) {
        let mut end = pin!(end);
        while let Some(socket) = &mut self.socket {
            tokio::select! {
                biased;
                frame = socket.next() => {
                    if frame.is_err() {
                        self.socket = None;
                    }
                }
                _ = &mut end => return,
            }
        }
        end.await;
    }

    /// Sends a request, and waits for the response. The shipped agent does not repeat what is in flight when its socket
    /// closes.
    async fn ask(&mut self, id: &str) -> Result<(), String> {
        let Some(mut socket) = self.send(id).await else { return ask_by_http(id, self.address).await };
        let result = loop {
            let frame = socket.next().await.map_err(|error| error.to_string())?;
            match Head::read(&frame).unwrap().kind {
                "response" => break Ok(()),
                "error" => break Err(format!("{:?}", error_of(&frame))),
                _ => {}
            }
        };
        self.socket = Some(socket);
        result
    }

    /// Sends a request on its socket, or on a new one if the relay has closed that. Returns the socket, or `None` if
    /// the relay accepts no new one.
    async fn send(&mut self, id: &str) -> Option<AgentClient> {
        loop {
            let mut socket = match self.socket.take() {
                Some(socket) => socket,
                None => {
                    let socket = AgentClient::connect(&url(self.address), ConnectOptions::BUSY).await.ok()?;
                    self.tally.sockets.fetch_add(1, Ordering::Relaxed);
                    socket
                }
            };
            // Nothing is sent once the relay's close has come.
            if socket.request(VAULT, id, "EjRW").await.is_ok() {
                return Some(socket);
            }
        }
    }
}

/// Sends a request over HTTP, as the agent does while it cannot open a WebSocket.
async fn ask_by_http(id: &str, address: SocketAddr) -> Result<(), String> {
    let asked = envelope(VAULT, id);
    let sent = reply(|| http(address, "POST", "/relay/request").json(&asked)).await;
    // A repeat is refused as a duplicate, or has its answer already.
    if !matches!(sent.status.as_u16(), 200 | 202 | 409) {
        return Err(format!("by HTTP: {sent:?}"));
    }
    loop {
        sleep(POLL).await;
        let polled = reply(|| http(address, "GET", &format!("/relay/response/{id}"))).await;
        match polled.status.as_u16() {
            200 => return Ok(()),
            202 => {}
            _ => return Err(format!("by HTTP: {polled:?}")),
        }
    }
}

/// Repeats a request until there is a reply: the port of a node that ends may close just as a connection arrives.
async fn reply(request: impl Fn() -> Http) -> Reply {
    loop {
        match request().try_send().await {
            Ok(reply) => return reply,
            Err(_) => sleep(POLL).await,
        }
    }
}
