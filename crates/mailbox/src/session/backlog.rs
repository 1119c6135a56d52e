//! Tracks a session's progress through its *backlog*, the blobs that were waiting when the session began. This decides
//! when the client is sent `CaughtUp`, and whether that message reports missing blobs.

use waystation_wire::vauchi::extensions::Reason;

/// The progress of a session through its backlog.
#[derive(Debug, Default)]
pub struct Backlog {
    phase: Phase,
    /// Whether a store that may have a part of the backlog could not be read.
    pub is_unavailable: bool,
    /// Whether a blob was too large for the connection.
    pub has_too_large: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The search for holders has not begun.
    #[default]
    Requested,
    /// Not all holders are known yet.
    Searching,
    /// All holders are known, so the next delivery pass will cover the whole backlog.
    SearchEnded,
    /// The pass that covers the whole backlog is running.
    Reading,
    Reported,
}

impl Backlog {
    /// Begins a new backlog, unless the client still waits for the report on the last one. A blob that was too large is
    /// not read again, so that gap remains.
    pub fn restart(&mut self) {
        if self.advance(Phase::Reported, Phase::Requested) {
            self.is_unavailable = false;
        }
    }

    /// Returns true, once for each backlog, if its holders must be searched for now.
    pub fn begin_search(&mut self) -> bool {
        self.advance(Phase::Requested, Phase::Searching)
    }

    /// Records that the search for holders is over.
    pub fn end_search(&mut self) {
        self.advance(Phase::Searching, Phase::SearchEnded);
    }

    pub fn begin_pass(&mut self) {
        self.advance(Phase::SearchEnded, Phase::Reading);
    }

    /// Ends a delivery pass. Returns true, only once, if `CaughtUp` should be sent now. A pass that began during the
    /// search does not count, because it may have missed a holder.
    pub fn end_pass(&mut self) -> bool {
        self.advance(Phase::Reading, Phase::Reported)
    }

    /// Enters the phase `to` if the backlog is in the phase `from`, and returns whether it was.
    fn advance(&mut self, from: Phase, to: Phase) -> bool {
        let is_due = self.phase == from;
        if is_due {
            self.phase = to;
        }
        is_due
    }

    /// Returns why blobs may be missing. `Unavailable` takes precedence, because it tells the client that more blobs
    /// may still arrive.
    pub fn gap(&self) -> Option<Reason> {
        self.is_unavailable.then_some(Reason::Unavailable).or(self.has_too_large.then_some(Reason::TooLarge))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_follows_the_first_pass_that_began_after_the_search() {
        let mut backlog = Backlog::default();
        assert!(backlog.begin_search());
        backlog.begin_pass();
        backlog.end_search();
        assert!(!backlog.end_pass());
        for is_due in [true, false] {
            backlog.begin_pass();
            assert_eq!(backlog.end_pass(), is_due);
        }
    }
}
