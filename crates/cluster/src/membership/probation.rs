//! Keeps a clone of a live node out of the cluster, so that the node that serves stays.
//!
//! A node is *on probation* from its start until it has met another node, and has found no *rival*: a process that runs
//! under the same id. Meanwhile it gossips, but withholds the key [`LEFT`]. Its metadata is incomplete without that, so
//! no other node takes it into its view, opens a link to it or gives way to it. Its own view has no others either.

use chitchat::{Chitchat, ChitchatId, NodeState};

use super::detector::Detector;
use super::roster::key_of;
use crate::node_info::{GRPC, LEFT, flag};
use waystation_domain::clock::Millis;

/// How far the probation of this node has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Probation {
    /// It has met no other node.
    #[default]
    Alone,
    /// Gossip knows another run of this node, which may still answer.
    Probing,
    Passed,
    /// This rival runs, so this process has to stop.
    Failed(ChitchatId),
}

impl Probation {
    /// Looks for rivals, and completes the node's metadata if there is none. `has_address` says that the published
    /// address is one of this machine, so that no other process can be at it. Returns whether the probation has ended.
    pub fn advance(
        &mut self,
        chitchat: &mut Chitchat,
        detector: &mut Detector,
        has_address: bool,
        now: Millis,
    ) -> bool {
        let (me, states) = (chitchat.self_chitchat_id(), chitchat.node_states());
        if matches!(self, Self::Passed | Self::Failed(_)) || states.len() == 1 {
            return false;
        }
        *self = Self::Passed;
        for (id, state) in states.iter().filter(|(id, _)| id.node_id == me.node_id && *id != me) {
            // Of two processes on probation, the later one gives way.
            let takes_precedence = has_passed(state) || id < me;
            if !takes_precedence || (has_address && id.gossip_advertise_addr == me.gossip_advertise_addr) {
                continue;
            }
            match detector.runs_too(key_of(id), now) {
                Some(true) => {
                    *self = Self::Failed(id.clone());
                    return true;
                }
                Some(false) => {}
                None => *self = Self::Probing,
            }
        }
        let state = chitchat.self_node_state();
        // A node that leaves meanwhile has set the key already.
        if *self == Self::Passed && !state.contains_key(LEFT) {
            state.set(LEFT, flag(false));
        }
        *self == Self::Passed
    }
}

/// Whether a run is or was a member of the cluster.
pub fn has_passed(state: &NodeState) -> bool {
    state.contains_key(LEFT) && state.contains_key(GRPC)
}

/// Announces that this node leaves. If it is on probation, its metadata stays incomplete, or the others would take the
/// copy in its data directory for a store that they have lost.
pub fn leave(state: &mut NodeState) {
    if !state.contains_key(LEFT) {
        state.delete(GRPC);
    }
    state.set(LEFT, flag(true));
}
