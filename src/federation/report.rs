//! Tells callers how this cluster is doing, and compares the reports of other clusters with this one.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use prost::Message;

use super::Inner;
use super::cluster::{FederatedCluster, Role};
use super::identity::{MAX_MEMBERS, Names};
use super::proto::{LinkedCluster, Report, ReportedProblem, frame::Body};
use super::queue::Queue;
use crate::observe::problems::Problem;

/// Most problems in a report.
const MAX_PROBLEMS: usize = 16;

/// Longest report that is kept, in bytes, and most entries in one of its lists.
const MAX_REPORT_BYTES: usize = 256 << 10;
const MAX_ENTRIES: usize = MAX_MEMBERS;

/// Pause before a report is queued again that did not fit.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Something on which the regions of one application must agree.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Agreement {
    /// The name between clusters, which never changes. A cluster that does not report it is not compared.
    pub name: &'static str,
    /// A word or a fingerprint, never a secret.
    pub value: String,
    /// The warning about a cluster that has another value.
    pub warning: String,
}

impl Inner {
    /// Renews the report for callers. `problems` are those of all nodes of this cluster.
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
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Keeps the report of a cluster.
    pub(super) fn take_report(&self, cluster: &FederatedCluster, report: Report) {
        let Report { members, identities, linked, problems, agreements, .. } = &report;
        let lengths = [members.len(), identities.len(), linked.len(), problems.len(), agreements.len()];
        if report.encoded_len() > MAX_REPORT_BYTES || lengths.iter().any(|length| *length > MAX_ENTRIES) {
            return self.metrics.drop_one("federation", "unfit_frame");
        }
        // Many networks cannot reach their own public address, but another cluster knows who answers there.
        let own = self.names().to_string();
        let deciding = self.deciding.lock();
        for entry in self.entries().iter().filter(|entry| entry.names().is_none()) {
            if linked.iter().any(|linked| linked.identity == own && *linked.url == *entry.name.0) {
                self.set_aside(entry, Role::Own);
            }
        }
        drop(deciding);
        cluster.set_report(report);
        self.find_missing_links();
    }

    /// Returns a warning for each thing on which a cluster disagrees with this one.
    pub(super) fn disagreements(&self, report: &Report) -> Vec<String> {
        let differs = |own: &&Agreement| report.agreements.get(own.name).is_some_and(|value| *value != own.value);
        self.agreements.lock().iter().filter(differs).map(|own| own.warning.clone()).collect()
    }
}
