//! Distributes the blobs that a federated cluster offers among the stores of this cluster.
//!
//! A cluster advertises the free space of all its stores together, but an offer arrives at a single node. That node
//! keeps blobs only while its store stays below the offload threshold, since further blobs would just force it to
//! offload its own. It passes the rest on to the emptiest other stores.

use std::time::Duration;

use futures::future::join_all;

use super::Offload;
use super::receive::Origin;
use crate::nodes::NODE_TIMEOUT;
use waystation_cluster::proto::{MailCopies, MailMoveOutcome, MailMoved, MailMoving, MailRoom, frame::Body, reply};
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::charge;
use waystation_store::StoreError;

/// Timeout for another node to store blobs. It is shorter than the offering cluster's timeout for the whole offer.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// A store that accepts blobs of other clusters.
struct Candidate {
    /// The node through which the store is reached, or `None` for this node.
    node: Option<NodeRun>,
    room: MailRoom,
    /// The indices of the blobs that are assigned to the store in the current round.
    share: Vec<usize>,
}

impl Offload {
    /// Stores the blobs of a federated cluster's offer, and returns the outcome for each. Unlike [`Offload::receive`],
    /// it uses all stores of this cluster.
    pub async fn place(&self, blobs: Vec<MailMoving>) -> Vec<MailMoved> {
        let cluster = &self.context.cluster;
        let is_own = blobs.iter().any(|blob| blob.shared_store == cluster.store.as_str());
        if is_own || self.context.is_draining() || self.nodes.other_stores().is_empty() {
            return self.receive(blobs, Origin::Cluster).await;
        }
        let mut answers: Vec<Option<MailMoved>> = vec![None; blobs.len()];
        let mut candidates = self.candidates().await;
        // A store may refuse blobs although it reported room, for example because its disk is full. Such a store is
        // left out of the following rounds, so the loop ends.
        while assign(&mut candidates, &blobs, &answers) {
            let stored = candidates.iter().map(|to| self.store_at(to.node.as_ref(), pick(&blobs, &to.share)));
            let stored = join_all(stored).await;
            for (candidate, outcomes) in candidates.iter().zip(stored) {
                for (index, answer) in candidate.share.iter().zip(outcomes) {
                    let lacks_room = matches!(answer.outcome(), MailMoveOutcome::Full | MailMoveOutcome::Closed);
                    answers[*index] = (!lacks_room).then_some(answer);
                }
            }
            candidates.retain(|candidate| candidate.share.iter().all(|index| answers[*index].is_some()));
        }
        // No store has room for the remaining blobs. This node's store still gets them, because it must confirm
        // messages that this cluster already has. It refuses the others.
        let rest: Vec<_> = (0..blobs.len()).filter(|index| answers[*index].is_none()).collect();
        let mut rest = self.store_at(None, pick(&blobs, &rest)).await.into_iter();
        answers.into_iter().map_while(|answer| answer.or_else(|| rest.next())).collect()
    }

    /// Stores blobs from another node of this cluster, which is being evacuated or is passing on an offer. The blobs
    /// are not passed on again.
    pub async fn receive_from_node(&self, blobs: Vec<MailMoving>) -> Vec<MailMoved> {
        let from = if blobs.iter().any(|blob| blob.offered) { Origin::Cluster } else { Origin::Node };
        self.receive(blobs, from).await
    }

    /// Returns how full this node's store is; `None` if it accepts no blobs of other clusters.
    pub(super) async fn room(&self) -> Result<Option<MailRoom>, StoreError> {
        let is_open = self.context.accepts_blobs() && !self.context.is_draining();
        let Some(settings) = self.settings.filter(|_| is_open) else { return Ok(None) };
        let here = self.capacity().await?;
        let [threshold, limit] = [settings.threshold, settings.refuse].map(|part| (here.max as f64 * part) as u64);
        Ok(Some(MailRoom { used: here.used, max: here.max, threshold, limit }))
    }

    /// Returns the stores that accept offered blobs: first this node's store, then the others, emptiest first.
    async fn candidates(&self) -> Vec<Candidate> {
        let question = Body::MailCopies(MailCopies::default());
        let (here, others) = tokio::join!(self.room(), self.context.cluster.ask_stores(&question, NODE_TIMEOUT));
        let here = here.inspect_err(|error| self.context.store_failed("import", error)).ok().flatten();
        let others = others.into_iter().filter_map(|(store, answer)| match answer {
            Ok(reply::Body::MailStandings(answer)) => Some((Some(self.nodes.node_of(&store)?), answer.room?)),
            _ => None,
        });
        let mut all: Vec<_> = others.chain(here.map(|room| (None, room))).collect();
        all.sort_by_key(|(node, room)| (node.is_some(), fill_level(room)));
        all.into_iter().map(|(node, room)| Candidate { node, room, share: Vec::new() }).collect()
    }

    /// Stores blobs at another node, or at this node if `node` is `None`. Returns an outcome for each blob.
    async fn store_at(&self, node: Option<&NodeRun>, blobs: Vec<MailMoving>) -> Vec<MailMoved> {
        if blobs.is_empty() {
            return Vec::new();
        }
        let Some(node) = node else { return self.receive(blobs, Origin::Cluster).await };
        let passed = blobs.iter().map(|blob| MailMoving { offered: true, ..blob.clone() }).collect();
        match self.context.cluster.links.move_to(node, passed, STORE_TIMEOUT).await {
            Ok(answers) if answers.len() == blobs.len() => answers,
            answer => {
                tracing::debug!(node = %node.node, error = ?answer.err(), "could not pass offered blobs on to a node");
                // The node may have stored the blobs anyway. `Failed` makes the offering cluster retry with this
                // cluster, instead of creating second copies in another one.
                let failed = MailMoved { outcome: MailMoveOutcome::Failed.into(), ..MailMoved::default() };
                let ids = blobs.into_iter().map(|blob| blob.place.unwrap_or_default().id);
                ids.map(|id| MailMoved { id, ..failed.clone() }).collect()
            }
        }
    }
}

/// Assigns each blob that has no answer yet to the first store that would stay below its offload threshold, or else to
/// the emptiest store that would stay within its limit. Returns false if no blob could be assigned.
fn assign(candidates: &mut [Candidate], blobs: &[MailMoving], answers: &[Option<MailMoved>]) -> bool {
    candidates.iter_mut().for_each(|candidate| candidate.share.clear());
    for (index, blob) in blobs.iter().enumerate().filter(|(index, _)| answers[*index].is_none()) {
        let after = |room: &MailRoom| room.used.saturating_add(charge(blob.body.len()));
        let fitting = candidates.iter_mut().filter(|to| after(&to.room) <= to.room.limit);
        if let Some(to) = fitting.min_by_key(|to| (after(&to.room) > to.room.threshold).then(|| fill_level(&to.room))) {
            to.room.used = after(&to.room);
            to.share.push(index);
        }
    }
    candidates.iter().any(|candidate| !candidate.share.is_empty())
}

/// Returns the used fraction of a store as a fixed-point number.
fn fill_level(room: &MailRoom) -> u128 {
    (u128::from(room.used) << 64) / u128::from(room.max.max(1))
}

fn pick(blobs: &[MailMoving], indices: &[usize]) -> Vec<MailMoving> {
    indices.iter().map(|index| blobs[*index].clone()).collect()
}
