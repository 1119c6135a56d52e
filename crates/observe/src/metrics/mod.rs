//! Prometheus metrics of a node: one struct per area, all registered at the start and rendered as text.

/// Defines the metrics of an area. Each has a field, its type, its name without the prefix `waystation_`, a help text,
/// which is also the field's documentation, and an initial value if its type has no default. Fields in the braces are
/// not registered.
macro_rules! metrics {
    (
        $(#[$about:meta])*
        pub struct $area:ident { $($(#[$about_own:meta])* $own:ident: $own_type:ty,)* }

        $($(#[$details:meta])* $field:ident: $type:ty = $name:literal, $help:literal $(, $initial:expr)?;)*
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone)]
        pub struct $area {
            $($(#[$about_own])* pub $own: $own_type,)*
            $(#[doc = concat!($help, ".")] $(#[$details])* pub $field: $type,)*
        }

        impl $area {
            pub(super) fn register(registry: &mut prometheus_client::registry::Registry) -> Self {
                Self {
                    $($own: Default::default(),)*
                    $($field: super::register(registry, $name, $help, metrics!(@initial $($initial)?)),)*
                }
            }
        }
    };
    (@initial) => { Default::default() };
    (@initial $initial:expr) => { $initial };
}

mod admin;
mod cluster;
mod counted;
mod edge;
mod federation;
mod mailbox;
mod node;
mod offload;
mod p2p;
mod postgres;
mod process;
mod sampled;
mod store;
mod text;
mod transit;
mod turn;
mod vault;

use std::collections::HashMap;
use std::sync::Arc;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};
use tokio::time::Instant;

use super::problems::Problems;
use super::refusals::{Refusal, RefusalLog};
use super::work::Outcomes;
use waystation_domain::address::AddressKey;

pub use admin::{AdminMetrics, Call};
pub use cluster::{ClusterMetrics, MemberState};
pub use counted::Counted;
pub use edge::EdgeMetrics;
pub use federation::{ClusterLabel, FederationMetrics};
pub use mailbox::{Age, MailboxMetrics};
pub use node::NodeMetrics;
pub use offload::OffloadMetrics;
pub use p2p::P2pMetrics;
pub use postgres::{DurabilityLevel, PostgresMetrics};
pub use sampled::Sampled;
pub use store::{RecordLabel, StoreMetrics};
pub use transit::TransitMetrics;
pub use turn::{DirectionLabel, TurnMetrics};
pub use vault::VaultMetrics;

/// The label `reason`, such as why something was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    /// A string literal of this program, so the number of time series stays small.
    pub reason: &'static str,
}

/// The labels `queue` and `reason` of a dropped item.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Dropped {
    /// The queue that dropped it.
    pub queue: &'static str,
    /// A string literal of this program, so the number of time series stays small.
    pub reason: &'static str,
}

/// The labels `files` and `outcome` of a reload of changed files.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reloads {
    /// The kind of file, such as a certificate or a token.
    pub files: &'static str,
    /// `taken`, or `broken` if the files are invalid.
    pub outcome: &'static str,
}

/// The label `secret`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SecretName {
    /// `cluster`, `noise`, `federation`, `admin`, `turn` or `auth`.
    pub secret: &'static str,
}

/// All metrics of one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// Metrics under the names of the original Vauchi relay, with its prefix `relay`.
    vauchi: Registry,
    /// Metrics of the process, such as `process_cpu_seconds_total`.
    process: Registry,
    started: Instant,
    /// Logs refusals with the setting behind them.
    pub refusal_log: RefusalLog,
    /// What is wrong with the node now.
    pub problems: Problems,
    /// Whether the work for clients succeeds.
    pub work: Outcomes,
    /// `waystation_dropped_total`: items that a queue dropped or did not accept.
    pub dropped: Family<Dropped, Counter>,
    /// Reloads of files that changed while the node ran.
    pub reloads: Family<Reloads, Counter>,
    /// Authentications by a secondary secret. While this grows, a client or node still uses the secondary secret.
    pub secondary_secret_uses: Family<SecretName, Counter>,
    /// The node as a whole.
    pub node: NodeMetrics,
    /// The public port.
    pub edge: EdgeMetrics,
    /// The memory budget.
    pub transit: TransitMetrics,
    /// The admin port.
    pub admin: AdminMetrics,
    /// Gossip, links between nodes, presence.
    pub cluster: ClusterMetrics,
    /// Links to federated clusters.
    pub federation: FederationMetrics,
    /// Offload: blobs that move between clusters.
    pub offload: OffloadMetrics,
    /// Vault requests.
    pub vault: VaultMetrics,
    /// Writes to disk, and free space.
    pub store: StoreMetrics,
    /// The store in PostgreSQL.
    pub postgres: PostgresMetrics,
    /// Mailboxes.
    pub mailbox: MailboxMetrics,
    /// libp2p peers.
    pub p2p: P2pMetrics,
    /// The TURN server.
    pub turn: TurnMetrics,
}

impl Metrics {
    /// Registers all metrics.
    #[must_use]
    pub fn new() -> Arc<Self> {
        let mut registry = Registry::with_prefix("waystation");
        let mut vauchi = Registry::with_prefix("relay");
        let mut process = Registry::default();
        let r = &mut registry;
        let dropped: Family<Dropped, Counter> =
            register(r, "dropped", "Items that a queue dropped or refused, by queue and reason", Family::default());
        let reloads: Family<Reloads, Counter> =
            register(r, "reloads", "Reloads of changed certificates and secrets, by outcome", Family::default());
        let secondary_secret_uses: Family<SecretName, Counter> = register(
            r,
            "secondary_secret_uses",
            "Gossip, handshakes, calls and TURN credentials accepted because of a secondary secret, by secret",
            Family::default(),
        );
        let mailbox = MailboxMetrics::register(r);
        mailbox.register_vauchi(&mut vauchi);
        process::register(&mut process);
        let metrics = Self {
            dropped,
            reloads,
            secondary_secret_uses,
            node: NodeMetrics::register(r),
            edge: EdgeMetrics::register(r),
            transit: TransitMetrics::register(r),
            admin: AdminMetrics::register(r),
            cluster: ClusterMetrics::register(r),
            federation: FederationMetrics::register(r),
            offload: OffloadMetrics::register(r),
            vault: VaultMetrics::register(r),
            store: StoreMetrics::register(r),
            postgres: PostgresMetrics::register(r),
            mailbox,
            p2p: P2pMetrics::register(r),
            turn: TurnMetrics::register(r),
            registry,
            vauchi,
            process,
            started: Instant::now(),
            refusal_log: RefusalLog::default(),
            problems: Problems::default(),
            work: Outcomes::default(),
        };
        for queue in ["link", "federation"] {
            drop(metrics.dropped.get_or_create(&Dropped { queue, reason: "full" }));
        }
        start_at_zero(&metrics.edge.refused, &["connections", "accept_error"]);
        start_at_zero(&metrics.cluster.gossip_rejected, &["seal", "version", "cluster_id"]);
        start_at_zero(&metrics.vault.errors, &["RELAY_UNAVAILABLE"]);
        start_at_zero(&metrics.mailbox.failed, &["store", "store_full", "disk_full"]);
        Arc::new(metrics)
    }

    /// Counts a refusal in `family`, and logs the setting behind it. `address` is that of the client, if it is known.
    pub fn refuse(&self, family: &Family<Reason, Counter>, refusal: &dyn Refusal, address: Option<AddressKey>) {
        count(family, refusal.label());
        self.refusal_log.log(refusal, address);
    }

    /// Counts one item that `queue` dropped for `reason`.
    pub fn drop_one(&self, queue: &'static str, reason: &'static str) {
        self.dropped.get_or_create(&Dropped { queue, reason }).inc();
    }

    /// Counts one authentication by the secondary secret of that name.
    pub fn used_secondary(&self, secret: &'static str) {
        self.secondary_secret_uses.get_or_create(&SecretName { secret }).inc();
    }

    /// Renders all metrics in the Prometheus text format, version 0.0.4.
    #[must_use]
    pub fn prometheus(&self) -> String {
        text::render(&self.registry) + &text::render(&self.vauchi) + &text::render(&self.process)
    }

    /// Returns the time series of the metrics with these names, or of all `waystation_…` without names, and their values.
    #[must_use]
    pub fn values(&self, names: &[String]) -> HashMap<String, f64> {
        text::values(&self.registry, names)
    }

    /// Seconds since the node created its metrics, at its start.
    #[must_use]
    pub fn uptime_secs(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }
}

/// Registers a metric, and returns it.
fn register<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

/// Exports these counters as 0 from the start. `rate()` misses the first increment of a counter that appears with it,
/// and alerts watch these.
fn start_at_zero(family: &Family<Reason, Counter>, reasons: &[&'static str]) {
    for reason in reasons {
        drop(family.get_or_create(&Reason { reason }));
    }
}

/// Increments the counter of `reason`.
pub fn count(family: &Family<Reason, Counter>, reason: &'static str) {
    family.get_or_create(&Reason { reason }).inc();
}
