//! Tracks a session's progress through its *backlog*, the blobs that were waiting when the session began. This decides
//! when the client is sent `CaughtUp`, and whether that message reports missing blobs.

use waystation_wire::vauchi::extensions::Reason;

/// The progress of a session through its backlog.
#[derive(Debug, Default)]
pub struct Backlog {
    phase: Phase,
    /// Why a part of the backlog may be missing.
    gap: Option<Reason>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Not all holders are known yet.
    #[default]
    Searching,
    /// All holders are known, so the next delivery pass will cover the whole backlog.
    SearchEnded,
    /// The pass that covers the whole backlog is running.
    Reading,
    Reported,
}

impl Backlog {
    /// Records that the search for holders is over.
    pub fn end_search(&mut self) {
        if self.phase == Phase::Searching {
            self.phase = Phase::SearchEnded;
        }
    }

    pub fn begin_pass(&mut self) {
        if self.phase == Phase::SearchEnded {
            self.phase = Phase::Reading;
        }
    }

    /// Ends a delivery pass. Returns true, only once, if `CaughtUp` should be sent now. A pass that began during the
    /// search does not count, because it may have missed a holder.
    pub fn end_pass(&mut self) -> bool {
        let is_due = self.phase == Phase::Reading;
        if is_due {
            self.phase = Phase::Reported;
        }
        is_due
    }

    /// Records that blobs may be missing. `Unavailable` takes precedence over other reasons, because it tells the
    /// client that more blobs may still arrive.
    pub fn add_gap(&mut self, reason: Reason) {
        if self.gap != Some(Reason::Unavailable) {
            self.gap = Some(reason);
        }
    }

    pub fn gap(&self) -> Option<Reason> {
        self.gap
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_follows_the_first_pass_that_began_after_the_search() {
        let mut backlog = Backlog::default();
        backlog.begin_pass();
        backlog.end_search();
        assert!(!backlog.end_pass());
        for is_due in [true, false] {
            backlog.begin_pass();
            assert_eq!(backlog.end_pass(), is_due);
        }
    }
}
