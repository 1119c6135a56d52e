//! Lists the problems of all nodes.

use std::collections::BTreeMap;

use super::proto::{self, ListProblemsResponse};
use super::service::Service;
use waystation_domain::ids::NodeId;
use waystation_observe::problems::{Kind, Problem};

/// The advice for a kind that only a later release knows.
const UNKNOWN_KIND: &str = "Ask a node that reports it, which runs a later release.";

impl Service {
    /// Returns the problems of this node, and those that the others have gossiped.
    pub(super) fn problems(&self) -> ListProblemsResponse {
        (self.parts.check_store)();
        let mut reports = vec![(self.parts.cluster.me.node.clone(), self.parts.metrics.problems.list())];
        let mut response = ListProblemsResponse::default();
        for (node, published) in self.parts.membership.problems_of_others() {
            response.left_out = response.left_out.saturating_add(published.left_out);
            reports.push((node, published.problems));
        }
        reports.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut problems = merge(reports);
        // Other nodes learn of a dismissal a moment later.
        let dismissed = self.parts.dismissals.dismissed();
        problems.retain(|problem| problem.kind != Kind::NodeLost.name() || !dismissed.contains(&problem.subject));
        let losses = merge(vec![(self.parts.cluster.me.node.clone(), self.parts.metrics.problems.losses())]);
        // The age of a problem starts again when its node restarts, but the time of a loss is stored.
        for problem in &mut problems {
            if let Some(loss) = losses.iter().find(|loss| loss.kind == problem.kind && loss.subject == problem.subject)
            {
                problem.since_ms = loss.since_ms;
            }
        }
        ListProblemsResponse { problems, losses, ..response }
    }
}

/// Makes one entry of a problem that several nodes report in the same words.
fn merge(reports: Vec<(NodeId, Vec<Problem>)>) -> Vec<proto::Problem> {
    let mut merged = BTreeMap::new();
    for (node, problems) in reports {
        for Problem { kind, subject, detail, since_ms } in problems {
            let known = Kind::named(&kind);
            let entry = merged.entry((known, kind.clone(), subject.clone(), detail.clone())).or_insert_with(|| {
                let advice = known.map_or(UNKNOWN_KIND, Kind::advice).to_owned();
                proto::Problem { kind, subject, detail, advice, since_ms, node_ids: Vec::new() }
            });
            entry.since_ms = entry.since_ms.min(since_ms);
            entry.node_ids.push(node.to_string());
        }
    }
    merged.into_values().collect()
}
