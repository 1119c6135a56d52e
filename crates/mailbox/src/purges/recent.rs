//! Remembers which mailboxes were purged here in the last few seconds.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use waystation_cluster::proto::MailPurge;
use waystation_domain::mailbox::MailboxKey;

/// How long a purge counts as recent. This is longer than its client waits for the answer.
const RECENT: Duration = Duration::from_secs(5);

/// Maximum number of recent purges that are remembered: some 400 KiB. Beyond it, a client may be told too few deleted
/// blobs.
const MAX_RECENT: usize = 1 << 12;

#[derive(Default)]
pub struct Recent {
    purges: HashMap<MailboxKey, Purge>,
    /// When expired entries were last removed.
    swept: Option<Instant>,
    /// The last time that a purge could not be added, because the map was full.
    overflowed: Option<Instant>,
}

struct Purge {
    at: Instant,
    epoch: u64,
    /// The blobs that a repeat of the purge has deleted, and that its client has not been told of.
    unreported: u64,
}

impl Recent {
    /// Adds a mailbox that is about to be purged.
    pub fn add(&mut self, mailbox: MailboxKey, epoch: u64) {
        let at = Instant::now();
        // A region that catches up applies thousands of purges a second, so the map is not swept for each of them.
        if self.swept.is_none_or(|swept| at.duration_since(swept) >= RECENT / 16) {
            self.purges.retain(|_, purge| at.duration_since(purge.at) < RECENT);
            self.swept = Some(at);
        }
        let earlier = self.purges.remove(&mailbox).filter(|earlier| earlier.epoch == epoch);
        if self.purges.len() < MAX_RECENT {
            self.purges.insert(mailbox, Purge { at, epoch, unreported: earlier.map_or(0, |it| it.unreported) });
        } else {
            self.overflowed = Some(at);
        }
    }

    /// Returns how many blobs to report for a purge that has just `deleted` so many. A delivery or a comparison can
    /// repeat a purge at a distant store before the original arrives there, and the original then reports those too.
    pub fn count(&mut self, mailbox: &MailboxKey, purge: &MailPurge, deleted: u64) -> u64 {
        let Some(recent) = self.purges.get_mut(mailbox).filter(|recent| recent.epoch == purge.epoch) else {
            return deleted;
        };
        recent.unreported += deleted;
        if purge.your_until_ms == 0 { deleted } else { std::mem::take(&mut recent.unreported) }
    }

    pub fn contains(&self, mailbox: &MailboxKey) -> bool {
        self.purges.get(mailbox).is_some_and(|purge| purge.at.elapsed() < RECENT)
    }

    /// Like [`Recent::contains`], and also true while there are too many recent purges to remember them all.
    pub fn may_contain(&self, mailbox: &MailboxKey) -> bool {
        self.contains(mailbox) || self.overflowed.is_some_and(|since| since.elapsed() < RECENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_reports_the_blobs_that_its_repeat_has_deleted_before_it_arrived() {
        let (mut recent, mailbox) = (Recent::default(), MailboxKey::blobs("m"));
        let mut apply = |epoch, your_until_ms, deleted| {
            recent.add(mailbox, epoch);
            recent.count(&mailbox, &MailPurge { epoch, your_until_ms, ..MailPurge::default() }, deleted)
        };
        assert_eq!([apply(1, 0, 32), apply(1, 9, 58), apply(1, 9, 0)], [32, 90, 0]);
        assert_eq!([apply(2, 0, 5), apply(3, 9, 1)], [5, 1], "the blobs of an earlier purge do not count");
    }

    #[tokio::test(start_paused = true)]
    async fn every_mailbox_may_be_purged_while_there_are_more_recent_purges_than_are_remembered() {
        let (mut recent, further, untouched) = (Recent::default(), MailboxKey::blobs("f"), MailboxKey::blobs("u"));
        (0..MAX_RECENT).for_each(|number| recent.add(MailboxKey::blobs(&number.to_string()), 1));
        assert!(!recent.may_contain(&untouched));
        recent.add(further, 1);
        assert_eq!(recent.purges.len(), MAX_RECENT);
        assert!(recent.may_contain(&further) && recent.may_contain(&untouched));
    }
}
