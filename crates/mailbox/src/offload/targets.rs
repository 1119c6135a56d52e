//! Memory of each target: refusals, so that it gets no such offers for a while, and recent offers, which the storage
//! use that it reports may not include yet.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::local_store::Target;
use waystation_domain::mailbox::BlobId;

/// Time for which a refused blob is not offered to the same target.
pub const REFUSAL_MEMORY: Duration = Duration::from_secs(600);

/// Maximum number of refusals; beyond it, all are forgotten.
const MAX_REFUSALS: usize = 1 << 16;

/// Time for which a target that accepts no blobs gets no offers.
const CLOSED_TIME: Duration = Duration::from_secs(10);

/// Time after an offer for which a target may still report its previous storage use. Its nodes exchange their use once
/// a second, it reports to this node once a second, and it may take three seconds for the blobs before it counts as
/// slow.
const LAG: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub struct Targets {
    refusals: HashMap<(Target, BlobId), Instant>,
    closed: HashMap<Target, Instant>,
    /// Target, time and bytes.
    offers: Vec<(Target, Instant, u64)>,
    /// The storage use that each target last reported, unless it has been offered blobs since.
    noted: HashMap<Target, u64>,
}

impl Targets {
    pub fn refused(&mut self, target: &Target, id: BlobId, now: Instant) {
        if self.refusals.len() >= MAX_REFUSALS {
            self.refusals.retain(|_, since| now.duration_since(*since) < REFUSAL_MEMORY);
        }
        if self.refusals.len() >= MAX_REFUSALS {
            self.refusals.clear();
        }
        self.refusals.insert((target.clone(), id), now);
    }

    pub fn has_refused(&self, target: &Target, id: BlobId, now: Instant) -> bool {
        let since = self.refusals.get(&(target.clone(), id));
        since.is_some_and(|since| now.duration_since(*since) < REFUSAL_MEMORY)
    }

    pub fn forget_refusals(&mut self) {
        self.refusals.clear();
    }

    pub fn close(&mut self, target: &Target, now: Instant) {
        self.closed.insert(target.clone(), now);
    }

    pub fn open(&mut self, target: &Target) {
        self.closed.remove(target);
    }

    pub fn is_closed(&self, target: &Target, now: Instant) -> bool {
        self.closed.get(target).is_some_and(|since| now.duration_since(*since) < CLOSED_TIME)
    }

    pub fn offered(&mut self, target: &Target, bytes: u64, now: Instant) {
        self.offers.retain(|(_, at, _)| now.duration_since(*at) < LAG);
        self.offers.push((target.clone(), now, bytes));
        self.noted.remove(target);
    }

    /// Notes the storage use that a target reports. Returns whether blobs may have been deleted there since the last
    /// call.
    pub fn note_use(&mut self, target: Target, used: u64, now: Instant) -> bool {
        self.unreported(&target, now) > 0 || self.noted.insert(target, used) != Some(used)
    }

    /// Returns the bytes offered to a target that its reported use may not include.
    pub fn unreported(&self, target: &Target, now: Instant) -> u64 {
        let recent = self.offers.iter().filter(|(to, at, _)| to == target && now.duration_since(*at) < LAG);
        recent.map(|(.., bytes)| bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::{MessageKey, Stamp};

    #[test]
    fn a_refused_blob_is_offered_to_other_targets_at_once_and_to_the_same_later() {
        let (a, b, now) = (
            Target::Cluster(crate::ClusterName("a".into())),
            Target::Cluster(crate::ClusterName("b".into())),
            Instant::now(),
        );
        let id = BlobId::new(Stamp::new(1).unwrap(), MessageKey::of("s", "r", "m"));
        let mut targets = Targets::default();
        targets.refused(&a, id, now);
        assert!(targets.has_refused(&a, id, now) && !targets.has_refused(&b, id, now));
        assert!(!targets.has_refused(&a, id, now + REFUSAL_MEMORY));
        targets.close(&a, now);
        assert!(targets.is_closed(&a, now) && !targets.is_closed(&b, now) && !targets.is_closed(&a, now + CLOSED_TIME));
    }

    #[test]
    fn a_target_whose_use_stays_the_same_is_asked_about_nothing_until_it_gets_blobs() {
        let (a, now) = (Target::Cluster(crate::ClusterName("a".into())), Instant::now());
        let mut targets = Targets::default();
        assert_eq!([5, 5, 4, 4].map(|used| targets.note_use(a.clone(), used, now)), [true, false, true, false]);
        targets.offered(&a, 1, now);
        assert_eq!([now, now + LAG, now + LAG].map(|at| targets.note_use(a.clone(), 4, at)), [true, true, false]);
    }

    #[test]
    fn offered_bytes_count_until_the_target_has_had_time_to_report_them() {
        let (a, b, now) = (
            Target::Cluster(crate::ClusterName("a".into())),
            Target::Cluster(crate::ClusterName("b".into())),
            Instant::now(),
        );
        let mut targets = Targets::default();
        targets.offered(&a, 1, now);
        targets.offered(&a, 2, now + LAG / 2);
        targets.offered(&b, 4, now + LAG / 2);
        assert_eq!((targets.unreported(&a, now + LAG / 2), targets.unreported(&b, now + LAG / 2)), (3, 4));
        assert_eq!((targets.unreported(&a, now + LAG), targets.unreported(&b, now + LAG)), (2, 4));
        targets.offered(&b, 8, now + 2 * LAG);
        assert_eq!(targets.offers.len(), 1);
    }
}
