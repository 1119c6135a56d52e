//! The owner nodes' directory: which node serves which principal. It does no input or output; the time is an argument.
//!
//! Invariants, for each principal:
//! - a node has at most one entry, that of its newest run;
//! - an entry's epoch never falls, unless the entry is in doubt: a late announcement never undoes a newer one;
//! - an entry of a node that has left the view is not used for routing; it makes requests wait for the grace period;
//! - an entry in doubt is not used for routing, and has no effect unless its node leaves the view;
//! - an entry that other nodes own is kept for [`VIEW_LAG`], in case its node has seen a change of the view earlier.

use std::collections::HashMap;
use std::time::Duration;

use smallvec::SmallVec;

use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::{Liveness, Principal};

/// Most nodes kept for one principal. If more serve it, requests go to the ones with the newest sessions.
const MAX_SESSIONS: usize = 8;

/// Longest time for which the views of two live nodes are expected to differ. A death is seen after 1.6 to 2 seconds,
/// or later on a busy machine.
pub const VIEW_LAG: Duration = Duration::from_secs(10);

/// The directory entries of the principals that this node owns, or has owned until lately.
#[derive(Debug, Default)]
pub struct Directory {
    entries: HashMap<Principal, SmallVec<Entry, 1>>,
    /// Whether the last update found no entry with a time-out, and none has been added or marked since.
    is_steady: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    run: NodeRun,
    epoch: Epoch,
    liveness: Liveness,
    /// When the node left the view.
    lost: Option<Millis>,
    /// Since when the entry is in doubt: the node has a new stream, on which it has not announced this entry again. A
    /// withdrawal may have been lost.
    in_doubt: Option<Millis>,
    /// Since when other nodes own the principal, as far as this node's view shows.
    unowned: Option<Millis>,
}

/// Result of a look-up in the directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    /// A node serves the principal.
    At {
        /// The node.
        run: NodeRun,
        /// Epoch of the session.
        epoch: Epoch,
        /// Liveness of the session.
        liveness: Liveness,
    },
    /// The principal's node has left the view. The principal may connect to another node within this time.
    Lost(Duration),
}

impl Directory {
    /// Records that `run` serves `principal` since `epoch`. Ignored if that node has a newer entry that is not in
    /// doubt.
    pub fn announce(&mut self, principal: &Principal, run: &NodeRun, epoch: Epoch, liveness: Liveness) {
        let entry = Entry { run: run.clone(), epoch, liveness, lost: None, in_doubt: None, unowned: None };
        self.is_steady = false;
        let sessions = self.entries.entry(principal.clone()).or_default();
        match sessions.iter_mut().find(|e| e.run.node == run.node) {
            Some(known) if *run == known.run && known.in_doubt.is_some() => *known = entry,
            Some(known) if (run.generation, epoch) >= (known.run.generation, known.epoch) => *known = entry,
            Some(_) => {}
            None => {
                sessions.push(entry);
                sessions.sort_by_key(|e| std::cmp::Reverse((e.lost.or(e.in_doubt).is_none(), e.liveness, e.epoch)));
                sessions.truncate(MAX_SESSIONS);
            }
        }
    }

    /// Removes the entry of `run` for `principal`, unless it is newer than `epoch`.
    pub fn withdraw(&mut self, principal: &Principal, run: &NodeRun, epoch: Epoch) {
        if let Some(sessions) = self.entries.get_mut(principal) {
            sessions.retain(|e| e.run != *run || e.epoch > epoch);
            if sessions.is_empty() {
                self.entries.remove(principal);
            }
        }
    }

    /// Updates entries to the nodes that are alive: those of other nodes count as lost from `now` on, and those of
    /// nodes that are back no longer do. Removes entries that have been lost, or else in doubt, for longer than
    /// `grace`, and those that other nodes have owned for longer than [`VIEW_LAG`].
    pub fn update(&mut self, is_alive: impl Fn(&NodeRun) -> bool, now: Millis, grace: Duration) {
        self.is_steady = true;
        self.entries.retain(|_, sessions| {
            sessions.retain_mut(|e| {
                e.lost = if is_alive(&e.run) { None } else { Some(e.lost.unwrap_or(now)) };
                self.is_steady &= e.lost.or(e.in_doubt).or(e.unowned).is_none();
                // A lost node does not announce its entries again. If this node becomes their owner within the grace
                // period, only they make requests wait.
                let is_of_use = e.lost.is_some() || e.unowned.is_none_or(|at| now < at.plus(VIEW_LAG));
                is_of_use && e.lost.or(e.in_doubt).is_none_or(|at| now < at.plus(grace))
            });
            !sessions.is_empty()
        });
    }

    /// Whether [`Directory::update`], which visits every entry, has nothing to do while the view stays the same.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        self.is_steady
    }

    /// Records which entries this node owns after a change of its view. [`Directory::update`] removes the others later:
    /// a node that is ahead may have announced them for the next view already, and would not repeat that.
    pub fn mark_owned(&mut self, is_owned: impl Fn(&Principal) -> bool, now: Millis) {
        self.is_steady = false;
        for (principal, sessions) in &mut self.entries {
            let is_owned = is_owned(principal);
            for entry in sessions {
                entry.unowned = if is_owned { None } else { Some(entry.unowned.unwrap_or(now)) };
            }
        }
    }

    /// Marks the entries of `run` as in doubt until it announces them again. They are kept, because `run` may be dead,
    /// or die before it has announced everything, and then requests must wait for its principals.
    pub fn mark_in_doubt(&mut self, run: &NodeRun, now: Millis) {
        self.is_steady = false;
        for entry in self.entries.values_mut().flatten().filter(|e| e.run == *run) {
            entry.in_doubt.get_or_insert(now);
        }
    }

    /// Looks up which node serves `principal`, if only the runs that are `is_alive` live. Returns `None` if there is no
    /// entry or only ones in doubt.
    #[must_use]
    pub fn find(
        &self,
        principal: &Principal,
        is_alive: impl Fn(&NodeRun) -> bool,
        now: Millis,
        grace: Duration,
    ) -> Option<Location> {
        let (alive, dead): (SmallVec<&Entry, 2>, SmallVec<&Entry, 2>) =
            self.entries.get(principal)?.iter().partition(|e| is_alive(&e.run));
        let certain = alive.into_iter().filter(|e| e.in_doubt.is_none()).max_by_key(|e| (e.liveness, e.epoch));
        if let Some(Entry { run, epoch, liveness, .. }) = certain {
            return Some(Location::At { run: run.clone(), epoch: *epoch, liveness: *liveness });
        }
        // An entry that [`Directory::update`] has not marked yet was lost just now.
        let until = dead.into_iter().map(|e| e.lost.unwrap_or(now)).max()?.plus(grace);
        (until > now).then(|| Location::Lost(until.since(now)))
    }

    /// Whether another live node has a session of `principal` that ranks above that of `run`, by liveness and then
    /// epoch.
    #[must_use]
    pub fn is_outranked(&self, principal: &Principal, run: &NodeRun, is_alive: impl Fn(&NodeRun) -> bool) -> bool {
        let Some(sessions) = self.entries.get(principal).filter(|sessions| sessions.len() > 1) else { return false };
        let Some(own) = sessions.iter().find(|e| e.run == *run && e.liveness > Liveness::Waiting) else { return false };
        let outranks = |e: &&Entry| (e.liveness, e.epoch) > (own.liveness, own.epoch);
        sessions.iter().filter(outranks).any(|e| e.in_doubt.is_none() && is_alive(&e.run))
    }

    /// The newest epoch of `principal` on any node.
    #[must_use]
    pub fn newest_epoch(&self, principal: &Principal) -> Epoch {
        self.entries.get(principal).into_iter().flatten().map(|e| e.epoch).max().unwrap_or_default()
    }

    /// Number of principals in the directory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the directory is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use waystation_domain::ids::Generation;

    const GRACE: Duration = Duration::from_secs(15);

    fn run(n: u8, generation: u64) -> NodeRun {
        NodeRun { node: format!("node-{n}").parse().unwrap(), generation: Generation(generation) }
    }

    /// The node at which the directory finds a principal while all nodes are alive.
    fn at(directory: &Directory, principal: &Principal) -> Option<NodeRun> {
        match directory.find(principal, |_| true, Millis(0), GRACE) {
            Some(Location::At { run, .. }) => Some(run),
            _ => None,
        }
    }

    /// How long requests wait for a principal while no node is alive.
    fn waits(directory: &Directory, principal: &Principal, now: Millis) -> Option<Duration> {
        match directory.find(principal, |_| false, now, GRACE) {
            Some(Location::Lost(wait)) => Some(wait),
            _ => None,
        }
    }

    #[test]
    fn the_newest_session_is_routed_to_and_the_next_one_takes_over() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Live);
        assert_eq!(at(&directory, &vault), Some(run(2, 1)));
        directory.withdraw(&vault, &run(2, 1), Epoch(20));
        assert_eq!(at(&directory, &vault), Some(run(1, 1)));
        directory.withdraw(&vault, &run(1, 1), Epoch(10));
        assert_eq!(at(&directory, &vault), None);
        assert!(directory.is_empty());
    }

    #[test]
    fn a_node_whose_session_is_not_the_newest_is_outranked() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        let outranked = |directory: &Directory| [1, 2].map(|n| directory.is_outranked(&vault, &run(n, 1), |_| true));
        assert_eq!(outranked(&directory), [false, false]);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Live);
        assert_eq!(outranked(&directory), [true, false]);
        assert!(!directory.is_outranked(&vault, &run(1, 1), |node| *node == run(1, 1)), "the other is dead");
        directory.mark_in_doubt(&run(2, 1), Millis(0));
        assert_eq!(outranked(&directory), [false, false]);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Live);
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Waiting);
        assert_eq!(outranked(&directory), [false, false], "a vault that only waits has no session");
    }

    #[test]
    fn a_live_session_beats_a_newer_poll_and_a_newer_wait() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Polling);
        directory.announce(&vault, &run(3, 1), Epoch(30), Liveness::Waiting);
        assert_eq!(at(&directory, &vault), Some(run(1, 1)));
    }

    #[test]
    fn a_late_announcement_or_withdrawal_undoes_nothing_newer() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 2), Epoch(20), Liveness::Live);
        directory.announce(&vault, &run(1, 2), Epoch(10), Liveness::Waiting);
        directory.announce(&vault, &run(1, 1), Epoch(99), Liveness::Live);
        directory.withdraw(&vault, &run(1, 2), Epoch(10));
        directory.withdraw(&vault, &run(1, 1), Epoch(99));
        let expected = Location::At { run: run(1, 2), epoch: Epoch(20), liveness: Liveness::Live };
        assert_eq!(directory.find(&vault, |_| true, Millis(0), GRACE), Some(expected));
    }

    #[test]
    fn a_dead_node_makes_requests_wait_for_the_grace_and_may_return() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        directory.update(|_| false, Millis(1_000), GRACE);
        assert_eq!(waits(&directory, &vault, Millis(6_000)), Some(Duration::from_secs(10)));
        directory.update(|_| true, Millis(7_000), GRACE);
        assert_eq!(at(&directory, &vault), Some(run(1, 1)));
        directory.update(|_| false, Millis(8_000), GRACE);
        directory.update(|_| false, Millis(23_000), GRACE);
        assert_eq!(waits(&directory, &vault, Millis(23_000)), None);
    }

    #[test]
    fn entries_that_others_own_are_removed_after_a_while_unless_they_were_lost() {
        let (mut directory, here, lost) = (Directory::default(), Principal::vault("here"), Principal::vault("lost"));
        directory.announce(&here, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&lost, &run(2, 1), Epoch(10), Liveness::Live);
        directory.mark_owned(|_| false, Millis(0));
        directory.update(|r| *r == run(1, 1), Millis(0), GRACE);
        assert_eq!(at(&directory, &here), Some(run(1, 1)));
        directory.update(|r| *r == run(1, 1), Millis(0).plus(VIEW_LAG), GRACE);
        assert_eq!(at(&directory, &here), None);
        assert_eq!(waits(&directory, &lost, Millis(0)), Some(GRACE));
    }

    #[test]
    fn an_announcement_for_the_next_view_outlives_this_one() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        for (is_owned, now) in [(false, Millis(0)), (true, Millis(2_000)), (true, Millis(2_000).plus(VIEW_LAG))] {
            directory.mark_owned(|_| is_owned, now);
            directory.update(|_| true, now, GRACE);
            assert_eq!(at(&directory, &vault), Some(run(1, 1)));
        }
    }

    #[test]
    fn a_dead_node_is_not_routed_to_before_its_entries_are_updated() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Live);
        let found = directory.find(&vault, |r| *r == run(1, 1), Millis(0), GRACE);
        assert!(matches!(found, Some(Location::At { epoch: Epoch(10), .. })), "{found:?}");
        assert_eq!(waits(&directory, &vault, Millis(0)), Some(GRACE));
    }

    #[test]
    fn an_entry_that_is_not_announced_again_is_not_routed_to_and_removed_after_the_grace() {
        let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
        directory.announce(&vault, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&vault, &run(2, 1), Epoch(20), Liveness::Live);
        directory.mark_in_doubt(&run(2, 1), Millis(0));
        assert_eq!(at(&directory, &vault), Some(run(1, 1)));
        directory.mark_in_doubt(&run(1, 1), Millis(0));
        assert_eq!(at(&directory, &vault), None);
        directory.announce(&vault, &run(2, 1), Epoch(15), Liveness::Live);
        assert_eq!(at(&directory, &vault), Some(run(2, 1)));
        directory.mark_in_doubt(&run(2, 1), Millis(0));
        directory.update(|_| true, Millis(14_999), GRACE);
        assert_eq!(directory.len(), 1);
        directory.update(|_| true, Millis(15_000), GRACE);
        assert!(directory.is_empty());
    }

    #[test]
    fn requests_wait_for_a_dead_node_whose_stream_begins_again_or_began_just_before() {
        let (mut directory, after, before) =
            (Directory::default(), Principal::vault("after"), Principal::vault("before"));
        directory.announce(&after, &run(1, 1), Epoch(10), Liveness::Live);
        directory.announce(&before, &run(2, 1), Epoch(10), Liveness::Live);
        directory.mark_in_doubt(&run(2, 1), Millis(0));
        directory.update(|_| false, Millis(1_000), GRACE);
        directory.mark_in_doubt(&run(1, 1), Millis(2_000));
        for vault in [&after, &before] {
            assert_eq!(waits(&directory, vault, Millis(6_000)), Some(Duration::from_secs(10)));
        }
        // The nodes are alive again, but may have withdrawn the entries meanwhile.
        directory.update(|_| true, Millis(7_000), GRACE);
        for vault in [&after, &before] {
            assert_eq!(at(&directory, vault), None);
        }
    }

    #[derive(Debug, Clone)]
    enum Op {
        Announce(u8, u64, u64, Liveness),
        Withdraw(u8, u64, u64),
    }

    fn op() -> impl Strategy<Value = Op> {
        let liveness = prop_oneof![Just(Liveness::Live), Just(Liveness::Waiting), Just(Liveness::Polling)];
        prop_oneof![
            (0u8..3, 1u64..3, 1u64..20, liveness).prop_map(|(n, g, e, s)| Op::Announce(n, g, e, s)),
            (0u8..3, 1u64..3, 1u64..20).prop_map(|(n, g, e)| Op::Withdraw(n, g, e)),
        ]
    }

    proptest! {
        /// Two owners agree if they get the same announcements in any order, with each epoch announced once.
        #[test]
        fn order_of_arrival_does_not_matter(
            claims in prop::collection::btree_map((0u8..4, 1u64..30), Just(()), 1..12), seed: u64,
        ) {
            // Only the newest announcement of each node matters. The others are late repeats.
            let claims: Vec<_> = claims.into_keys().collect();
            let mut shuffled = claims.clone();
            shuffled.sort_by_key(|(n, e)| (u64::from(*n) << 32 | e).wrapping_mul(seed | 1));
            let vault = Principal::vault("v");
            let mut owners = [Directory::default(), Directory::default()];
            for (owner, order) in owners.iter_mut().zip([&claims, &shuffled]) {
                for (n, e) in order {
                    owner.announce(&vault, &run(*n, 1), Epoch(*e), Liveness::Live);
                }
            }
            let found: Vec<_> = owners.iter().map(|o| o.find(&vault, |_| true, Millis(0), GRACE)).collect();
            let newest = claims.iter().map(|(_, e)| *e).max().unwrap();
            for found in found {
                let epoch = if let Some(Location::At { epoch, .. }) = found { epoch.0 } else { 0 };
                prop_assert_eq!(epoch, newest);
            }
        }

        /// A vault that stays connected is found, whatever other nodes announce and withdraw.
        #[test]
        fn a_vault_that_stays_is_never_absent(ops in prop::collection::vec(op(), 0..40)) {
            let (mut directory, vault) = (Directory::default(), Principal::vault("v"));
            directory.announce(&vault, &run(9, 1), Epoch(5), Liveness::Live);
            for op in ops {
                match op {
                    Op::Announce(n, g, e, s) => directory.announce(&vault, &run(n, g), Epoch(e), s),
                    Op::Withdraw(n, g, e) => directory.withdraw(&vault, &run(n, g), Epoch(e)),
                }
                prop_assert!(at(&directory, &vault).is_some());
            }
        }
    }
}
