//! The problems of nodes in gossip, and the nodes that are absent.
//!
//! Problems travel by gossip and not by links, so that a node whose links fail can say so. They are no part of the
//! view, so they wake no task that watches it.

use std::collections::BTreeMap;

use chitchat::NodeState;
use serde::{Deserialize, Serialize};

use super::Membership;
use super::roster::Absence;
use crate::cluster::node_info::{Load, NodeInfo, PROBLEMS};
use crate::domain::ids::NodeId;
use crate::observe::problems::Problem;

/// Most bytes of problems that a node publishes. A node that joins gets those of all others.
const MAX_BYTES: usize = 4096;

/// The value of a node without problems.
pub(super) const NO_PROBLEMS: &str = "{}";

/// The problems that a node has published.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublishedProblems {
    /// The first of its problems.
    pub problems: Vec<Problem>,
    /// How many more it has.
    pub left_out: u32,
}

impl PublishedProblems {
    fn first_of(all: &[Problem]) -> Self {
        let mut bytes = 0;
        let fits = |problem: &&Problem| {
            bytes += serde_json::to_vec(problem).map_or(MAX_BYTES, |json| json.len());
            bytes < MAX_BYTES
        };
        let problems: Vec<_> = all.iter().take_while(fits).cloned().collect();
        Self { left_out: u32::try_from(all.len() - problems.len()).unwrap_or(u32::MAX), problems }
    }
}

/// A node that had a store of its own, and of which no run is live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbsentNode {
    /// Its id.
    pub node: NodeId,
    /// Whether it has announced that it leaves.
    pub has_left: bool,
    /// Whether it had blobs by its last report. That of a node that has died may be some seconds older than its death.
    pub has_blobs: bool,
}

impl Membership {
    /// Publishes the problems of this node.
    pub async fn publish_problems(&self, problems: &[Problem]) {
        let json = serde_json::to_string(&PublishedProblems::first_of(problems));
        self.shared.set(PROBLEMS, json.as_deref().unwrap_or(NO_PROBLEMS)).await;
    }

    /// The other nodes of the view with their problems; `None` for a node of a release that publishes none.
    #[must_use]
    pub fn problems_of_others(&self) -> Vec<(NodeId, Option<PublishedProblems>)> {
        let view = self.view();
        let roster = self.shared.roster.borrow();
        let published = roster.live.iter().filter_map(|(id, state)| {
            let member = view.members.get(&*id.node_id).filter(|member| member.run.generation.0 == id.generation_id)?;
            let problems = state.get(PROBLEMS).and_then(|json| serde_json::from_str(json).ok());
            (member.run != view.me).then(|| (member.run.node.clone(), problems))
        });
        published.collect()
    }

    /// The absent nodes that gossip remembers, each as its last run was.
    #[must_use]
    pub fn absent_nodes(&self) -> Vec<AbsentNode> {
        let view = self.view();
        let roster = self.shared.roster.borrow();
        // Runs of one node are sorted by generation, so the last one stays.
        let absent = roster.absent.iter().filter(|(id, _)| !view.members.contains_key(&*id.node_id));
        let last_runs: BTreeMap<_, _> = absent.map(|(id, absence)| (&id.node_id, (id, absence))).collect();
        let described = last_runs.into_values().filter_map(|(id, absence)| {
            let has_blobs = *roster.had_blobs.get(id)?;
            let has_left = *absence == Absence::Left;
            Some(AbsentNode { node: id.node_id.parse().ok()?, has_left, has_blobs })
        });
        described.collect()
    }

    /// Whether the seeds lead to other addresses, and yet no other node is in the view.
    #[must_use]
    pub fn misses_its_seeds(&self) -> bool {
        self.shared.is_alone() && !self.shared.seeds.lock().is_empty()
    }
}

/// Whether the store of an absent node had blobs; `None` unless the node is known to have had a store of its own.
pub(super) fn had_blobs(state: &NodeState) -> Option<bool> {
    let info = NodeInfo::from_pairs(state.key_values()).ok().filter(|info| info.shared_store.is_none())?;
    // Earlier releases do not report their load when they leave, so it may be that from before an evacuation.
    let is_current = !info.left || state.contains_key(PROBLEMS);
    Some(is_current && Load::from_pairs(state.key_values()).is_some_and(|load| load.storage_used > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_that_do_not_fit_are_counted() {
        let problem = Problem { kind: "k".into(), subject: String::new(), detail: "d".repeat(500), since_ms: 1 };
        let published = PublishedProblems::first_of(&vec![problem; 100]);
        assert_eq!((published.problems.len(), published.left_out), (7, 93));
    }

    #[test]
    fn members_of_later_releases_are_ignored() {
        for json in [NO_PROBLEMS, r#"{"later":1}"#] {
            assert_eq!(serde_json::from_str::<PublishedProblems>(json).unwrap(), PublishedProblems::default());
        }
    }
}
