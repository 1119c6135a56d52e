//! Offers without an answer, and the load of each target that follows from them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::journal::JournalEntry;
use crate::local_store::Target;

/// Time without an answer after which a target counts as slow, and further blobs go to others meanwhile.
pub const SLOW_AFTER: Duration = Duration::from_secs(3);

/// Unanswered offers: target and start time, by the key of the journal entry.
#[derive(Debug, Default)]
pub struct InFlight(Mutex<HashMap<Bytes, (Target, Instant)>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetLoad {
    /// It may get more offers.
    Free,
    /// It has the maximum number of unanswered offers.
    Busy,
    /// An offer has been unanswered for so long that the run does not wait for it.
    Slow,
}

/// Marks an offer as in flight until dropped. If the task that waits is aborted, the journal entry is recovered like
/// any other.
#[derive(Debug)]
pub struct OfferGuard {
    of: Arc<InFlight>,
    key: Bytes,
}

impl InFlight {
    /// Marks an offer as in flight; `None` if another task waits for its answers already.
    pub fn begin(self: &Arc<Self>, entry: &JournalEntry, now: Instant) -> Option<OfferGuard> {
        let mut in_flight = self.0.lock();
        if in_flight.contains_key(&entry.key) {
            return None;
        }
        in_flight.insert(entry.key.clone(), (entry.target.clone(), now));
        Some(OfferGuard { of: self.clone(), key: entry.key.clone() })
    }

    pub fn has(&self, entry: &JournalEntry) -> bool {
        self.0.lock().contains_key(&entry.key)
    }

    /// Returns the load of a target that may have at most `most` unanswered offers.
    pub fn load_of(&self, target: &Target, most: usize, now: Instant) -> TargetLoad {
        let in_flight = self.0.lock();
        let of_target = in_flight.values().filter(|(of, _)| of == target);
        if of_target.clone().any(|(_, since)| now.duration_since(*since) >= SLOW_AFTER) {
            return TargetLoad::Slow;
        }
        if of_target.count() >= most { TargetLoad::Busy } else { TargetLoad::Free }
    }

    /// Returns when the next offer in flight makes its target slow; `None` if every one has done so already.
    pub fn next_slow(&self, now: Instant) -> Option<Instant> {
        self.0.lock().values().map(|(_, since)| *since + SLOW_AFTER).filter(|at| *at > now).min()
    }
}

impl Drop for OfferGuard {
    fn drop(&mut self) {
        self.of.0.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_gets_no_offer_while_it_has_too_many_in_flight_or_is_slow() {
        let (in_flight, now) = (Arc::new(InFlight::default()), Instant::now());
        let (a, b) = (Target::Cluster(crate::ClusterName("a".into())), Target::Cluster(crate::ClusterName("b".into())));
        let entry = || JournalEntry::new(a.clone(), Vec::new());
        assert_eq!((in_flight.load_of(&a, 2, now), in_flight.next_slow(now)), (TargetLoad::Free, None));
        let first = in_flight.begin(&entry(), now).unwrap();
        assert_eq!(
            (in_flight.load_of(&a, 2, now), in_flight.load_of(&a, 1, now)),
            (TargetLoad::Free, TargetLoad::Busy)
        );
        let later = now + SLOW_AFTER / 2;
        let second = in_flight.begin(&entry(), later).unwrap();
        assert_eq!(
            (in_flight.load_of(&a, 2, later), in_flight.load_of(&b, 2, later)),
            (TargetLoad::Busy, TargetLoad::Free)
        );
        assert_eq!(in_flight.next_slow(later), Some(now + SLOW_AFTER));
        assert_eq!(in_flight.load_of(&a, 2, now + SLOW_AFTER), TargetLoad::Slow);
        assert_eq!(in_flight.next_slow(now + SLOW_AFTER), Some(later + SLOW_AFTER));
        drop(first);
        assert_eq!(in_flight.load_of(&a, 2, now + SLOW_AFTER), TargetLoad::Free);
        drop(second);
        assert_eq!(in_flight.next_slow(now), None);
    }

    #[test]
    fn an_offer_is_in_flight_only_once() {
        let (in_flight, now) = (Arc::new(InFlight::default()), Instant::now());
        let entry = JournalEntry::new(Target::Cluster(crate::ClusterName("a".into())), Vec::new());
        let guard = in_flight.begin(&entry, now).unwrap();
        assert!(in_flight.begin(&entry, now).is_none() && in_flight.has(&entry));
        drop(guard);
        assert!(in_flight.begin(&entry, now).is_some());
    }
}
