//! Caches the fact that no other node has a session of a mailbox, so that receipts for the mailbox's client need no
//! look-up in the index.

use std::sync::atomic::{AtomicU64, Ordering};

/// The cached result of looking for other nodes' sessions of a mailbox.
///
/// An empty result stays valid until another node reports a session or the view changes. Both events increase a
/// *version*, so a result is valid if the version is still the one at which its look-up began. Callers pass the number
/// of view changes so far as `views`.
#[derive(Debug, Default)]
pub struct Elsewhere {
    /// The number of sessions that other nodes have reported.
    reports: AtomicU64,
    /// The version at the start of the latest look-up that found no other node, or zero.
    empty_at: AtomicU64,
}

impl Elsewhere {
    /// Returns the current version, which is never zero. Read it before a look-up begins.
    pub fn version(&self, views: u64) -> u64 {
        1 + views + self.reports.load(Ordering::SeqCst)
    }

    /// Records that the look-up which began at this version has found no other node.
    pub fn found_none(&self, version: u64) {
        self.empty_at.fetch_max(version, Ordering::SeqCst);
    }

    /// Records that another node has reported a session.
    pub fn reported(&self) {
        self.reports.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether it is certain that no other node has a session of the mailbox.
    pub fn is_known_empty(&self, views: u64) -> bool {
        self.empty_at.load(Ordering::SeqCst) == self.version(views)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_up_holds_until_a_report_or_a_new_view_and_not_if_one_came_meanwhile() {
        let elsewhere = Elsewhere::default();
        assert!(!elsewhere.is_known_empty(0));
        elsewhere.found_none(elsewhere.version(0));
        assert!(elsewhere.is_known_empty(0) && !elsewhere.is_known_empty(1));

        let begun = elsewhere.version(1);
        elsewhere.reported();
        elsewhere.found_none(begun);
        assert!(!elsewhere.is_known_empty(1));
    }
}
