//! Settings, clock, metrics, tasks and cluster that all parts of the service share.

use std::fmt::Display;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::refusal::BlobRefusal;
use waystation_cluster::Cluster;
use waystation_cluster::federation_api::{ClusterName, FederationClient};
use waystation_config::{Config, Limits, MailboxConfig, Service, ServiceSet, StorageBackend};
use waystation_crypto::noise::MAX_FRAME_BYTES;
use waystation_domain::clock::Millis;
use waystation_domain::fair_share;
use waystation_domain::mailbox::{Quota, Usage};
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::Kind;
use waystation_platform::steady_clock::SteadyClock;
use waystation_platform::time;
use waystation_runtime::alarm::Alarm;
use waystation_runtime::budget::Budget;
use waystation_runtime::supervisor::Supervisor;
use waystation_runtime::throttle::Throttle;
use waystation_security::subject::Subject;
use waystation_store::{MAX_BODY_BYTES, Moment, StoreError};
use waystation_wire::vauchi::extensions;

/// The bytes of a frame that are reserved for the JSON in front of raw contents. This is enough for ids of 64 digits
/// and a UUID.
const ENVELOPE_BYTES: usize = 512;

/// Settings and handles that every part sees.
pub struct Context {
    /// The settings as they were when the node started. Read reloadable settings from `terms` instead.
    pub config: MailboxConfig,
    pub limits: Limits,
    pub terms: ArcSwap<Terms>,
    pub budget: Budget,
    pub throttle: Throttle,
    /// Whether `RELAY_SERVICES` has mailboxes.
    is_enabled: bool,
    /// Whether the store outlives this process.
    pub is_durable: bool,
    /// The services whose clients need a token.
    pub admitted: Option<ServiceSet>,
    /// The id by which clients know this node's store.
    pub store_id: String,
    pub cluster: Cluster,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
    /// During a drain, each connection is closed once all its requests are answered.
    pub draining: AtomicBool,
    /// Rings during a drain.
    pub alarm: Alarm,
    /// Blobs age by this clock, so that a jump of the wall clock neither hides nor deletes them.
    pub clock: SteadyClock,
    log: Mutex<LogLimiter>,
}

/// The rate limits and quotas in effect. They are replaced when the settings are reloaded.
#[derive(Debug, Clone, Copy)]
pub struct Terms {
    pub quota: Quota,
    pub rate: NonZeroU32,
    pub device_messages: Option<u64>,
    pub subject_bytes: Option<u64>,
    pub attachment_bytes: u64,
    pub attachment_ttl: Option<Duration>,
    pub is_fair: bool,
    pub rebalances: bool,
}

impl Terms {
    /// Returns the storage quota of a sender. That of its token replaces the setting, and without a token it has none.
    pub fn quota_of(&self, subject: Option<&Subject>) -> Option<u64> {
        subject?.storage_bytes().or(self.subject_bytes)
    }
}

impl From<&Config> for Terms {
    fn from(config: &Config) -> Self {
        let mailbox = &config.mailbox;
        Self {
            quota: quota(mailbox),
            rate: mailbox.rate,
            device_messages: mailbox.max_device_messages,
            subject_bytes: config.auth.as_ref().and_then(|auth| auth.subject_max_bytes),
            attachment_bytes: config.max_attachment_bytes,
            attachment_ttl: config.attachment_ttl,
            is_fair: config.fair_sharing,
            rebalances: config.rebalancing,
        }
    }
}

impl Context {
    pub fn new(
        config: &Config,
        budget: Budget,
        throttle: Throttle,
        cluster: Cluster,
        metrics: Arc<Metrics>,
        supervisor: Supervisor,
        store_id: String,
    ) -> Self {
        Self {
            config: config.mailbox.clone(),
            limits: config.limits.clone(),
            terms: ArcSwap::from_pointee(Terms::from(config)),
            budget,
            throttle,
            is_enabled: config.services.has(Service::Mailbox),
            is_durable: config.storage != StorageBackend::Memory,
            admitted: config.auth.as_ref().map(|auth| auth.services),
            store_id,
            cluster,
            metrics,
            alarm: Alarm::new(&supervisor),
            supervisor,
            draining: AtomicBool::new(false),
            clock: SteadyClock::new(config.mailbox.ttl),
            log: Mutex::new(LogLimiter::once_a_minute()),
        }
    }

    pub fn quota(&self) -> Quota {
        self.terms.load().quota
    }

    /// Lowers a quota for a sender who has `held` in the mailbox, unless the operator has turned fair sharing off.
    pub fn fair(&self, quota: Quota, held: Usage) -> Quota {
        if self.terms.load().is_fair { quota.leaving_room(held) } else { quota }
    }

    /// Current time and expiry horizon for a call to the store.
    pub fn moment(&self) -> Moment {
        let now = time::now();
        let ttl = u64::try_from(self.config.ttl.as_millis()).unwrap_or(u64::MAX);
        Moment { now, horizon: Millis(self.clock.read(now).0.saturating_sub(ttl)) }
    }

    /// The same for a call that deletes what has expired, whose time does not follow a jump of the wall clock.
    pub fn steady_moment(&self) -> Moment {
        let at = self.moment();
        Moment { now: self.clock.read(at.now), ..at }
    }

    /// The time by which the wall clock has jumped forward, as long as the jump is not believed.
    pub fn clock_jump(&self) -> Duration {
        let now = time::now();
        now.since(self.clock.read(now))
    }

    /// Returns the limits to report to a client in `HandshakeAck`. A connection with `noise` has a smaller maximum
    /// frame.
    pub fn client_limits(&self, noise: bool, subject: Option<&Subject>) -> extensions::Limits {
        let terms @ Terms { quota, rate, attachment_bytes, is_fair, .. } = **self.terms.load();
        let configured = self.limits.max_message_size;
        let frame_bytes = if noise { configured.min(MAX_FRAME_BYTES) } else { configured };
        let room = if is_fair { fair_share::ceiling(quota.total_bytes, u64::MAX) } else { quota.total_bytes };
        extensions::Limits {
            frame_bytes: frame_bytes as u64,
            blob_bytes: frame_bytes.saturating_sub(ENVELOPE_BYTES).min(MAX_BODY_BYTES) as u64,
            messages_per_minute: subject.and_then(Subject::message_rate).unwrap_or(rate).get().into(),
            mailbox_blobs: quota.blobs,
            mailbox_bytes: quota.bytes,
            sender_blobs: quota.sender_blobs,
            sender_bytes: quota.sender_bytes,
            idle_timeout_ms: u64::try_from(self.limits.idle_timeout.as_millis()).unwrap_or(u64::MAX),
            blob_ttl_secs: self.config.ttl.as_secs(),
            // A sender had better learn at once of a file that can never fit, than fill the store with a part of it.
            attachment_bytes: attachment_bytes.min(room).min(terms.quota_of(subject).unwrap_or(u64::MAX)),
            attachment_ttl_secs: terms.attachment_ttl.filter(|ttl| *ttl < self.config.ttl).map(|ttl| ttl.as_secs()),
        }
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// Whether blobs of other stores may move here. A node that serves no mailboxes has no disk that is meant for them,
    /// unless its store is a database of the cluster.
    pub fn accepts_blobs(&self) -> bool {
        self.is_enabled || self.cluster.is_store_shared()
    }

    /// Client for federated clusters; `None` without federation.
    pub fn federation(&self) -> Option<Arc<dyn FederationClient>> {
        self.cluster.federation.client.get()
    }

    /// All federated clusters, whether their link is up or not.
    pub fn all_clusters(&self) -> Vec<ClusterName> {
        self.federation().map(|federation| federation.all_clusters()).unwrap_or_default()
    }

    /// Runs a named loop until the node stops.
    pub fn run(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_until_stopped(name, work);
    }

    /// Runs a background task that is cancelled when the node stops. The task must lose no data if it is cancelled at
    /// any await.
    pub fn until_stopped(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_quiet_until_stopped(work);
    }

    /// Changes the metric of stored blobs. Other nodes change a shared store too, so its metric is the store's own
    /// count, which the load report reads.
    pub fn count_blobs(&self, added: u64, removed: u64) {
        if !self.cluster.is_store_shared() {
            self.metrics.mailbox.blobs.inc_by(added.cast_signed() - removed.cast_signed());
        }
    }

    /// Logs a store error, at most once a minute for each kind of operation (`work`).
    pub fn store_failed(&self, work: &'static str, error: &StoreError) {
        if let Some(left_out) = self.log.lock().pass(work, Instant::now()) {
            tracing::error!(%error, work, left_out, "mailbox store operation failed");
        }
    }

    /// Raises a problem because a `limit` costs messages and their clients cannot be told.
    pub fn report_drop(&self, limit: &str, detail: impl Display) {
        self.metrics.problems.raise(Kind::LimitReached, limit, detail);
    }

    /// Converts the error from storing a client's record into a refusal. Logs the error unless the disk is merely full.
    pub fn record_refused(&self, work: &'static str, error: &StoreError) -> BlobRefusal {
        if *error == StoreError::DiskFull {
            return BlobRefusal::DiskFull;
        }
        self.store_failed(work, error);
        BlobRefusal::StoreFailed
    }

    /// Logs a store error that a named loop survives.
    pub fn loop_failed(&self, task: &'static str, work: &'static str, error: &StoreError) {
        self.store_failed(work, error);
        self.supervisor.record_error(task, error);
    }
}

/// The storage quotas that the configuration sets.
fn quota(config: &MailboxConfig) -> Quota {
    // At least one, or a sender could store nothing even in an empty mailbox.
    let share = |most: u64| (((most as f64) * config.sender_share) as u64).max(1);
    Quota {
        blobs: config.max_blobs,
        bytes: config.max_bytes,
        sender_blobs: config.max_blobs.map(share),
        sender_bytes: config.max_bytes.map(share),
        total_bytes: config.total_bytes,
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use waystation_cluster::claims::bindings::Binding;
    use waystation_cluster::view::Member;
    use waystation_domain::clock::Epoch;
    use waystation_domain::principal::Principal;
    use waystation_store::Records;

    /// The context of a node of this cluster, with the default settings.
    pub fn context_in(cluster: Cluster, metrics: Arc<Metrics>, supervisor: Supervisor) -> Context {
        let config = Config::from_pairs([]).unwrap();
        Context::new(&config, Budget::unlimited(), Throttle::default(), cluster, metrics, supervisor, String::new())
    }

    /// The context of a node that is alone, with the default settings.
    pub fn context(records: Arc<dyn Records>) -> Context {
        let (metrics, supervisor) = (Metrics::new(), Supervisor::new());
        let cluster = Cluster::alone(records, &metrics, &supervisor);
        context_in(cluster, metrics, supervisor)
    }

    /// The context of a node that sees no other, and has the store `database`.
    pub fn sharing(node: &str, records: Arc<dyn Records>) -> Context {
        let (metrics, supervisor) = (Metrics::new(), Supervisor::new());
        let cluster = Cluster::alone_as(Member::test(node, 1).sharing("database"), records, &metrics, &supervisor);
        context_in(cluster, metrics, supervisor)
    }

    /// Binds a name to a key in the store of a lone node, replacing any younger binding.
    pub async fn bind(context: &Context, name: &Principal, key: u8, bound_at: u64) {
        let binding = Binding { key: vec![key; 32].into(), bound_at: Epoch(bound_at) };
        context.cluster.claims.take_over(name, binding).await.unwrap();
    }
}
