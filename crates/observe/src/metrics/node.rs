//! Metrics of the node as a whole: version, cluster and region, store, drain state, problems, and expiry of its certificates.

use prometheus_client::encoding::EncodeLabelSet;

use super::{Counter, Family, Gauge};
use crate::problems::{Kind, Problem};
use waystation_domain::clock::Millis;

/// The labels of `build_info`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Build {
    /// The release.
    pub version: &'static str,
    /// The name of the node's cluster.
    pub cluster: String,
    /// The region of the cluster.
    pub region: String,
}

/// The labels of `store_info`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Store {
    /// The id of the store, which all nodes of a database have in common.
    pub store: String,
    /// `rocksdb`, `memory` or `postgres`.
    pub backend: &'static str,
}

/// The label `certificate`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Certificate {
    /// The port that presents the certificate: `clients`, `federation`, `admin` or `turn`.
    pub certificate: &'static str,
}

/// The label `name`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct CertifiedName {
    /// One of `RELAY_TLS_DOMAINS`.
    pub name: String,
}

/// The label `outcome`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OrderOutcome {
    /// `issued` or `failed`.
    pub outcome: &'static str,
}

/// The label `kind`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ProblemKind {
    /// The name of a [`Kind`].
    pub kind: &'static str,
}

metrics! {
    /// Metrics of the node as a whole.
    pub struct NodeMetrics {}

    build_info: Family<Build, Gauge> = "build_info", "The release, cluster and region of the node; always 1";
    store_info: Family<Store, Gauge> = "store_info", "The id and backend of the store of the node; always 1";
    moving_in: Gauge = "store_moving_in_blobs", "Blobs in the data directory that have yet to move into PostgreSQL";
    draining: Gauge = "draining", "1 while the node drains";
    drain_start: Gauge = "drain_start_timestamp_seconds",
        "When the drain began, in seconds since 1970; 0 while the node serves";
    problems: Family<ProblemKind, Gauge> = "problems", "Problems that the node has now, by kind";
    data_losses: Gauge = "data_losses", "Losses of data in the cluster that no operator has dismissed";
    certificate_expiry: Family<Certificate, Gauge> = "certificate_expiry_timestamp_seconds",
        "When the certificate of a port expires, in seconds since 1970";
    acme_expiry: Family<CertifiedName, Gauge> = "acme_certificate_expiry_timestamp_seconds",
        "When the ACME certificate of a name expires, in seconds since 1970; 0 until there is one";
    acme_orders: Family<OrderOutcome, Counter> = "acme_orders", "Attempts of this node to get a certificate, by outcome";
}

impl NodeMetrics {
    /// Sets the labels of `build_info`.
    pub fn set_build(&self, cluster: String, region: String) {
        let build = Build { version: env!("CARGO_PKG_VERSION"), cluster, region };
        self.build_info.get_or_create(&build).set(1);
    }

    /// Sets the labels of `store_info`.
    pub fn set_store(&self, store: String, backend: &'static str) {
        self.store_info.get_or_create(&Store { store, backend }).set(1);
    }

    /// Sets when the drain began; `None` while the node serves.
    pub fn set_drain_start(&self, since: Option<Millis>) {
        self.draining.set(since.is_some().into());
        self.drain_start.set(seconds(since.unwrap_or(Millis(0))));
    }

    /// Counts the problems of each kind, also of those that the node does not have.
    pub fn set_problems(&self, listed: &[Problem]) {
        for kind in Kind::ALL.iter().map(|kind| kind.name()) {
            let count = listed.iter().filter(|problem| problem.kind == kind).count();
            self.problems.get_or_create(&ProblemKind { kind }).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Sets when the certificate of a port expires.
    pub fn set_certificate_expiry(&self, certificate: &'static str, at: Millis) {
        self.certificate_expiry.get_or_create(&Certificate { certificate }).set(seconds(at));
    }

    /// Sets when the ACME certificate of a name expires.
    pub fn set_acme_expiry(&self, name: &str, at: Millis) {
        self.acme_expiry.get_or_create(&CertifiedName { name: name.to_owned() }).set(seconds(at));
    }

    /// Counts an attempt to get a certificate.
    pub fn count_acme_order(&self, is_issued: bool) {
        self.acme_orders.get_or_create(&OrderOutcome { outcome: if is_issued { "issued" } else { "failed" } }).inc();
    }
}

fn seconds(at: Millis) -> i64 {
    i64::try_from(at.0 / 1000).unwrap_or(i64::MAX)
}
