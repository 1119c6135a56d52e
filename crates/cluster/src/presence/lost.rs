//! Remembers nodes that have just left the view, so that a principal that only they knew is not reported absent.

use std::collections::BTreeMap;
use std::time::Duration;

use super::directory::VIEW_LAG;
use crate::view::{Member, View};
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeId, NodeRun};
use waystation_domain::placement::{self, KeyHash};

/// A node counts as cut off from this one once its link has been silent for this long. A node that has simply died
/// leaves the view sooner.
const CUT_OFF: Duration = Duration::from_secs(2);

/// The nodes that were lost within the grace period. If all owners of a principal are among them, it may still be
/// connected, but no node is left that could say so.
#[derive(Debug, Default)]
pub struct LostNodes {
    live: BTreeMap<NodeId, Member>,
    contacts: BTreeMap<NodeRun, Contact>,
    lost: BTreeMap<NodeId, Lost>,
}

/// Tracks whether the link from a live node has worked, and so whether its announcements have reached this node.
#[derive(Debug)]
struct Contact {
    /// Since when the node has been reachable: the time at which it entered the view, or was last silent.
    reached: Millis,
    silent_since: Option<Millis>,
    last_cut_off: Option<Millis>,
}

#[derive(Debug)]
struct Lost {
    member: Member,
    at: Millis,
    /// Whether the node was reachable for long enough to have announced its principals to this node.
    was_heard: bool,
    /// Whether the node was [cut off](CUT_OFF) from this one shortly before it was lost.
    was_cut_off: bool,
}

impl LostNodes {
    /// Updates the lost nodes from `view`, which must not be older than the one before, and forgets those lost longer
    /// ago than the grace period.
    pub fn observe(&mut self, view: &View, now: Millis, grace: Duration) {
        let gone = |member: &&Member| !view.is_live(&member.run);
        // A node that was draining owned no keys any more, so nothing is lost with it.
        for member in self.live.values().filter(gone).filter(|member| !member.info.draining) {
            let contact = self.contacts.get(&member.run);
            let was_heard = contact.is_some_and(|contact| now >= contact.reached.plus(VIEW_LAG));
            let was_cut_off =
                contact.and_then(|contact| contact.last_cut_off).is_some_and(|at| now < at.plus(VIEW_LAG));
            self.lost.insert(member.run.node.clone(), Lost { member: member.clone(), at: now, was_heard, was_cut_off });
        }
        self.lost.retain(|_, lost| now < lost.at.plus(grace) && !view.is_live(&lost.member.run));
        if !self.live.values().eq(view.members.values()) {
            self.live.clone_from(&view.members);
            self.contacts.retain(|run, _| view.is_live(run));
            for member in view.members.values() {
                let new = Contact { reached: now, silent_since: None, last_cut_off: None };
                self.contacts.entry(member.run.clone()).or_insert(new);
            }
        }
    }

    /// Records which live nodes have no working link to this one. Their announcements do not arrive meanwhile.
    pub fn note_silence(&mut self, is_silent: impl Fn(&NodeRun) -> bool, now: Millis) {
        for (run, contact) in &mut self.contacts {
            contact.silent_since = is_silent(run).then(|| contact.silent_since.unwrap_or(now));
            let Some(since) = contact.silent_since else { continue };
            contact.reached = now;
            if now >= since.plus(CUT_OFF) {
                contact.last_cut_off = Some(now);
            }
        }
    }

    /// How long `key` must not be reported absent because all its owner nodes have been lost.
    ///
    /// The node `me` does not count as an owner node if it may have missed announcements of a lost node, for example
    /// because it has just joined. The next node in rank then counts instead, unless the lost node was cut off from
    /// `me`: it then still took `me` for an owner node, and announced nothing to the next one.
    #[must_use]
    pub fn owned(&self, me: &NodeRun, key: KeyHash, now: Millis, grace: Duration) -> Option<Duration> {
        if self.lost.is_empty() {
            return None;
        }
        let heard_all = self.lost.values().all(|lost| lost.was_heard);
        let keeps_rank = heard_all || self.lost.values().any(|lost| lost.was_cut_off);
        let is_owner = |m: &&Member| !m.info.declines_ownership() && (keeps_rank || m.run != *me);
        let live = self.live.values().filter(is_owner).filter(|m| !self.lost.contains_key(&m.run.node));
        let nodes = live.chain(self.lost.values().map(|lost| &lost.member)).map(|m| (m, m.hash));
        let mut latest = None;
        for owner in placement::owners(key, nodes).filter(|owner| heard_all || owner.run != *me) {
            latest = latest.max(Some(self.lost.get(&owner.run.node)?.at));
        }
        let until = latest?.plus(grace);
        (until > now).then(|| until.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(15);

    fn view(others: &[Member]) -> View {
        View::assemble(Member::test("me", 1), others.to_vec()).0
    }

    /// So many seconds after the nodes of the first view have announced all that they had.
    fn at(seconds: u64) -> Millis {
        Millis(1_000 * seconds).plus(VIEW_LAG)
    }

    /// The first of these views is old, and each of the others comes a second after the one before.
    fn lost(views: &[View]) -> LostNodes {
        let mut lost = LostNodes::default();
        lost.observe(&views[0], Millis(0), GRACE);
        for (view, seconds) in views[1..].iter().zip(1..) {
            lost.observe(view, at(seconds), GRACE);
        }
        lost
    }

    fn owned(lost: &LostNodes, key: KeyHash, now: Millis) -> Option<Duration> {
        lost.owned(&Member::test("me", 1).run, key, now, GRACE)
    }

    /// Returns a key that `b` and `c` own, of these three nodes, and one that `me` owns too.
    fn keys() -> (KeyHash, KeyHash) {
        let all = view(&[Member::test("b", 1), Member::test("c", 1)]);
        let mine = |key: &KeyHash| all.owners(*key).any(|owner| owner.run.node.as_str() == "me");
        let mut keys = (0..1_000u64).map(|n| KeyHash::of(&[&n.to_be_bytes()]));
        (keys.clone().find(|key| !mine(key)).unwrap(), keys.find(mine).unwrap())
    }

    #[test]
    fn an_entry_counts_as_lost_for_the_grace_after_all_its_owners_have_died() {
        let (theirs, mine) = keys();
        let lost = lost(&[view(&[Member::test("b", 1), Member::test("c", 1)]), view(&[])]);
        assert_eq!(owned(&lost, theirs, at(1)), Some(GRACE));
        assert_eq!(owned(&lost, mine, at(1)), None);
        assert_eq!(owned(&lost, theirs, at(16)), None);
    }

    #[test]
    fn an_owner_that_has_just_joined_may_lack_entries_of_a_dead_owner() {
        let ((_, mine), [b, c]) = (keys(), ["b", "c"].map(|node| Member::test(node, 1)));
        for (joined, expected) in [(at(0), Some(GRACE)), (Millis(0), None)] {
            let mut lost = LostNodes::default();
            lost.observe(&view(std::slice::from_ref(&b)), joined, GRACE);
            lost.observe(&view(&[]), at(1), GRACE);
            assert_eq!(owned(&lost, mine, at(1)), expected);
        }
        let mut lost = LostNodes::default();
        lost.observe(&view(&[b, c.clone()]), at(0), GRACE);
        lost.observe(&view(&[c]), at(1), GRACE);
        assert_eq!(owned(&lost, mine, at(1)), None, "the other owner has heard of it");
    }

    #[test]
    fn no_node_replaces_an_owner_that_was_cut_off_from_the_lost_one() {
        let [b, c] = ["b", "c"].map(|node| Member::test(node, 1));
        let all = view(&[b.clone(), c.clone()]);
        let key_without = |run: &NodeRun| {
            let mut keys = (0..1_000u64).map(|n| KeyHash::of(&[&n.to_be_bytes()]));
            keys.find(|key| all.owners(*key).all(|owner| owner.run != *run)).unwrap()
        };
        // The link is silent from second 0 to the first number, and the node is lost at the second number.
        for (silent_until, lost_at, expected) in [(2, 3, Some(GRACE)), (1, 3, None), (2, 12, None)] {
            let mut lost = lost(std::slice::from_ref(&all));
            (0..=lost_at)
                .for_each(|second| lost.note_silence(|run| *run == b.run && second <= silent_until, at(second)));
            lost.observe(&view(std::slice::from_ref(&c)), at(lost_at), GRACE);
            assert_eq!(owned(&lost, key_without(&c.run), at(lost_at)), expected);
            assert_eq!(owned(&lost, key_without(&b.run), at(lost_at)), None, "the other owner is live");
        }
    }

    #[test]
    fn an_entry_is_not_lost_while_one_of_its_owners_is_live() {
        let (theirs, _) = keys();
        let lost = lost(&[view(&[Member::test("b", 1), Member::test("c", 1)]), view(&[Member::test("c", 1)])]);
        assert_eq!(owned(&lost, theirs, at(1)), None);
    }

    #[test]
    fn an_owner_that_returns_has_its_entries_unless_it_was_restarted() {
        let (theirs, _) = keys();
        let (all, alone) = (view(&[Member::test("b", 1), Member::test("c", 1)]), view(&[]));
        let same = lost(&[all.clone(), alone.clone(), all.clone()]);
        assert_eq!(owned(&same, theirs, at(2)), None);
        let others = lost(&[all, alone, view(&[Member::test("b", 2), Member::test("c", 2)])]);
        assert!(owned(&others, theirs, at(2)).is_some());
    }

    #[test]
    fn no_entry_is_lost_with_a_drained_node() {
        let (theirs, _) = keys();
        let drained = ["b", "c"].map(|node| {
            let mut member = Member::test(node, 1);
            member.info.draining = true;
            member
        });
        let lost = lost(&[view(&[Member::test("b", 1), Member::test("c", 1)]), view(&drained), view(&[])]);
        assert_eq!(owned(&lost, theirs, at(2)), None);
    }
}
