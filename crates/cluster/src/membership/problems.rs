//! Publishes a node's health in gossip, and reads that of the other nodes: its problems, the fingerprints of its
//! admission settings, the services whose clients it can take over, its ledger of the cluster's stores, and the
//! regions that hold its blobs. This module also lists the runs that are no longer live.
//!
//! Problems travel by gossip and not by links, so that a node whose links fail can say so. They are no part of the
//! view, so they wake no task that watches it.

use std::collections::BTreeMap;

use chitchat::NodeState;
use serde::{Deserialize, Serialize};

use super::Membership;
use super::roster::Absence;
use crate::node_info::{ADMISSION, Load, NodeInfo, OFFER, OFFLOADED_TO, PROBLEMS, STORES};
use waystation_domain::ids::{Generation, NodeId, NodeRun};
use waystation_observe::problems::Problem;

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

/// The ledger that a live node has published, which describes its own store and the stores that other nodes had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedStores {
    /// The node.
    pub run: NodeRun,
    /// Whether the node uses a shared store.
    pub is_shared: bool,
    /// The encoded ledger. It is empty until the node has published one.
    pub text: String,
}

/// A node run that had a store of its own and is no longer live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AbsentRun {
    /// The node, and the run of it.
    pub run: NodeRun,
    /// Whether it has announced that it leaves.
    pub has_left: bool,
    /// Whether that was at the end of a drain. A node that fails leaves too, but without one.
    pub has_drained: bool,
    /// Whether it had blobs by its last report. That of a node that has died may be some seconds older than its death.
    pub has_blobs: bool,
}

impl Membership {
    /// Publishes the problems of this node.
    pub async fn publish_problems(&self, problems: &[Problem]) {
        let json = serde_json::to_string(&PublishedProblems::first_of(problems));
        self.shared.set(PROBLEMS, json.as_deref().unwrap_or(NO_PROBLEMS)).await;
    }

    /// The other nodes of the view with their problems.
    #[must_use]
    pub fn problems_of_others(&self) -> Vec<(NodeId, PublishedProblems)> {
        self.read_others(PROBLEMS, |json| serde_json::from_str(json).ok())
    }

    /// Publishes the fingerprints of this node's admission settings.
    pub async fn publish_admission(&self, fingerprints: &str) {
        self.shared.set(ADMISSION, fingerprints).await;
    }

    /// The other nodes of the view that have published their admission fingerprints, with those.
    #[must_use]
    pub fn admission_of_others(&self) -> Vec<(NodeId, String)> {
        self.read_others(ADMISSION, |text| Some(text.to_owned()))
    }

    /// Publishes the regions to which this node's store has offloaded blobs.
    pub async fn publish_offloads(&self, text: &str) {
        self.shared.set(OFFLOADED_TO, text).await;
    }

    /// Returns what the other nodes of the view have published about those regions.
    #[must_use]
    pub fn offloads_of_others(&self) -> Vec<(NodeId, String)> {
        self.read_others(OFFLOADED_TO, |text| Some(text.to_owned()))
    }

    fn read_others<T>(&self, key: &str, parse: fn(&str) -> Option<T>) -> Vec<(NodeId, T)> {
        let view = self.view();
        let roster = self.shared.roster.borrow();
        let published = roster.live.iter().filter_map(|(id, state)| {
            let member = view.members.get(&*id.node_id).filter(|member| member.run.generation.0 == id.generation_id)?;
            Some((member.run.node.clone(), state.get(key).filter(|_| member.run != view.me).and_then(parse)?))
        });
        published.collect()
    }

    /// Publishes this node's *offer*: the services for which it can take over the clients of other nodes.
    pub async fn publish_offer(&self, services: &str) {
        self.shared.set(OFFER, services).await;
    }

    /// Whether another node of the view has published an offer that `suffices`.
    #[must_use]
    pub fn any_other_offers(&self, suffices: impl Fn(&str) -> bool) -> bool {
        let view = self.view();
        self.shared.roster.borrow().live.iter().any(|(id, state)| {
            let member = view.members.get(&*id.node_id).filter(|member| member.run.generation.0 == id.generation_id);
            member.is_some_and(|member| member.run != view.me) && state.get(OFFER).is_some_and(&suffices)
        })
    }

    /// Publishes this node's ledger of stores.
    pub async fn publish_stores(&self, text: &str) {
        self.shared.set(STORES, text).await;
    }

    /// The ledger of stores that each node of the view has published.
    #[must_use]
    pub fn published_stores(&self) -> Vec<PublishedStores> {
        let view = self.view();
        let roster = self.shared.roster.borrow();
        let states: BTreeMap<_, _> =
            roster.live.iter().map(|(id, state)| ((&*id.node_id, id.generation_id), state)).collect();
        let published = view.members.values().map(|member| {
            // The view lags the roster by a moment, so a member may have no gossip state.
            let state = states.get(&(member.run.node.as_str(), member.run.generation.0));
            let text = state.and_then(|state| state.get(STORES)).unwrap_or_default().to_owned();
            PublishedStores { run: member.run.clone(), is_shared: member.info.shared_store.is_some(), text }
        });
        published.collect()
    }

    /// The runs that gossip remembers as dead or departed, including earlier runs of nodes that have restarted.
    #[must_use]
    pub fn absent_runs(&self) -> Vec<AbsentRun> {
        let roster = self.shared.roster.borrow();
        let described = roster.absent.iter().filter_map(|(id, absence)| {
            let run = NodeRun { node: id.node_id.parse().ok()?, generation: Generation(id.generation_id) };
            let has_blobs = *roster.had_blobs.get(id)?;
            Some(AbsentRun {
                run,
                has_left: *absence == Absence::Left,
                has_drained: roster.drained.contains(id),
                has_blobs,
            })
        });
        described.collect()
    }

    /// The nodes whose last run has ended with a drain, as long as gossip remembers that run.
    #[must_use]
    pub fn drained_nodes(&self) -> Vec<String> {
        let roster = self.shared.roster.borrow();
        let mut runs: Vec<_> = roster.absent.keys().chain(roster.live.keys()).collect();
        runs.sort_by_key(|id| id.generation_id);
        let last_runs: BTreeMap<_, _> = runs.into_iter().map(|id| (&*id.node_id, id)).collect();
        last_runs.into_values().filter(|id| roster.drained.contains(*id)).map(|id| id.node_id.to_string()).collect()
    }

    /// The generations of all runs of this node with a store of their own that gossip remembers.
    #[must_use]
    pub fn own_runs(&self) -> Vec<u64> {
        let roster = self.shared.roster.borrow();
        let live = roster.live.iter().filter(|(_, state)| had_blobs(state).is_some()).map(|(id, _)| id);
        let own = live.chain(roster.had_blobs.keys()).filter(|id| *id.node_id == *self.shared.me.node.as_str());
        own.map(|id| id.generation_id).collect()
    }

    /// Whether the seeds lead to other addresses, and yet no other node is in the view.
    #[must_use]
    pub fn misses_its_seeds(&self) -> bool {
        self.shared.is_alone() && !self.shared.seeds.lock().is_empty()
    }
}

/// Whether the store of an absent node had blobs; `None` unless the node is known to have had a store of its own.
pub(super) fn had_blobs(state: &NodeState) -> Option<bool> {
    NodeInfo::from_pairs(state.key_values()).ok().filter(|info| info.shared_store.is_none())?;
    Some(Load::from_pairs(state.key_values()).is_some_and(|load| load.storage_used > 0))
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
