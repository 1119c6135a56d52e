//! A view as the index uses it: its digest, and the one owner node of each key.

use std::sync::Arc;

use crate::view::{Member, View};
use waystation_domain::placement::{self, KeyHash};

/// Nodes whose views have one digest agree on the owners, and on the position of each member.
pub struct Members {
    pub view: Arc<View>,
    pub digest: u64,
    /// The position of this node.
    pub me: usize,
    /// The positions and hashes of the nodes that own keys.
    owners: Vec<(usize, KeyHash)>,
}

impl Members {
    pub fn new(view: Arc<View>) -> Self {
        let mut described = Vec::new();
        for Member { run, info, hash, .. } in view.members.values() {
            described.extend([hash.0, run.generation.0].into_iter().flat_map(u64::to_be_bytes));
            // All nodes compute the digest, so its layout is fixed, including the byte 1.
            described.extend([u8::from(info.draining), 1]);
            // Such a node owns no names, so the other nodes have to settle anew.
            described.extend(info.unwritable.then_some(2));
        }
        let all_drain = view.members.values().all(|member| member.info.draining);
        let owners = view.members.values().enumerate().filter(|(_, member)| all_drain || !member.info.draining);
        let owners = owners.map(|(position, member)| (position, member.hash)).collect();
        let me = view.members.keys().position(|node| *node == view.me.node).unwrap_or(0);
        Self { digest: KeyHash::of(&[&described]).0, view, me, owners }
    }

    /// The position of the owner of a key. One is enough, because the index is rebuilt when that node is lost.
    pub fn owner(&self, key: KeyHash) -> usize {
        let best = self.owners.iter().max_by_key(|(_, node)| placement::weight(key, *node));
        best.map_or(self.me, |(position, _)| *position)
    }

    /// The other members, each with its position.
    pub fn others(&self) -> impl Iterator<Item = (usize, &Member)> {
        self.view.members.values().enumerate().filter(|(position, _)| *position != self.me)
    }
}
