//! Remembers that no other node has a session of a mailbox, so that receipts for its client need no look-up.

use std::sync::atomic::{AtomicU64, Ordering};

/// What a session knows about other nodes' sessions of its mailbox. A look-up that has found none holds until another
/// node reports one, or the view changes. Callers pass the number of such changes as `views`.
#[derive(Debug, Default)]
pub struct Elsewhere {
    reports: AtomicU64,
    /// The version at which a look-up began that has found no other node.
    nobody_at: AtomicU64,
}

impl Elsewhere {
    /// Returns the version of this knowledge, which is never zero. Take it before a look-up begins.
    pub fn version(&self, views: u64) -> u64 {
        1 + views + self.reports.load(Ordering::SeqCst)
    }

    /// Records that the look-up which began at this version has found no other node.
    pub fn found_nobody(&self, version: u64) {
        self.nobody_at.fetch_max(version, Ordering::SeqCst);
    }

    /// Records that another node has reported a session.
    pub fn reported(&self) {
        self.reports.fetch_add(1, Ordering::SeqCst);
    }

    pub fn is_nobody(&self, views: u64) -> bool {
        self.nobody_at.load(Ordering::SeqCst) == self.version(views)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_up_holds_until_a_report_or_a_new_view_and_not_if_one_came_meanwhile() {
        let elsewhere = Elsewhere::default();
        assert!(!elsewhere.is_nobody(0));
        elsewhere.found_nobody(elsewhere.version(0));
        assert!(elsewhere.is_nobody(0) && !elsewhere.is_nobody(1));

        let begun = elsewhere.version(1);
        elsewhere.reported();
        elsewhere.found_nobody(begun);
        assert!(!elsewhere.is_nobody(1));
    }
}
