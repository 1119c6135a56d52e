//! Lists the problems of all nodes.

use std::collections::BTreeMap;

use super::proto::{self, ListProblemsResponse};
use super::service::Service;
use waystation_domain::ids::NodeId;
use waystation_observe::problems::{Kind, Problem, drained};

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
        explain_drains(&mut reports, &self.parts.membership.drained_nodes());
        let mut problems = merge(reports);
        // Other nodes report a drained node for a moment after it has returned.
        let view = self.parts.membership.view();
        problems.retain(|problem| !problem.drained || !view.members.contains_key(problem.subject.as_str()));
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

/// Rewords the reports of nodes that miss another without knowing of its drain, as those of release 0.6 do.
fn explain_drains(reports: &mut [(NodeId, Vec<Problem>)], drained_nodes: &[String]) {
    let mut details: BTreeMap<_, _> = drained_nodes.iter().map(|node| (node.clone(), drained::of_node(node))).collect();
    let all = reports.iter().flat_map(|(_, problems)| problems);
    let explained = all.filter(|problem| drained::matches(&problem.kind, &problem.detail));
    details.extend(explained.map(|problem| (problem.subject.clone(), problem.detail.clone())));
    for problem in reports.iter_mut().flat_map(|(_, problems)| problems) {
        if let Some(detail) = details.get(&problem.subject).filter(|_| problem.kind == Kind::NodeLost.name()) {
            problem.detail.clone_from(detail);
        }
    }
}

/// Makes one entry of a problem that several nodes report in the same words.
fn merge(reports: Vec<(NodeId, Vec<Problem>)>) -> Vec<proto::Problem> {
    let mut merged = BTreeMap::new();
    for (node, problems) in reports {
        for Problem { kind, subject, detail, since_ms } in problems {
            let known = Kind::named(&kind);
            let entry = merged.entry((known, kind.clone(), subject.clone(), detail.clone())).or_insert_with(|| {
                let drained = drained::matches(&kind, &detail);
                let advice =
                    known.map_or(UNKNOWN_KIND, if drained { drained::advice } else { Kind::advice }).to_owned();
                proto::Problem { kind, subject, detail, advice, since_ms, node_ids: Vec::new(), drained }
            });
            entry.since_ms = entry.since_ms.min(since_ms);
            entry.node_ids.push(node.to_string());
        }
    }
    merged.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn misses(reporter: &str, node: &str, detail: &str) -> (NodeId, Vec<Problem>) {
        let kind = Kind::NodeLost.name().to_owned();
        let problem = Problem { kind, subject: node.to_owned(), detail: detail.to_owned(), since_ms: 1 };
        (reporter.parse().unwrap(), vec![problem])
    }

    #[test]
    fn a_drain_that_gossip_or_any_node_knows_of_explains_all_reports_of_that_node() {
        let mut reports = vec![
            misses("a", "x", &drained::of_node("x")),
            misses("b", "x", "it is gone"),
            misses("b", "y", "it is gone"),
            misses("b", "z", "it is gone"),
        ];
        explain_drains(&mut reports, &["y".to_owned()]);
        let merged = merge(reports);
        let listed: Vec<_> = merged.iter().map(|one| (&*one.subject, one.drained, one.node_ids.len())).collect();
        assert_eq!(listed, [("x", true, 2), ("y", true, 1), ("z", false, 1)]);
    }
}
