//! The task that builds the view from the state of gossip.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{ChitchatId, NodeState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::probation::{self, Probation};
use super::problems::had_blobs;
use super::roster::{Absence, Roster};
use super::{GOSSIP_DELAY, MembershipError, OutdatedNode, Shared};
use crate::convert;
use crate::node_info::{LEFT, Load, NodeInfo, NodeInfoError, flag};
use crate::view::{Member, Superseded, View};
use waystation_domain::ids::{Generation, NodeRun};
use waystation_observe::metrics::{MemberState, Metrics, count};
use waystation_observe::problems::Kind;

/// Interval at which nodes with incomplete metadata are checked.
const RECHECK: Duration = Duration::from_secs(5);

/// How long to wait for the rest of a live node's metadata. It comes with the next gossip messages, of which there are
/// several a second.
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ViewUpdater {
    shared: Arc<Shared>,
    /// This node, as it is in the view.
    mine: Member,
    view: watch::Sender<Arc<View>>,
    superseded: watch::Sender<Option<Superseded>>,
    metrics: Arc<Metrics>,
    /// Live nodes that are kept out of the view because of their metadata. Each is counted and logged once.
    refused: BTreeSet<ChitchatId>,
    incomplete: Incomplete,
}

impl ViewUpdater {
    pub fn new(
        shared: Arc<Shared>,
        mine: Member,
        view: watch::Sender<Arc<View>>,
        superseded: watch::Sender<Option<Superseded>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self { shared, mine, view, superseded, metrics, refused: BTreeSet::new(), incomplete: Incomplete::default() }
    }

    /// Keeps the view until this node leaves, then announces that to the others.
    pub async fn run(mut self) -> Result<(), MembershipError> {
        let _left = self.shared.left.clone().drop_guard();
        let leave = self.shared.leave.clone();
        let mut roster = self.shared.roster.clone();
        let mut ended = pin!(self.shared.handle.termination_watcher());
        loop {
            tokio::select! {
                () = leave.cancelled() => break,
                result = &mut ended => return Err(ended_by_itself(result)),
                changed = roster.changed() => changed.map_err(|error| ended_by_itself(Err(error.into())))?,
                // A node whose metadata stays incomplete causes no change, so its time-out is checked here.
                () = tokio::time::sleep(RECHECK), if !self.incomplete.0.is_empty() => {}
            }
            let roster = roster.borrow_and_update();
            self.refresh(&roster);
            self.count_members(&roster);
        }
        self.announce_leave().await;
        match self.shared.handle.initiate_shutdown() {
            Ok(()) => ended.await.map_err(|error| ended_by_itself(Err(error))),
            Err(error) => Err(ended_by_itself(Err(error))),
        }
    }

    fn refresh(&mut self, roster: &Roster) {
        let mut members = Vec::new();
        let mut incompatible = Vec::new();
        let mut refused = BTreeSet::new();
        let mut outdated = None;
        let mut incomplete = Incomplete::default();
        let now = Instant::now();
        for (id, state) in &roster.live {
            let is_me = id == self.shared.handle.chitchat_id();
            match member(id, state, is_me) {
                Ok(member) if is_me => self.mine = member,
                Ok(_) if roster.probation != Probation::Passed => {}
                Ok(member) => members.push(member),
                Err(NodeInfoError::Unknown) => {}
                Err(NodeInfoError::Missing(_)) if incomplete.awaits(id, &self.incomplete, now) => {}
                Err(error) => {
                    self.refuse(id, &error);
                    refused.insert(id.clone());
                    incompatible.push((id.node_id.to_string(), format!("node {} is ignored: {error}", id.node_id)));
                    if let NodeInfoError::Outdated(why) = error {
                        outdated = Some(OutdatedNode { node: id.node_id.to_string(), why });
                    }
                }
            }
        }
        self.metrics.problems.replace(Kind::NodeIncompatible, incompatible);
        self.shared.outdated.send_replace(outdated);
        (self.refused, self.incomplete) = (refused, incomplete);
        let (mut view, superseded) = View::assemble(self.mine.clone(), members);
        self.view.send_if_modified(|old| {
            view.declared_dead_at = old.declared_dead_at;
            let changed = **old != view;
            if changed {
                if roster.absent.values().any(|absence| *absence == Absence::Rejoining) {
                    view.declared_dead_at = Some(waystation_platform::time::monotonic());
                }
                log_changes(old, &view, roster);
                *old = Arc::new(view);
            }
            changed
        });
        let superseded = match &roster.probation {
            Probation::Failed(rival) => {
                let run = NodeRun { generation: Generation(rival.generation_id), ..self.mine.run.clone() };
                Some(Superseded { run, gossip: rival.gossip_advertise_addr })
            }
            _ => superseded,
        };
        if superseded.is_some() && self.superseded.borrow().is_none() {
            self.superseded.send_replace(superseded);
        }
    }

    fn refuse(&self, id: &ChitchatId, error: &NodeInfoError) {
        if self.refused.contains(id) {
            return;
        }
        let reason =
            if matches!(error, NodeInfoError::Outdated(_) | NodeInfoError::Protocol(_)) { "version" } else { "facts" };
        count(&self.metrics.cluster.connections_refused, reason);
        tracing::warn!(
            node = &*id.node_id,
            gossip = %id.gossip_advertise_addr,
            %error,
            "ignoring a node"
        );
    }

    /// Updates the gauges of live, draining and dead nodes. A node that has announced that it leaves does not count as
    /// dead.
    fn count_members(&self, roster: &Roster) {
        let view = self.shared.view.borrow().clone();
        let dead = roster.absent.iter().filter(|(_, absence)| **absence == Absence::Dead).map(|(id, _)| &*id.node_id);
        let dead = dead.filter(|node| !view.members.contains_key(*node)).collect::<BTreeSet<_>>().len();
        let draining = view.members.values().filter(|m| m.info.draining).count();
        let live = view.members.len() - draining;
        for (state, number) in [("live", live), ("draining", draining), ("dead", dead)] {
            let number = i64::try_from(number).unwrap_or(i64::MAX);
            self.metrics.cluster.members.get_or_create(&MemberState { state }).set(number);
        }
    }

    async fn announce_leave(&self) {
        // On probation the view is empty, although other nodes may know this one.
        let is_known = matches!(self.shared.roster.borrow().probation, Probation::Probing | Probation::Failed(_));
        if self.shared.is_alone() && !is_known {
            return;
        }
        let has_blobs = self.metrics.mailbox.blobs.get() > 0;
        let leave = |state: &mut NodeState| {
            // Only a drain ends with a report of the store. A node that fails must not seem empty because its first
            // blob is newer than its last report.
            let has_drained = NodeInfo::from_pairs(state.key_values()).is_ok_and(|info| info.draining);
            if has_blobs && !has_drained && had_blobs(state) == Some(false) {
                let (key, value) = Load { load: 0, storage_used: 1, storage_max: 1 }.to_pair();
                state.set(key, value);
            }
            probation::leave(state);
        };
        self.shared.handle.with_chitchat(|chitchat| leave(chitchat.self_node_state())).await;
        self.shared.changed.notify_one();
        tokio::time::sleep(GOSSIP_DELAY).await;
    }
}

/// Live nodes whose metadata is incomplete, and since when.
#[derive(Default)]
struct Incomplete(BTreeMap<ChitchatId, Instant>);

impl Incomplete {
    /// Records a node, which may have been incomplete `before` already. Returns whether to keep waiting for its
    /// metadata.
    fn awaits(&mut self, id: &ChitchatId, before: &Self, now: Instant) -> bool {
        let since = before.0.get(id).copied().unwrap_or(now);
        self.0.insert(id.clone(), since);
        now.duration_since(since) < METADATA_TIMEOUT
    }
}

/// Logs nodes that joined, were lost, or have left on purpose.
fn log_changes(old: &View, new: &View, roster: &Roster) {
    let nodes = new.members.len();
    for member in old.others().filter(|member| !new.is_live(&member.run)) {
        let node = &member.run.node;
        let id = ChitchatId::new(node.as_str(), member.run.generation.0, member.gossip);
        match roster.absent.get(&id) {
            Some(Absence::Rejoining) => tracing::warn!(
                %node, nodes, "this node was silent, and that one has taken it for dead. They join each other again"
            ),
            absence if member.info.draining || absence == Some(&Absence::Left) => {
                tracing::info!(%node, nodes, "node left the cluster");
            }
            _ => tracing::warn!(%node, nodes, "node lost: its gossip has stopped. It rejoins when that resumes"),
        }
    }
    for member in new.others().filter(|member| !old.is_live(&member.run)) {
        tracing::info!(node = %member.run.node, gossip = %member.gossip, nodes, "node joined the cluster");
    }
}

fn member(id: &ChitchatId, state: &NodeState, is_me: bool) -> Result<Member, NodeInfoError> {
    // This node is in its own view during its probation too.
    let withheld = (is_me && !state.contains_key(LEFT)).then_some((LEFT, flag(false)));
    let info = NodeInfo::from_pairs(state.key_values().chain(withheld))?;
    let run = convert::node_run(&id.node_id, id.generation_id).ok_or(NodeInfoError::Bad("node id"))?;
    Ok(Member::new(run, id.gossip_advertise_addr, info))
}

fn ended_by_itself(result: anyhow::Result<()>) -> MembershipError {
    MembershipError::Ended(match result {
        Ok(()) => "it was stopped".to_owned(),
        Err(error) => format!("{error:#}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_metadata_is_waited_for_and_not_for_ever() {
        let id = |node: &str| ChitchatId::new(node, 1, ([127, 0, 0, 1], 7401).into());
        let (begun, mut before) = (Instant::now(), Incomplete::default());
        let mut awaits = |node: &str, after: Duration| {
            let mut incomplete = Incomplete::default();
            let awaits = incomplete.awaits(&id(node), &before, begun + after);
            before = incomplete;
            awaits
        };
        assert!(awaits("a", Duration::ZERO) && awaits("a", METADATA_TIMEOUT / 2));
        assert!(!awaits("a", METADATA_TIMEOUT));
        assert!(awaits("b", METADATA_TIMEOUT), "each has its time");
        assert!(awaits("a", METADATA_TIMEOUT), "it was complete meanwhile");
    }
}
