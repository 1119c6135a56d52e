//! Looks for the causes of problems that no event announces, and passes the node's list on: to the metric, the log and
//! the other nodes.
//!
//! The checks share the wake-up of the load report. They read memory, apart from the free space of the disk, and
//! nothing is sent while the list stays the same.
//!
//! | file | content |
//! |---|---|
//! | `store` | finds stores that are full or fail |
//! | `limits` | lists the shared limits that clients have reached |
//! | `admission` | lists the nodes whose admission settings differ |
//! | `regions` | lists the regions that hold blobs of this cluster, and are not listed |
//! | `stand_in` | makes a node that cannot serve not ready, while another can |
//! | `losses` | lists lost nodes and lost data, and dismisses them |
//! | `ledger`, `ledger_file` | the rules by which they are found; their file |
//! | `last_nodes` | tells whether a drain is why this node is alone, or why a database has no node |
//! | `stamp` | tells a store from another one under the same node id |
//! | `arrivals` | tells whether a restored store lacks blobs that had moved to it |

pub mod admission;
pub mod arrivals;
mod last_nodes;
mod ledger;
mod ledger_file;
mod limits;
pub mod losses;
pub mod regions;
pub mod stamp;
pub mod stand_in;
pub mod store;

use std::sync::Arc;

use tokio::time::Instant;

use self::admission::AdmissionCheck;
use self::regions::RegionCheck;
use self::stand_in::StandIn;
use self::store::{StoreCheck, Writability};
use super::load::REPORT_INTERVAL;
use waystation_cluster::membership::Membership;
use waystation_federation::Federation;
use waystation_observe::metrics::Metrics;
use waystation_observe::problems::{Kind, Problem};
use waystation_platform::time;

/// Keeps the list of problems current.
pub struct ProblemReport {
    store: StoreCheck,
    stand_in: StandIn,
    membership: Membership,
    federation: Option<Federation>,
    metrics: Arc<Metrics>,
}

impl ProblemReport {
    pub fn new(store: StoreCheck, stand_in: StandIn, membership: Membership, federation: Option<Federation>) -> Self {
        Self { metrics: store.metrics.clone(), store, stand_in, membership, federation }
    }

    /// Runs forever.
    pub async fn run(mut self, mut admission: AdmissionCheck, mut regions: RegionCheck) {
        let mut writability = Writability::default();
        let mut limits = limits::LimitCheck::default();
        let mut last_others = last_nodes::LastOthers::default();
        let problems = &self.metrics.problems;
        let mut reported = Vec::new();
        self.metrics.node.set_problems(&reported);
        loop {
            let now = Instant::now();
            if let Some(is_unwritable) = writability.observe(self.store.check(), now) {
                self.announce(is_unwritable).await;
            }
            let alone = "no node answers at the seeds, so this one serves alone";
            problems.set(Kind::NodeAlone, "", last_others.are_missed(&self.membership).then_some(alone));
            self.federation.iter().for_each(Federation::report_problems);
            admission.check(&self.membership, self.federation.as_ref(), problems).await;
            regions.check(problems).await;
            limits.check(&self.metrics, now);
            let fails_all_clients = self.metrics.work.assess(problems, now);
            let listed = problems.list();
            if let Some(federation) = &self.federation {
                let others = self.membership.problems_of_others().into_iter();
                federation
                    .share_problems(others.flat_map(|(_, of_node)| of_node.problems).chain(listed.clone()).collect());
            }
            let is_unfit = fails_all_clients || writability.is_unwritable() || listed.iter().any(turns_clients_away);
            self.stand_in.update(&self.membership, is_unfit, now).await;
            if listed != reported {
                log_new(&reported, &listed);
                self.metrics.node.set_problems(&listed);
                self.membership.publish_problems(&listed).await;
                reported = listed;
            }
            time::next_tick(REPORT_INTERVAL).await;
        }
    }

    async fn announce(&self, is_unwritable: bool) {
        self.membership.set_unwritable(is_unwritable).await;
        match is_unwritable {
            true => tracing::warn!("this node cannot write to its store, and leaves its names to the nodes that can"),
            false => tracing::info!("this node writes to its store again, and takes its names back"),
        }
    }
}

/// Whether a node with this problem cannot serve all of its clients, although its store takes writes.
fn turns_clients_away(problem: &Problem) -> bool {
    matches!(Kind::named(&problem.kind), Some(Kind::DiskFull | Kind::BindingsUnknown))
}

/// Logs the problems that are new in the list, unless their causes are logged.
fn log_new(before: &[Problem], now: &[Problem]) {
    let is_new = |new: &&Problem| !before.iter().any(|old| old.kind == new.kind && old.subject == new.subject);
    for problem in now.iter().filter(is_new) {
        if let Some(kind) = Kind::named(&problem.kind).filter(|kind| kind.warns()) {
            tracing::warn!(problem = kind.name(), "{}. {}", problem.detail, kind.advice());
        }
    }
}
