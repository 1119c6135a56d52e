//! Tracks what a session's `CaughtUp` will say of its backlog: the blobs that were waiting when it began.

use crate::wire::vauchi::extensions::Reason;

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
    /// The next pass of the delivery reads all holders.
    Found,
    /// That pass is running.
    Reading,
    Reported,
}

impl Backlog {
    /// Records that the search for holders is over.
    pub fn found(&mut self) {
        if self.phase == Phase::Searching {
            self.phase = Phase::Found;
        }
    }

    pub fn begin_pass(&mut self) {
        if self.phase == Phase::Found {
            self.phase = Phase::Reading;
        }
    }

    /// Ends a pass. Returns true, once, if the report is due: a pass that began during the search may have left out a
    /// holder.
    pub fn end_pass(&mut self) -> bool {
        let is_due = self.phase == Phase::Reading;
        if is_due {
            self.phase = Phase::Reported;
        }
        is_due
    }

    /// Records that blobs may be missing. Of several reasons the client hears `Unavailable`, which says that more may
    /// come.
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
        backlog.found();
        assert!(!backlog.end_pass());
        for is_due in [true, false] {
            backlog.begin_pass();
            assert_eq!(backlog.end_pass(), is_due);
        }
    }
}
