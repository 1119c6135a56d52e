//! The oldest blobs, as long as no target accepts any of them. Automatic runs skip them: a node that stays above its
//! threshold begins one every second, and each would read the whole store again.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::targets::REFUSAL_MEMORY;
use crate::local_store::Target;
use waystation_store::AgeCursor;

#[derive(Debug, Default)]
pub struct Unmovable(Option<Skipped>);

#[derive(Debug)]
struct Skipped {
    end: AgeCursor,
    /// The targets that accept none of these blobs.
    targets: BTreeSet<Target>,
    /// Time of the first read. The blobs are read again once the targets may accept what they have refused.
    since: Instant,
}

impl Unmovable {
    /// Returns where a scan for these targets begins; `None`: at the oldest blob.
    pub fn end(&mut self, targets: &BTreeSet<Target>, now: Instant) -> Option<AgeCursor> {
        let is_valid = |skipped: &Skipped| {
            targets.is_subset(&skipped.targets) && now.duration_since(skipped.since) < REFUSAL_MEMORY
        };
        self.0 = self.0.take().filter(is_valid);
        Some(self.0.as_ref()?.end)
    }

    /// Adds the blobs before `end`, none of which these targets accept.
    pub fn extend(&mut self, end: AgeCursor, targets: &BTreeSet<Target>, now: Instant) {
        let (targets, since) = match self.0.take() {
            Some(skipped) => (skipped.targets.intersection(targets).cloned().collect(), skipped.since),
            None => (targets.clone(), now),
        };
        self.0 = Some(Skipped { end, targets, since });
    }
}
