//! Vaults and agents that use several nodes without a pause, and connect again whenever a node closes their sockets.
//! Vaults take their time, which leaves most of the processor to the nodes.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use waystation::bench::client::{AgentClient, VaultClient};
use waystation::bench::frames::{Head, error_of};
use waystation::bench::identity::VaultIdentity;
use waystation::client::error::ClientError;
use waystation::client::socket::ConnectOptions;
use waystation::client::url::RelayUrl;

use super::LONG_TIMEOUT;

/// Vaults that one agent sends requests to.
pub const VAULTS: usize = 4;

/// Requests that an agent has in flight.
const IN_FLIGHT: usize = 4;

/// Delay before a client connects again.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);

/// Time that a vault takes to respond.
const RESPONSE_TIME: Duration = Duration::from_millis(100);

/// Delay before an agent repeats a request that was refused.
const REPEAT_DELAY: Duration = Duration::from_millis(200);

fn vault_name(n: usize) -> String {
    format!("vault_{n}")
}

/// Sends each connection to the next node.
#[derive(Clone)]
pub struct Balancer {
    urls: Arc<Vec<RelayUrl>>,
    next: Arc<AtomicUsize>,
}

impl Balancer {
    /// A balancer for these nodes.
    pub fn new(addresses: &[SocketAddr]) -> Self {
        let urls = addresses.iter().map(|address| format!("ws://{address}").parse().unwrap()).collect();
        Self { urls: Arc::new(urls), next: Arc::default() }
    }

    fn url(&self) -> &RelayUrl {
        &self.urls[self.next.fetch_add(1, Ordering::Relaxed) % self.urls.len()]
    }
}

/// Runs vault number `n`, which responds to every request, and connects again whenever its socket closes.
pub async fn vault(n: usize, balancer: Balancer) {
    let identity = VaultIdentity::new(vault_name(n), &[u8::try_from(n).unwrap(); 32]).unwrap();
    loop {
        if let Ok(vault) = VaultClient::connect(balancer.url(), &identity, ConnectOptions::BUSY).await {
            // Its error only says that the socket has closed.
            respond(vault).await.unwrap_or_default();
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Responds to requests until the socket closes.
async fn respond(mut vault: VaultClient) -> Result<(), ClientError> {
    let mut requests = FuturesUnordered::new();
    loop {
        tokio::select! {
            frame = vault.next() => {
                let frame = frame?;
                let head = Head::read(&frame).unwrap();
                if let ("request", Some(id)) = (head.kind, head.payload.request_id) {
                    let id = id.to_owned();
                    requests.push(async { sleep(RESPONSE_TIME).await; id });
                }
            }
            Some(id) = requests.next() => vault.respond(&id, "EjRW").await?,
        }
    }
}

/// Counts of all agents together.
#[derive(Debug, Default)]
pub struct Tally {
    /// Requests that were answered.
    pub answered: AtomicUsize,
    /// Sockets that were opened.
    pub connections: AtomicUsize,
}

/// The vaults that an agent sends requests to.
#[derive(Clone, Copy)]
pub struct Vaults {
    /// Number of the first of them.
    pub first: usize,
    /// Whether they are in another cluster than the agent.
    pub are_remote: bool,
}

/// Sends requests until it is told to stop, and then waits for those in flight.
struct Agent {
    name: String,
    tally: Arc<Tally>,
    vaults: Vaults,
    /// Requests without a response, each with the number of its vault.
    pending: HashMap<String, usize>,
    accepted: HashSet<String>,
    /// Number of requests so far.
    sent: usize,
}

impl Agent {
    /// # Errors
    /// A request that was lost, or got an error that no agent should see.
    async fn run(mut self, balancer: Balancer, stop: CancellationToken) -> Result<(), String> {
        while !(stop.is_cancelled() && self.pending.is_empty()) {
            if let Ok(mut socket) = AgentClient::connect(balancer.url(), ConnectOptions::BUSY).await {
                self.tally.connections.fetch_add(1, Ordering::Relaxed);
                self.send_requests(&mut socket, &stop).await?;
                if let Some(lost) = self.accepted.iter().next() {
                    return Err(format!("{lost} was accepted, and its socket closed without a word on it"));
                }
            }
            sleep(RECONNECT_DELAY).await;
        }
        Ok(())
    }

    /// Sends requests until the socket closes or the agent is done.
    async fn send_requests(&mut self, socket: &mut AgentClient, stop: &CancellationToken) -> Result<(), String> {
        // An agent's user would repeat these.
        for (id, vault) in &self.pending {
            if socket.request(&vault_name(*vault), id, "EjRW").await.is_err() {
                return Ok(());
            }
        }
        loop {
            while self.pending.len() < IN_FLIGHT && !stop.is_cancelled() {
                self.sent += 1;
                let (id, vault) = (format!("{}_{}", self.name, self.sent), self.vaults.first + self.sent % VAULTS);
                self.pending.insert(id.clone(), vault);
                if socket.request(&vault_name(vault), &id, "EjRW").await.is_err() {
                    return Ok(());
                }
            }
            if self.pending.is_empty() {
                return Ok(());
            }
            let refused = match timeout(LONG_TIMEOUT, socket.next()).await {
                Ok(Ok(frame)) => self.receive(&frame)?,
                Ok(Err(_)) => return Ok(()),
                Err(_) => return Err(format!("nothing came for {:?}", self.pending.keys())),
            };
            if let Some(id) = refused
                && let Some(vault) = self.pending.get(&id)
            {
                sleep(REPEAT_DELAY).await;
                if socket.request(&vault_name(*vault), &id, "EjRW").await.is_err() {
                    return Ok(());
                }
            }
        }
    }

    /// Handles a frame. Returns the id of a request that was refused, which the agent's user would repeat.
    ///
    /// # Errors
    /// If a request got an error that no agent should see.
    fn receive(&mut self, frame: &str) -> Result<Option<String>, String> {
        let head = Head::read(frame).unwrap();
        let id = head.payload.request_id.unwrap_or_default().to_owned();
        let is_accepted = self.accepted.contains(&id);
        match (head.kind, head.payload.code) {
            ("ack", _) => drop(self.accepted.insert(id)),
            ("response", _) => {
                self.accepted.remove(&id);
                if self.pending.remove(&id).is_some() {
                    self.tally.answered.fetch_add(1, Ordering::Relaxed);
                }
            }
            // A node that drains, or does not reach the vault's, may refuse new requests. Another cluster that is
            // silent for a moment counts as one without the vault.
            ("error", Some("RELAY_UNAVAILABLE")) if !is_accepted => return Ok(Some(id)),
            ("error", Some("RELAY_VAULT_NOT_CONNECTED")) if !is_accepted && self.vaults.are_remote => {
                return Ok(Some(id));
            }
            // Vaults are back within a moment, so nothing else may fail.
            _ => return Err(format!("{id} (accepted: {is_accepted}): {:?}", error_of(frame))),
        }
        Ok(None)
    }
}

/// Starts `count` agents, whose names begin with `name`.
pub fn agents(
    (name, count): (&str, usize),
    vaults: Vaults,
    balancer: &Balancer,
    tally: &Arc<Tally>,
    stop: &CancellationToken,
) -> Vec<JoinHandle<Result<(), String>>> {
    let agent = |n| Agent {
        name: format!("{name}_{}_{n}", vaults.first),
        tally: tally.clone(),
        vaults,
        pending: HashMap::new(),
        accepted: HashSet::new(),
        sent: n,
    };
    (0..count).map(|n| tokio::spawn(agent(n).run(balancer.clone(), stop.clone()))).collect()
}
