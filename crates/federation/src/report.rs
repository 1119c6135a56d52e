//! Exchanges *reports* between clusters, so that operators see mistakes which no single cluster can detect.
//!
//! A report lists a cluster's nodes, links, problems and [agreements](Agreement). Each node sends its cluster's report
//! to its callers, and checks the reports that it receives for missing links and for settings that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use prost::Message;

use super::Inner;
use super::cluster::{FederatedCluster, Role};
use super::identity::{MAX_MEMBERS, Names};
use super::proto::{LinkedCluster, Report, ReportedProblem, frame::Body};
use super::queue::Queue;
use waystation_observe::problems::Problem;

/// Most problems in a report.
const MAX_PROBLEMS: usize = 16;

/// Longest report that is kept, in bytes, and most entries in one of its lists.
const MAX_REPORT_BYTES: usize = 256 << 10;
const MAX_ENTRIES: usize = MAX_MEMBERS;

/// Delay before retrying a report for which the link's queue had no room.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A setting or key that must be the same in all regions of one application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agreement {
    /// The name under which clusters exchange the value, so it must never change. A cluster that does not report this
    /// name is not compared.
    pub name: &'static str,
    /// The value as a word or a fingerprint. It must never be a secret.
    pub value: String,
    /// The warning to show about a cluster that reports a different value.
    pub warning: String,
}

impl Inner {
    /// Rebuilds the report for callers. `problems` are the problems of all nodes of this cluster.
    pub(super) fn renew_report(&self, problems: Vec<Problem>) {
        let agreements = (self.settings.agreements)();
        // Several nodes often report one problem.
        let problems: BTreeMap<_, _> = problems.into_iter().map(|one| ((one.kind, one.subject), one.detail)).collect();
        let clusters = self.entries().into_iter().filter(|cluster| cluster.is_up() && cluster.serves());
        let linked = clusters.filter_map(|cluster| {
            Some(LinkedCluster { identity: cluster.names()?.to_string(), url: cluster.name.to_string() })
        });
        let report = Report {
            members: self.members(),
            keys: self.keys(),
            identities: self.identities().into_iter().take(MAX_ENTRIES).collect(),
            linked: linked.take(MAX_ENTRIES).collect(),
            problems_left_out: u32::try_from(problems.len().saturating_sub(MAX_PROBLEMS)).unwrap_or(u32::MAX),
            problems: problems
                .into_iter()
                .take(MAX_PROBLEMS)
                .map(|((kind, _), detail)| ReportedProblem { kind, detail })
                .collect(),
            agreements: agreements.iter().map(|one| (one.name.to_owned(), one.value.clone())).collect(),
        };
        *self.agreements.lock() = agreements;
        self.report.send_if_modified(|last| std::mem::replace(last, report) != *last);
    }

    /// The identities under which the nodes of this cluster answer: one for each of their regions.
    pub(super) fn identities(&self) -> BTreeSet<String> {
        let (own, view) = (self.names(), self.cluster.view.borrow().clone());
        let others = view.others().map(|member| Names { region: member.info.region.to_string(), ..own.clone() });
        others.chain([own.clone()]).map(|names| names.to_string()).collect()
    }

    /// Sends the report to a caller now, and whenever it changes.
    pub(super) async fn send_reports(&self, queue: &Queue) -> Infallible {
        let mut reports = self.report.subscribe();
        loop {
            let report = reports.borrow_and_update().clone();
            if queue.push(0, Body::Report(report)).is_err() || reports.changed().await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Stores the report of a cluster, unless it is too large, and checks it for this cluster's URLs and missing links.
    pub(super) fn store_report(&self, cluster: &FederatedCluster, report: Report) {
        let Report { members, identities, linked, problems, agreements, .. } = &report;
        let lengths = [members.len(), identities.len(), linked.len(), problems.len(), agreements.len()];
        if report.encoded_len() > MAX_REPORT_BYTES || lengths.iter().any(|length| *length > MAX_ENTRIES) {
            return self.metrics.drop_one("federation", "unfit_frame");
        }
        // Many networks cannot reach their own public address, so learn from the report which URLs lead to this
        // cluster.
        let own = self.names().to_string();
        let deciding = self.deciding.lock();
        for entry in self.entries().iter().filter(|entry| entry.names().is_none()) {
            if linked.iter().any(|linked| linked.identity == own && *linked.url == *entry.name.0) {
                self.set_aside(entry, Role::Own);
            }
        }
        drop(deciding);
        self.check_tokens_in_report(cluster, &report);
        self.learn_from_report(cluster, &report);
        cluster.set_report(report);
        self.find_missing_links();
    }

    /// Returns a warning for each agreement for which a cluster reports a different value than this cluster has.
    pub(super) fn disagreements(&self, report: &Report) -> Vec<String> {
        let differs = |own: &&Agreement| report.agreements.get(own.name).is_some_and(|value| *value != own.value);
        self.agreements.lock().iter().filter(differs).map(|own| own.warning.clone()).collect()
    }
}
