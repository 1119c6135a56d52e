//! Settings and handles that all parts of the vault service share.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use waystation_cluster::Cluster;
use waystation_cluster::remote::Remote;
use waystation_config::{Config, VaultConfig};
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, RequestId};
use waystation_domain::placement::KeyHash;
use waystation_observe::metrics::Metrics;
use waystation_platform::time;
use waystation_runtime::alarm::Alarm;
use waystation_runtime::supervisor::Supervisor;
use waystation_security::admission::Admission;
use waystation_security::limiter::RateLimited;
use waystation_security::subject::Subject;

use super::federation::Federation;
use super::refusal::Limit;

/// Settings and handles that all parts share.
pub struct ServiceContext {
    pub settings: VaultConfig,
    /// The edge closes an agent's socket that has been idle for this long.
    pub idle_timeout: Duration,
    /// The rate of each vault, which can be reloaded.
    pub rate: Mutex<NonZeroU32>,
    pub cluster: Cluster,
    pub federation: Federation,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
    /// When draining began, by the monotonic clock; zero while the node is in service.
    pub draining_since: AtomicU64,
    /// Whether vaults are disconnected although no other node takes them.
    pub releases_vaults: AtomicBool,
    /// Whether this node is about to exit, and so takes and routes no more requests.
    pub is_leaving: AtomicBool,
    /// The other nodes that have said so of themselves.
    exits: Mutex<Vec<NodeRun>>,
    /// Rings during a drain.
    pub alarm: Alarm,
    pub admission: Arc<Admission>,
    next_number: AtomicU64,
}

impl ServiceContext {
    pub fn new(
        config: &Config,
        cluster: Cluster,
        admission: Arc<Admission>,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
    ) -> Self {
        let settings = config.vault.clone();
        let federation = Federation::new(cluster.clone(), metrics.clone(), settings.records_bytes / 4);
        Self {
            rate: Mutex::new(settings.rate),
            settings,
            idle_timeout: config.limits.idle_timeout,
            cluster,
            federation,
            metrics,
            alarm: Alarm::new(&supervisor),
            supervisor,
            draining_since: AtomicU64::new(0),
            releases_vaults: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            exits: Mutex::default(),
            admission,
            next_number: AtomicU64::new(1),
        }
    }

    pub fn rate(&self) -> NonZeroU32 {
        *self.rate.lock()
    }

    /// A number for a new socket or poll, unique on this node.
    pub fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts one request against the rate limit of its client's address.
    pub fn charge(&self, address: AddressKey) -> Result<(), RateLimited> {
        self.admission
            .request(address)
            .inspect_err(|_| self.metrics.limit_vault_rate(&Limit::AddressRate, Some(address)))
    }

    /// Counts one request or message against the rate limit of the user whose token the client has.
    pub fn charge_subject(&self, subject: &Subject, address: AddressKey) -> Result<(), RateLimited> {
        subject.charge_message().inspect_err(|_| self.metrics.limit_vault_rate(&Limit::SubjectRate, Some(address)))
    }

    /// Counts a registration for its token's subject, or else among the handshakes of its address.
    pub fn charge_registration(&self, address: AddressKey, subject: Option<&Subject>) -> Result<(), RateLimited> {
        if let Some(subject) = subject {
            return self.charge_subject(subject, address);
        }
        self.admission
            .upgrade(address)
            .inspect_err(|_| self.metrics.limit_vault_rate(&Limit::AddressRate, Some(address)))
    }

    /// Runs `work` in a task of its own until the node stops.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_quiet_until_stopped(work);
    }

    pub fn is_alone(&self) -> bool {
        self.cluster.view.borrow().members.len() <= 1
    }

    /// The other node that remembers a request which only this one has, if there is any.
    pub fn replica_for(&self, request: &RequestId) -> Option<Remote> {
        let view = self.cluster.nodes();
        let hash = KeyHash::of(&[b"guard", request.as_str().as_bytes()]);
        let replica = view.owners(hash).find(|owner| owner.run != self.cluster.me);
        replica.map(|owner| Remote::Node(owner.run.clone()))
    }

    /// How long this node has been draining, if it is.
    pub fn draining_for(&self) -> Option<Duration> {
        match self.draining_since.load(Ordering::Relaxed) {
            0 => None,
            since => Some(time::monotonic().since(Millis(since))),
        }
    }

    /// Whether vaults are sent to another node and new ones are refused.
    pub fn evicts_vaults(&self) -> bool {
        self.draining_for().is_some() && (self.releases_vaults.load(Ordering::Relaxed) || self.has_serving_node())
    }

    /// Returns once this node [evicts vaults](Self::evicts_vaults).
    pub async fn until_evicting(&self) {
        /// How often a node that drains looks whether another one can take its vaults.
        const INTERVAL: Duration = Duration::from_millis(50);
        while !self.evicts_vaults() {
            self.alarm.rest(Duration::MAX).until.cancelled().await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Notes that another node is about to exit, and forgets those that have. Returns whether this is news.
    pub fn note_exit(&self, node: &NodeRun) -> bool {
        let view = self.cluster.nodes();
        let mut exits = self.exits.lock();
        let is_news = !exits.contains(node);
        exits.retain(|other| other != node && view.is_live(other));
        exits.push(node.clone());
        is_news
    }

    /// Whether another node has said that it is about to exit.
    pub fn is_exiting(&self, node: &NodeRun) -> bool {
        self.exits.lock().contains(node)
    }

    /// Whether another node is in service, and can register vaults.
    pub fn has_serving_node(&self) -> bool {
        self.cluster.nodes().others().any(|member| !member.info.declines_ownership())
    }
}
