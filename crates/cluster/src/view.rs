//! The cluster as one node sees it: the live nodes, their stores, and the two owner nodes of each key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::node_info::NodeInfo;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{Generation, NodeId, NodeRun, StoreId};
use waystation_domain::placement::{self, KeyHash};

/// A live node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node, and the run of it.
    pub run: NodeRun,
    /// Address from which the node gossips.
    pub gossip: SocketAddr,
    /// Metadata that the node publishes.
    pub info: NodeInfo,
    /// The store in which the node keeps blobs and records.
    pub store: StoreId,
    /// Hash of the node's id, for placement.
    pub hash: KeyHash,
}

impl Member {
    /// A node that gossip has found.
    #[must_use]
    pub fn new(run: NodeRun, gossip: SocketAddr, info: NodeInfo) -> Self {
        let hash = KeyHash::of(&[run.node.as_str().as_bytes()]);
        let store = info.shared_store.clone().unwrap_or_else(|| StoreId::from(&run.node));
        Self { run, gossip, info, store, hash }
    }

    /// Decides between two processes that use one node id: the larger rank wins. That is the later run, or, for one
    /// run, the larger gossip address, so that every node picks the same.
    fn rank(&self) -> (Generation, SocketAddr) {
        (self.run.generation, self.gossip)
    }
}

/// All live nodes, this one included. The view is replaced as a whole when anything in it changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// This node.
    pub me: NodeRun,
    /// The live nodes by id, this one included.
    pub members: BTreeMap<NodeId, Member>,
    /// When this node has last learnt that another one had declared it dead, by the monotonic clock.
    pub declared_dead_at: Option<Millis>,
}

/// Another process runs under this node's id, and the cluster prefers it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "another process at {gossip} runs under this node's id ({run}): give each node an id of its own \
     (RELAY_NODE_ID) and a data directory that is no copy, and let a node stop before it is started again"
)]
pub struct Superseded {
    /// The run of the other process.
    pub run: NodeRun,
    /// Address from which the other process gossips.
    pub gossip: SocketAddr,
}

impl View {
    /// Builds the view from the live members: one run for each node id, without nodes that have left. `mine` is always
    /// in the view.
    ///
    /// Also returns a run that supersedes `mine`: a later one, or the same one at another address. A clone is never
    /// among the members, so that run has replaced this one while it was paused or cut off.
    #[must_use]
    pub fn assemble(mine: Member, live: impl IntoIterator<Item = Member>) -> (Self, Option<Superseded>) {
        let mut members = BTreeMap::<NodeId, Member>::new();
        let mut superseded = None;
        for other in live.into_iter().filter(|m| !m.info.left) {
            if other.run.node == mine.run.node {
                let elsewhere = other.run.generation == mine.run.generation && other.gossip != mine.gossip;
                if elsewhere || other.run.generation > mine.run.generation {
                    superseded = Some(Superseded { run: other.run, gossip: other.gossip });
                }
                continue;
            }
            if members.get(&other.run.node).is_none_or(|known| known.rank() < other.rank()) {
                members.insert(other.run.node.clone(), other);
            }
        }
        let me = mine.run.clone();
        members.insert(me.node.clone(), mine);
        (Self { me, members, declared_dead_at: None }, superseded)
    }

    /// The owner nodes of `key`, highest weight first. A node that drains or cannot write owns nothing, unless that
    /// holds for all.
    pub fn owners(&self, key: KeyHash) -> impl Iterator<Item = &Member> {
        self.owners_without(key, &[])
    }

    /// Like [`View::owners`], but ignores the nodes of the stores in `gone`.
    pub fn owners_without<'a>(&'a self, key: KeyHash, gone: &'a [StoreId]) -> impl Iterator<Item = &'a Member> {
        let fit = self.fit_to_own().filter(move |m| !gone.contains(&m.store));
        placement::owners(key, fit.map(|m| (m, m.hash)))
    }

    /// The nodes that own keys.
    pub(crate) fn fit_to_own(&self) -> impl Iterator<Item = &Member> {
        let all_decline = self.members.values().all(|m| m.info.declines_ownership());
        self.members.values().filter(move |m| all_decline || !m.info.declines_ownership())
    }

    /// Whether each key has the same owner nodes in both views.
    #[must_use]
    pub fn has_same_owners(&self, other: &Self) -> bool {
        self.fit_to_own().map(|m| &m.run).eq(other.fit_to_own().map(|m| &m.run))
    }

    /// The owner nodes of `key` that must be sent its records: those that did not own it in all of the views `before`,
    /// and those for which `is_behind` holds, because they may have missed records.
    pub fn new_owners<'a>(
        &'a self,
        key: KeyHash,
        before: &'a [Arc<Self>],
        is_behind: impl Fn(&NodeRun) -> bool,
    ) -> impl Iterator<Item = &'a Member> {
        let has_owned = move |run: &NodeRun| before.iter().all(|view| view.owners(key).any(|owner| owner.run == *run));
        self.owners(key).filter(move |owner| is_behind(&owner.run) || !has_owned(&owner.run))
    }

    /// This node, which every assembled view has.
    #[must_use]
    pub fn mine(&self) -> Option<&Member> {
        self.members.get(&self.me.node)
    }

    /// Whether other nodes may have the store of this one, now or later.
    #[must_use]
    pub fn is_store_shared(&self) -> bool {
        self.mine().is_some_and(|mine| mine.info.shared_store.is_some())
    }

    /// All live nodes except this one.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|m| m.run.node != self.me.node)
    }

    /// Whether `member` has the store of this node. It then knows no blob or record that this node cannot read itself.
    #[must_use]
    pub fn shares_store(&self, member: &Member) -> bool {
        self.mine().is_some_and(|mine| mine.store == member.store)
    }

    /// The other live nodes that have the store of this one.
    pub fn siblings(&self) -> impl Iterator<Item = &Member> {
        self.others().filter(|member| self.shares_store(member))
    }

    /// One live node of each store except that of this node. Requests for blobs and records go to these.
    pub fn other_stores(&self) -> impl Iterator<Item = &Member> {
        self.stores().filter(|member| !self.shares_store(member))
    }

    /// Like [`View::other_stores`], for the stores of `nodes`. Shared stores are always among them, because their nodes
    /// do not list in the index what any of them may change.
    pub fn other_stores_of<'a>(&'a self, nodes: &'a [NodeRun]) -> impl Iterator<Item = &'a Member> {
        self.other_stores().filter(|member| member.info.shared_store.is_some() || nodes.contains(&member.run))
    }

    /// One live node of each store.
    pub fn stores(&self) -> impl Iterator<Item = &Member> {
        let is_asked = |member: &Member| self.node_of(&member.store).is_some_and(|asked| asked.run == member.run);
        self.members.values().filter(move |member| member.info.shared_store.is_none() || is_asked(member))
    }

    /// The live node that this node asks about a store. A node that can write and is not draining is preferred. Among
    /// equals, different nodes choose differently, which spreads the load.
    #[must_use]
    pub fn node_of(&self, store: &StoreId) -> Option<&Member> {
        let has_it = |member: &&Member| member.store == *store;
        self.members.get(store.as_str()).filter(has_it).or_else(|| {
            let me = self.mine()?.hash;
            let preference =
                |Member { info, hash, .. }: &&Member| (!info.unwritable, !info.draining, placement::weight(me, *hash));
            self.members.values().filter(has_it).max_by_key(preference)
        })
    }

    /// The shared stores of the nodes in `before` that are no longer live. A store may appear several times.
    pub fn stores_that_lost_a_node<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = &'a StoreId> {
        before.others().filter(|member| !self.is_live(&member.run)).filter_map(|lost| lost.info.shared_store.as_ref())
    }

    /// Whether exactly this run of a node is live.
    #[must_use]
    pub fn is_live(&self, run: &NodeRun) -> bool {
        self.members.get(&run.node).is_some_and(|m| m.run.generation == run.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: &str, generation: u64, port: u16) -> Member {
        Member { gossip: ([127, 0, 0, 1], port).into(), ..Member::test(node, generation) }
    }

    fn draining(mut member: Member) -> Member {
        member.info.draining = true;
        member
    }

    fn owners(view: &View, key: u64) -> Vec<String> {
        view.owners(KeyHash(key)).map(|m| m.run.node.to_string()).collect()
    }

    #[test]
    fn the_later_run_of_a_node_counts() {
        for order in [[1, 2], [2, 1]] {
            let live = order.map(|generation| member("b", generation, 2));
            let (view, superseded) = View::assemble(member("a", 1, 1), live);
            assert!(view.is_live(&member("b", 2, 2).run) && !view.is_live(&member("b", 1, 2).run));
            assert_eq!(superseded, None);
            assert_eq!(view.others().count(), 1);
        }
    }

    #[test]
    fn a_node_that_has_left_is_not_in_the_view() {
        let mut gone = member("b", 1, 2);
        gone.info.left = true;
        let (view, _) = View::assemble(member("a", 1, 1), [gone]);
        assert_eq!(view.others().count(), 0);
    }

    #[test]
    fn a_later_run_or_the_same_elsewhere_supersedes_and_an_earlier_does_not() {
        let superseded_by = |other: Member| View::assemble(member("a", 5, 1), [other]).1.map(|s| s.gossip.port());
        assert_eq!(superseded_by(member("a", 5, 1)), None, "that is this node itself");
        assert_eq!(superseded_by(member("a", 4, 2)), None);
        assert_eq!(superseded_by(member("a", 6, 1)), Some(1));
        assert_eq!(superseded_by(member("a", 5, 2)), Some(2));
    }

    #[test]
    fn owners_can_be_found_without_certain_nodes() {
        let (view, _) = View::assemble(member("a", 1, 1), [member("b", 1, 2), member("c", 1, 3)]);
        let gone = ["b".parse().unwrap()];
        for key in 0..100 {
            let mut owners: Vec<_> = view.owners_without(KeyHash(key << 32), &gone).collect();
            owners.sort_by_key(|owner| &owner.run);
            assert_eq!(owners.iter().map(|owner| owner.run.node.as_str()).collect::<Vec<_>>(), ["a", "c"]);
        }
    }

    #[test]
    fn an_owner_is_new_if_it_joined_or_may_have_missed_something() {
        let alone = Arc::new(View::assemble(member("a", 1, 1), []).0);
        let both = Arc::new(View::assemble(member("a", 1, 1), [member("b", 1, 2)]).0);
        let b = member("b", 1, 2);
        let new = |before: &[&Arc<View>], is_behind: fn(&NodeRun) -> bool| -> Vec<Member> {
            let before: Vec<_> = before.iter().copied().cloned().collect();
            both.new_owners(KeyHash(7), &before, is_behind).cloned().collect()
        };
        assert_eq!(new(&[&alone], |_| false), std::slice::from_ref(&b));
        assert_eq!(new(&[&both, &alone], |_| false), std::slice::from_ref(&b));
        assert!(new(&[&both], |_| false).is_empty());
        assert_eq!(new(&[&both], |run| run.node.as_str() == "b"), [b]);
    }

    #[test]
    fn a_draining_node_owns_nothing_unless_all_drain() {
        let (view, _) = View::assemble(member("a", 1, 1), [draining(member("b", 1, 2)), member("c", 1, 3)]);
        for key in 0..100 {
            let mut owners = owners(&view, key << 32);
            owners.sort();
            assert_eq!(owners, ["a", "c"]);
        }
        let (view, _) = View::assemble(draining(member("a", 1, 1)), [draining(member("b", 1, 2))]);
        assert_eq!(owners(&view, 7).len(), 2);
    }

    #[test]
    fn owners_change_when_a_node_drains_and_not_when_it_has_left_or_publishes_something() {
        let view = |others: &[Member]| View::assemble(member("a", 1, 1), others.to_vec()).0;
        let (b, c) = (member("b", 1, 2), member("c", 1, 3));
        let mut published = c.clone();
        published.info.extras.insert("key".into(), "value".into());
        let both = view(&[b.clone(), c.clone()]);
        let drains = view(&[b.clone(), draining(c)]);
        assert!(both.has_same_owners(&view(&[b.clone(), published])));
        assert!(!both.has_same_owners(&drains));
        assert!(drains.has_same_owners(&view(&[b])));
    }

    #[test]
    fn one_node_of_each_other_store_is_asked() {
        let [a, mut b, c] = ["a", "b", "c"].map(|node| Member::test(node, 1).sharing("database"));
        let own = Member::test("own", 1);
        let asked = |view: &View| view.other_stores().map(|member| member.run.node.to_string()).collect::<Vec<_>>();
        let (view, _) = View::assemble(a.clone(), [b.clone(), c.clone(), own.clone()]);
        assert_eq!((asked(&view), view.siblings().count(), view.stores().count()), (vec!["own".to_owned()], 2, 2));
        assert_eq!(asked(&View::assemble(own.clone(), [a, b.clone(), c.clone()]).0).len(), 1);
        b.info.draining = true;
        assert_eq!(asked(&View::assemble(own.clone(), [b.clone(), c]).0), ["c"]);
        let mut cut_off = Member::test("d", 1).sharing("database");
        cut_off.info.unwritable = true;
        assert_eq!(asked(&View::assemble(own.clone(), [b.clone(), cut_off]).0), ["b"]);
        let (view, _) = View::assemble(own, [b]);
        assert_eq!(asked(&view), ["b"]);
        assert_eq!(view.node_of(&"b".parse().unwrap()), None, "the store that the node had before is not there");
    }
}
