//! Finds the absent nodes that are a problem. Gossip forgets a node after an hour, and its blobs are missed for longer.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::cluster::membership::AbsentNode;
use crate::domain::ids::NodeId;

/// Most nodes with blobs that are remembered. Further ones are listed while gossip remembers them.
const MAX_REMEMBERED: usize = 256;

pub(super) struct LostNodes {
    blob_lifetime: Duration,
    /// The absent nodes that had blobs, and since when they are missed.
    with_blobs: BTreeMap<NodeId, Instant>,
}

impl LostNodes {
    pub fn new(blob_lifetime: Duration) -> Self {
        Self { blob_lifetime, with_blobs: BTreeMap::new() }
    }

    /// Takes the absent nodes that gossip remembers. Returns the subject and the detail of each problem.
    pub fn observe(
        &mut self,
        absent: Vec<AbsentNode>,
        is_live: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) -> BTreeMap<String, String> {
        self.with_blobs.retain(|node, since| !is_live(node) && now.duration_since(*since) < self.blob_lifetime);
        let mut lost: BTreeMap<_, _> = self.with_blobs.keys().map(|node| (node.clone(), true)).collect();
        for AbsentNode { node, has_left, has_blobs } in absent {
            if !has_blobs {
                self.with_blobs.remove(&node);
            } else if self.with_blobs.len() < MAX_REMEMBERED {
                self.with_blobs.entry(node.clone()).or_insert(now);
            }
            match has_left && !has_blobs {
                true => lost.remove(&node),
                false => lost.insert(node, has_blobs),
            };
        }
        lost.into_iter().map(|(node, has_blobs)| (node.to_string(), describe(&node, has_blobs))).collect()
    }
}

fn describe(node: &NodeId, has_blobs: bool) -> String {
    match has_blobs {
        true => format!("node {node} is gone, and the blobs that it held are not delivered"),
        false => format!("node {node} has died; blobs that it stored in its last seconds are not delivered"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn absent(node: &str, has_left: bool, has_blobs: bool) -> AbsentNode {
        AbsentNode { node: node.parse().unwrap(), has_left, has_blobs }
    }

    #[test]
    fn a_node_with_blobs_is_missed_until_it_is_back_or_they_have_expired() {
        let (mut lost, begun) = (LostNodes::new(2 * DAY), Instant::now());
        let mut missed = |absent, live: &str, after| {
            lost.observe(absent, |node| node.as_str() == live, begun + after).into_keys().collect::<Vec<_>>()
        };
        let all = vec![
            absent("a", false, true),
            absent("b", true, true),
            absent("c", false, false),
            absent("d", true, false),
        ];
        assert_eq!(missed(all, "", Duration::ZERO), ["a", "b", "c"]);
        assert_eq!(missed(Vec::new(), "", DAY), ["a", "b"], "gossip has forgotten all");
        assert_eq!(missed(Vec::new(), "a", DAY), ["b"]);
        assert!(missed(Vec::new(), "", 2 * DAY).is_empty());
    }

    #[test]
    fn a_last_report_without_blobs_may_come_late() {
        let (mut lost, now) = (LostNodes::new(DAY), Instant::now());
        assert_eq!(lost.observe(vec![absent("a", true, true)], |_| false, now).len(), 1);
        assert!(lost.observe(vec![absent("a", true, false)], |_| false, now).is_empty());
        assert!(lost.observe(Vec::new(), |_| false, now).is_empty());
    }
}
