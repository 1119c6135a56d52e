//! Recently seen claims of this node: limits how many a stranger can make it keep, and counts them by state.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::key_counts::KeyCounts;
use waystation_wire::dcp::stored_claim::{CLAIM_TIMEOUT, ClaimStatus};

/// The part of a limit that each client's address may use once half of it is in use: a sixteenth.
const ADDRESS_SHARE: usize = 16;

/// Number of claims by state, as this node last saw them. Two nodes that have seen a claim both count it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// All claims that this node accepted or saw decided, until they are forgotten.
    pub total: i64,
    /// Claims that may still be decided.
    pub pending: i64,
    /// Approved claims.
    pub approved: i64,
    /// Denied claims.
    pub denied: i64,
}

impl std::iter::Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |a, b| Self {
            total: a.total + b.total,
            pending: a.pending + b.pending,
            approved: a.approved + b.approved,
            denied: a.denied + b.denied,
        })
    }
}

/// The ids seen within the last `ttl`, at most `capacity` of them.
#[derive(Debug)]
pub(super) struct RecentClaims {
    capacity: usize,
    ttl: Duration,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// In the order of arrival, in which they are also forgotten. Each has the client that sent it, if one did.
    arrivals: VecDeque<(Millis, String, Option<AddressKey>)>,
    seen: HashMap<String, (Millis, ClaimStatus)>,
    by_client: KeyCounts<AddressKey>,
}

impl RecentClaims {
    /// Remembers each id for `ttl`, and at most `capacity` ids.
    pub(super) fn new(capacity: usize, ttl: Duration) -> Self {
        Self { capacity, ttl, entries: Mutex::default() }
    }

    /// Adds an id that `client` has sent, or updates its state. Returns false if there is no room, in which case the
    /// caller must refuse the claim.
    pub(super) fn insert(&self, id: &str, status: ClaimStatus, client: Option<AddressKey>, now: Millis) -> bool {
        if self.update(id, status, now) {
            return true;
        }
        let mut entries = self.entries.lock();
        let fits = entries.has_room(self.capacity, client);
        if fits && entries.seen.insert(id.to_owned(), (now, status)).is_none() {
            entries.arrivals.push_back((now, id.to_owned(), client));
            client.into_iter().for_each(|client| entries.by_client.add(client, 1));
        }
        fits
    }

    /// Whether there is room for a new id from `client`.
    pub(super) fn has_room(&self, client: Option<AddressKey>, now: Millis) -> bool {
        let mut entries = self.entries.lock();
        entries.forget(now, self.ttl);
        entries.has_room(self.capacity, client)
    }

    /// Updates the state of an id. Returns false if the id is not known.
    pub(super) fn update(&self, id: &str, status: ClaimStatus, now: Millis) -> bool {
        let mut entries = self.entries.lock();
        entries.forget(now, self.ttl);
        entries.seen.get_mut(id).map(|(_, known)| *known = status).is_some()
    }

    /// Counts the ids by state.
    pub(super) fn counts(&self, now: Millis) -> Counts {
        let mut entries = self.entries.lock();
        entries.forget(now, self.ttl);
        let mut counts = Counts { total: entries.seen.len() as i64, ..Counts::default() };
        for (arrived, status) in entries.seen.values() {
            match status {
                ClaimStatus::Pending if now.since(*arrived) < CLAIM_TIMEOUT => counts.pending += 1,
                ClaimStatus::Approved => counts.approved += 1,
                ClaimStatus::Denied => counts.denied += 1,
                ClaimStatus::Pending | ClaimStatus::Expired => {}
            }
        }
        counts
    }
}

impl Entries {
    fn forget(&mut self, now: Millis, ttl: Duration) {
        while let Some((_, id, client)) = self.arrivals.pop_front_if(|(arrived, ..)| now.since(*arrived) >= ttl) {
            self.seen.remove(&id);
            client.iter().for_each(|client| self.by_client.subtract(client, 1));
        }
    }

    fn has_room(&self, capacity: usize, client: Option<AddressKey>) -> bool {
        has_room(capacity, self.seen.len(), client.map_or(0, |client| self.by_client.get(&client)))
    }
}

/// Whether another entry fits into a limit of which `used` are in use, `own` of them by the same client. Without
/// [`ADDRESS_SHARE`], one client could use up the limit, and those of all others would be refused.
pub(super) fn has_room(limit: usize, used: usize, own: usize) -> bool {
    used < limit / 2 || (used < limit && (own == 0 || own < limit / ADDRESS_SHARE))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use proptest::prelude::*;

    const NOW: Millis = Millis(1_000_000);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_full_list_accepts_again_when_the_oldest_claim_is_forgotten() {
        let recent = RecentClaims::new(2, HOUR);
        assert!(
            recent.insert("a", ClaimStatus::Pending, None, NOW)
                && recent.insert("b", ClaimStatus::Pending, None, NOW.plus(Duration::from_secs(1)))
        );
        assert!(!recent.insert("c", ClaimStatus::Pending, None, NOW));
        assert!(recent.insert("a", ClaimStatus::Pending, None, NOW), "what is known needs no room");
        assert!(recent.insert("c", ClaimStatus::Pending, None, NOW.plus(HOUR)));
        assert_eq!(recent.counts(NOW.plus(HOUR)).total, 2);
    }

    #[test]
    fn one_client_leaves_room_for_others() {
        let recent = RecentClaims::new(32, HOUR);
        let fill = |last: u8, now| {
            let client = Some(IpAddr::from([192, 0, 2, last]).into());
            (0..32).filter(|n| recent.insert(&format!("{last}/{n}"), ClaimStatus::Pending, client, now)).count()
        };
        assert_eq!((fill(1, NOW), fill(2, NOW)), (16, 2));
        assert_eq!(fill(1, NOW.plus(HOUR)), 16, "forgotten claims take no share");
    }

    #[test]
    fn each_claim_counts_by_its_last_known_state() {
        let recent = RecentClaims::new(10, HOUR);
        for id in ["a", "b", "c"] {
            assert!(recent.insert(id, ClaimStatus::Pending, None, NOW));
        }
        recent.update("a", ClaimStatus::Approved, NOW);
        recent.update("b", ClaimStatus::Denied, NOW);
        assert_eq!(recent.counts(NOW), Counts { total: 3, pending: 1, approved: 1, denied: 1 });
        assert_eq!(recent.counts(NOW.plus(CLAIM_TIMEOUT)).pending, 0);
        assert_eq!(recent.counts(NOW.plus(HOUR)), Counts::default());
    }

    proptest! {
        #[test]
        fn a_list_never_outgrows_its_capacity(steps in proptest::collection::vec((0_u8..20, 0_u64..5_000), 0..200)) {
            let recent = RecentClaims::new(5, Duration::from_secs(10));
            let mut now = NOW;
            for (id, wait) in steps {
                now = now.plus(Duration::from_millis(wait));
                recent.insert(&id.to_string(), ClaimStatus::Pending, None, now);
                let entries = recent.entries.lock();
                prop_assert!(entries.seen.len() <= 5 && entries.arrivals.len() == entries.seen.len());
            }
        }
    }
}
