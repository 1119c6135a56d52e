//! Tracks the nodes to which this node forwards new bindings, and keeps a queue for each. This module does no I/O.
//!
//! A node's *neighbours* are its *upstream* node, and its *followers*: the nodes that have it as their upstream. Once
//! two neighbours have compared their stores, each forwards to the other every binding that is new to it. A *gap* means
//! that bindings may have been lost on the way, and makes the follower compare again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::proto::{BindingsSpread, Bound};
use waystation_domain::ids::NodeRun;

/// Most bindings that are queued for one neighbour. The queues share their entries, so all together take about 8 MiB.
pub const MAX_WAITING: usize = 1 << 15;

#[derive(Default)]
pub struct Neighbours {
    upstream: Option<NodeRun>,
    /// True if no binding was lost between this node and its upstream since their last comparison began.
    is_unbroken: bool,
    edges: HashMap<NodeRun, Edge>,
    /// Counts the comparisons that followers have begun.
    comparisons: u64,
}

/// The state of one neighbour.
#[derive(Default)]
struct Edge {
    waiting: VecDeque<Arc<Bound>>,
    /// Whether bindings for the neighbour were dropped, and the neighbour has not been told yet.
    has_gap: bool,
    /// The sequence number of the neighbour's latest comparison, or `None` if the neighbour is not a follower.
    follows_since: Option<u64>,
}

/// The bindings that are sent to a neighbour in one request.
pub struct Batch {
    pub message: BindingsSpread,
    /// The neighbour's `follows_since` when the batch was taken, to recognise a reply that a later comparison has made
    /// stale.
    pub follows_since: Option<u64>,
}

impl Neighbours {
    /// Whether this node has compared its store with that of `node`, or is doing so, and nothing was lost since.
    pub fn follows_unbroken(&self, node: &NodeRun) -> bool {
        self.is_unbroken && self.follows(node)
    }

    pub fn follows(&self, node: &NodeRun) -> bool {
        self.upstream.as_ref() == Some(node)
    }

    /// Makes `node` the upstream, before a comparison with it begins.
    pub fn follow(&mut self, node: &NodeRun) {
        (self.upstream, self.is_unbroken) = (Some(node.clone()), true);
        self.edges.entry(node.clone()).or_default();
        self.keep(|_| true);
    }

    /// Records that the stores of this node and its upstream may differ.
    pub fn set_broken(&mut self) {
        self.is_unbroken = false;
    }

    /// Makes `node` a follower, because it begins a comparison.
    pub fn add_follower(&mut self, node: &NodeRun) {
        self.comparisons += 1;
        let edge = self.edges.entry(node.clone()).or_default();
        edge.follows_since = Some(self.comparisons);
    }

    /// Removes a follower that has replied that it no longer follows this node, unless it has begun another comparison
    /// since the batch with `follows_since` was taken.
    pub fn remove_follower(&mut self, node: &NodeRun, follows_since: Option<u64>) {
        if let Some(edge) = self.edges.get_mut(node).filter(|edge| edge.follows_since == follows_since) {
            edge.follows_since = None;
        }
        self.keep(|_| true);
    }

    /// Forgets the nodes that are not live, and those that are no longer neighbours.
    pub fn keep(&mut self, is_live: impl Fn(&NodeRun) -> bool) {
        self.upstream.take_if(|upstream| !is_live(upstream));
        let is_neighbour =
            |node: &NodeRun, edge: &Edge| edge.follows_since.is_some() || self.upstream.as_ref() == Some(node);
        self.edges.retain(|node, edge| is_live(node) && is_neighbour(node, edge));
    }

    /// Queues a binding for all neighbours except `from`. A full queue is emptied and marked as having a gap. Returns
    /// the neighbours whose queue was empty, for which the caller must schedule a batch.
    pub fn add(&mut self, binding: Bound, from: Option<&NodeRun>) -> Vec<NodeRun> {
        let binding = Arc::new(binding);
        let mut woken = Vec::new();
        for (node, edge) in self.edges.iter_mut().filter(|(node, _)| Some(*node) != from) {
            if edge.waiting.len() == MAX_WAITING {
                (edge.waiting, edge.has_gap) = (VecDeque::new(), true);
            }
            woken.extend(edge.waiting.is_empty().then(|| node.clone()));
            edge.waiting.push_back(binding.clone());
        }
        woken
    }

    /// The number of bindings that wait for a neighbour.
    pub fn waiting(&self, node: &NodeRun) -> usize {
        self.edges.get(node).map_or(0, |edge| edge.waiting.len())
    }

    /// Takes a batch of up to `most` bindings for a neighbour. Returns `None` if there are no bindings and no gap.
    pub fn take(&mut self, node: &NodeRun, most: usize) -> Option<Batch> {
        let edge = self.edges.get_mut(node).filter(|edge| edge.has_gap || !edge.waiting.is_empty())?;
        let count = edge.waiting.len().min(most);
        let bindings = edge.waiting.drain(..count).map(Arc::unwrap_or_clone).collect();
        if edge.waiting.is_empty() {
            edge.waiting.shrink_to_fit();
        }
        let message = BindingsSpread { bindings, has_gap: std::mem::take(&mut edge.has_gap) };
        Some(Batch { message, follows_since: edge.follows_since })
    }

    /// Records that a neighbour has not confirmed a batch. If it is a follower, its next batch reports the gap.
    pub fn lost(&mut self, node: &NodeRun) {
        if let Some(edge) = self.edges.get_mut(node) {
            edge.has_gap = edge.follows_since.is_some();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Member;

    fn runs() -> [NodeRun; 3] {
        ["a", "b", "c"].map(|node| Member::test(node, 1).run)
    }

    #[test]
    fn a_binding_goes_to_all_neighbours_but_its_source_and_a_former_upstream() {
        let (mut neighbours, [former, upstream, follower]) = (Neighbours::default(), runs());
        neighbours.follow(&former);
        neighbours.follow(&upstream);
        neighbours.add_follower(&follower);
        assert_eq!(neighbours.add(Bound::default(), Some(&upstream)), std::slice::from_ref(&follower));
        assert_eq!(neighbours.add(Bound::default(), None), std::slice::from_ref(&upstream));
        assert_eq!([&former, &upstream, &follower].map(|node| neighbours.waiting(node)), [0, 1, 2]);
    }

    #[test]
    fn a_follower_is_told_of_bindings_that_were_dropped_or_lost() {
        let (mut neighbours, [follower, ..]) = (Neighbours::default(), runs());
        neighbours.add_follower(&follower);
        (0..=MAX_WAITING).for_each(|_| drop(neighbours.add(Bound::default(), None)));
        let message = neighbours.take(&follower, 10).unwrap().message;
        assert_eq!((message.bindings.len(), message.has_gap), (1, true));
        assert!(neighbours.take(&follower, 10).is_none());
        neighbours.lost(&follower);
        assert!(neighbours.take(&follower, 10).unwrap().message.has_gap);
    }

    #[test]
    fn a_late_reply_does_not_remove_a_follower_that_has_come_back() {
        let (mut neighbours, [follower, ..]) = (Neighbours::default(), runs());
        for comes_back in [true, false] {
            neighbours.add_follower(&follower);
            neighbours.add(Bound::default(), None);
            let batch = neighbours.take(&follower, 10).unwrap();
            if comes_back {
                neighbours.add_follower(&follower);
            }
            neighbours.remove_follower(&follower, batch.follows_since);
            assert_eq!(!neighbours.add(Bound::default(), None).is_empty(), comes_back);
        }
    }
}
