//! The rule by which blobs are placed among the stores of this cluster, and its use for the offers of other clusters.
//!
//! A cluster advertises the free space of all its stores together, but an offer arrives at a single node. That node
//! keeps blobs only while its store stays below the offload threshold, since further blobs would just force it to
//! move its own. It passes the rest on.

use futures::future::join_all;

use super::Offload;
use super::receive::Origin;
use super::send::STORE_TIMEOUT;
use crate::nodes::NODE_TIMEOUT;
use waystation_cluster::proto::{MailCopies, MailMoveOutcome, MailMoved, MailMoving, MailRoom, frame::Body, reply};
use waystation_domain::fair_share;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::charge;
use waystation_domain::offload::StorageCapacity;
use waystation_store::StoreError;

/// A store of this cluster that accepts blobs.
#[derive(Debug)]
pub struct Candidate {
    pub store: StoreId,
    pub room: MailRoom,
    /// The indices of the blobs that are assigned to the store in the current round.
    pub share: Vec<usize>,
}

impl Candidate {
    pub fn new(store: StoreId, room: MailRoom) -> Self {
        Self { store, room, share: Vec::new() }
    }

    pub fn capacity(&self) -> StorageCapacity {
        StorageCapacity { used: self.room.used, max: self.room.max }
    }

    pub fn assign(&mut self, index: usize, bytes: u64) {
        self.room.used += bytes;
        self.share.push(index);
    }
}

/// Chooses the store for a blob of `bytes`, among those that would stay within their limit. Stores that would stay
/// below their threshold come first, and those that would use their last tenth come last. Among equals, the `preferred`
/// store wins, and otherwise the emptiest.
pub fn choose<'a>(
    candidates: impl Iterator<Item = &'a mut Candidate>,
    bytes: u64,
    preferred: Option<&StoreId>,
) -> Option<&'a mut Candidate> {
    candidates.filter(|to| to.room.used.saturating_add(bytes) <= to.room.limit).min_by_key(|to| {
        let (used, MailRoom { max, threshold, .. }) = (to.room.used + bytes, to.room);
        let fill_level = (u128::from(used) << 64) / u128::from(max.max(1));
        (used > fair_share::ceiling(max, max), used > threshold, Some(&to.store) != preferred, fill_level)
    })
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
        while assign(&mut candidates, &cluster.store, &blobs, &answers) {
            let stored = candidates.iter().map(|to| self.store_at(&to.store, pick(&blobs, &to.share)));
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
        let mut rest = self.store_at(&cluster.store, pick(&blobs, &rest)).await.into_iter();
        answers.into_iter().map_while(|answer| answer.or_else(|| rest.next())).collect()
    }

    /// Stores blobs from another node of this cluster, which moves its own or is passing on an offer. The blobs
    /// are not passed on again.
    pub async fn receive_from_node(&self, blobs: Vec<MailMoving>) -> Vec<MailMoved> {
        let from = if blobs.iter().any(|blob| blob.offered) { Origin::Cluster } else { Origin::Node };
        self.receive(blobs, from).await
    }

    /// Returns how full this node's store is; `None` if it accepts no blobs.
    pub(super) async fn room(&self) -> Result<Option<MailRoom>, StoreError> {
        if !self.context.accepts_blobs() || self.context.is_draining() {
            return Ok(None);
        }
        let StorageCapacity { used, max } = self.capacity().await?;
        let max = self.store.blobs.spare_bytes().map_or(max, |spare| max.min(used + spare));
        let parts = [self.settings.threshold, self.settings.refuse.unwrap_or(0.0)];
        let [threshold, limit] = parts.map(|part| (max as f64 * part) as u64);
        Ok(Some(MailRoom { used, max, threshold, limit, is_volatile: !self.context.is_durable }))
    }

    /// Asks the node of another store how full that is. Returns `None` if it accepts no blobs, or does not answer.
    pub(super) async fn room_at(&self, store: &StoreId) -> Option<MailRoom> {
        let (node, question) = (self.nodes.node_of(store)?, Body::MailCopies(MailCopies::default()));
        match self.context.cluster.links.ask(&node, question, NODE_TIMEOUT).await.ok()? {
            reply::Body::MailStandings(answer) => answer.room,
            _ => None,
        }
    }

    /// Returns the stores that accept blobs.
    pub(super) async fn candidates(&self) -> Vec<Candidate> {
        let ask = async |(store, _)| Some(Candidate::new(StoreId::clone(&store), self.room_at(&store).await?));
        let (here, others) = tokio::join!(self.room(), join_all(self.nodes.other_stores().into_iter().map(ask)));
        let here = here.inspect_err(|error| self.context.store_failed("import", error)).ok().flatten();
        let here = here.map(|room| Candidate::new(self.context.cluster.store.clone(), room));
        others.into_iter().flatten().chain(here).collect()
    }

    /// Stores offered blobs in a store of this cluster. Returns an outcome for each blob, or none if it has no live node.
    async fn store_at(&self, store: &StoreId, blobs: Vec<MailMoving>) -> Vec<MailMoved> {
        let Some(node) = self.nodes.node_of(store).filter(|_| !blobs.is_empty()) else { return Vec::new() };
        if *store == self.context.cluster.store {
            return self.receive(blobs, Origin::Cluster).await;
        }
        let passed = blobs.iter().map(|blob| MailMoving { offered: true, ..blob.clone() }).collect();
        match self.context.cluster.links.move_to(&node, passed, STORE_TIMEOUT).await {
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

/// Assigns each blob that has no answer yet to a store. Returns false if no blob could be assigned.
fn assign(candidates: &mut [Candidate], own: &StoreId, blobs: &[MailMoving], answers: &[Option<MailMoved>]) -> bool {
    candidates.iter_mut().for_each(|candidate| candidate.share.clear());
    for (index, blob) in blobs.iter().enumerate().filter(|(index, _)| answers[*index].is_none()) {
        let bytes = charge(blob.body.len());
        let has_room = candidates.iter().any(|to| to.store == *own && to.room.used + bytes <= to.room.threshold);
        if let Some(to) = choose(candidates.iter_mut(), bytes, has_room.then_some(own)) {
            to.assign(index, bytes);
        }
    }
    candidates.iter().any(|candidate| !candidate.share.is_empty())
}

fn pick(blobs: &[MailMoving], indices: &[usize]) -> Vec<MailMoving> {
    indices.iter().map(|index| blobs[*index].clone()).collect()
}
