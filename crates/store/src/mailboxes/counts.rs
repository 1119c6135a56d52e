//! Counts of blobs and bytes, read and written by changes: in the whole store, in a mailbox, and by sender in it.
//!
//! Most mailboxes hold blobs of one sender only. That sender's usage is in the entry of the mailbox, so that a put
//! writes one entry for both; further senders have entries of their own.

use super::layout::{
    MailboxUsage, TOTALS, Totals, corrupt, decode_mailbox_usage, decode_totals, decode_usage, encode_mailbox_usage,
    encode_totals, encode_usage, mailbox_usage_key, sender_usage_key,
};
use crate::StoreError;
use crate::stage::{Family, Stage};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, SenderKey, Usage};

/// Reads the counts of the whole store.
pub(super) fn totals(stage: &Stage<'_>) -> Result<Totals, StoreError> {
    Ok(stage.get(Family::Usage, TOTALS)?.map(|value| decode_totals(&value)).transpose()?.unwrap_or_default())
}

/// Writes the counts of the whole store.
pub(super) fn set_totals(stage: &mut Stage<'_>, totals: &Totals) {
    // A group commit writes only the last value, however many of its changes set one.
    stage.put(Family::Usage, TOTALS, &encode_totals(totals));
}

/// Records that no blob in a mailbox was stored before `oldest`, so that a put into the full mailbox need not look for
/// expired blobs until one can have expired.
pub(super) fn set_oldest(stage: &mut Stage<'_>, mailbox: MailboxKey, oldest: Millis) -> Result<(), StoreError> {
    if let Some(entry) = mailbox_entry(stage, mailbox)? {
        let oldest = oldest.max(entry.oldest);
        stage.put(Family::Usage, &mailbox_usage_key(mailbox), &encode_mailbox_usage(&MailboxUsage { oldest, ..entry }));
    }
    Ok(())
}

/// The counts of a mailbox, and of one sender in it.
pub(super) struct Counts {
    mailbox: MailboxKey,
    sender: SenderKey,
    entry: MailboxUsage,
    sender_usage: Usage,
    /// Whether the sender has an entry of its own.
    has_own_entry: bool,
}

impl Counts {
    /// Reads them.
    pub(super) fn of(stage: &Stage<'_>, mailbox: MailboxKey, sender: SenderKey) -> Result<Self, StoreError> {
        let entry = mailbox_entry(stage, mailbox)?.unwrap_or_default();
        let (sender_usage, has_own_entry) = match entry.first_sender {
            Some((first, usage)) if first == sender => (usage, false),
            // All blobs in the mailbox are of the first sender, so this one has none.
            first if first.map_or(0, |(_, usage)| usage.blobs) == entry.total.blobs => (Usage::default(), false),
            _ => match stage.get(Family::Usage, &sender_usage_key(mailbox, sender))? {
                Some(value) => (decode_usage(&value)?, true),
                None => (Usage::default(), false),
            },
        };
        Ok(Self { mailbox, sender, entry, sender_usage, has_own_entry })
    }

    /// Blobs and bytes in the mailbox.
    pub(super) fn mailbox_usage(&self) -> Usage {
        self.entry.total
    }

    /// The sender's blobs and bytes among them.
    pub(super) fn sender_usage(&self) -> Usage {
        self.sender_usage
    }

    /// A time before which no blob in the mailbox was stored.
    pub(super) fn oldest(&self) -> Millis {
        self.entry.oldest
    }

    /// Writes the counts with one blob more, which was stored at `time`.
    pub(super) fn add(mut self, stage: &mut Stage<'_>, charge: u64, time: Millis) {
        self.entry.oldest = if self.entry.total.blobs == 0 { time } else { self.entry.oldest.min(time) };
        self.entry.total = self.entry.total.plus(charge);
        self.sender_usage = self.sender_usage.plus(charge);
        self.write(stage);
    }

    /// Writes the counts with one blob less.
    pub(super) fn remove(mut self, stage: &mut Stage<'_>, charge: u64) -> Result<(), StoreError> {
        let miscounted = || corrupt("the count of a mailbox");
        self.entry.total = self.entry.total.minus(charge).ok_or_else(miscounted)?;
        self.sender_usage = self.sender_usage.minus(charge).ok_or_else(miscounted)?;
        self.write(stage);
        Ok(())
    }

    fn write(mut self, stage: &mut Stage<'_>) {
        let is_first = !self.has_own_entry && self.entry.first_sender.is_none_or(|(first, _)| first == self.sender);
        let usage = Some(self.sender_usage).filter(|usage| usage.blobs > 0);
        if is_first {
            self.entry.first_sender = usage.map(|usage| (self.sender, usage));
        } else {
            let key = sender_usage_key(self.mailbox, self.sender);
            match usage {
                Some(usage) => stage.put(Family::Usage, &key, &encode_usage(usage)),
                None => stage.delete(Family::Usage, &key),
            }
        }
        match self.entry.total.blobs {
            0 => stage.delete(Family::Usage, &mailbox_usage_key(self.mailbox)),
            _ => stage.put(Family::Usage, &mailbox_usage_key(self.mailbox), &encode_mailbox_usage(&self.entry)),
        }
    }
}

fn mailbox_entry(stage: &Stage<'_>, mailbox: MailboxKey) -> Result<Option<MailboxUsage>, StoreError> {
    stage.get(Family::Usage, &mailbox_usage_key(mailbox))?.map(|value| decode_mailbox_usage(&value)).transpose()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::stage::{Changes, Lookup};

    /// The stored entries, by key.
    #[derive(Default)]
    struct Stored(BTreeMap<Bytes, Bytes>);

    impl Lookup for Stored {
        fn get(&self, _: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            Ok(self.0.get(key).cloned())
        }
    }

    impl Stored {
        fn change(&mut self, change: impl FnOnce(&mut Stage<'_>)) {
            let mut stage = Stage::new(self);
            change(&mut stage);
            stage.commit();
            let changes: Changes = stage.into_changes();
            for (_, key, value) in changes.iter() {
                match value {
                    Some(value) => drop(self.0.insert(Bytes::copy_from_slice(key), value.to_bytes())),
                    None => drop(self.0.remove(key)),
                }
            }
        }

        fn add(&mut self, sender: SenderKey) {
            self.change(|stage| Counts::of(stage, MAILBOX, sender).unwrap().add(stage, 10, Millis(1)));
        }

        fn remove(&mut self, sender: SenderKey) {
            self.change(|stage| Counts::of(stage, MAILBOX, sender).unwrap().remove(stage, 10).unwrap());
        }

        fn blobs(&self, sender: SenderKey) -> (u64, u64) {
            let stage = Stage::new(self);
            let counts = Counts::of(&stage, MAILBOX, sender).unwrap();
            (counts.mailbox_usage().blobs, counts.sender_usage().blobs)
        }
    }

    const MAILBOX: MailboxKey = MailboxKey([1; 32]);
    const A: SenderKey = SenderKey([b'a'; 16]);
    const B: SenderKey = SenderKey([b'b'; 16]);
    const C: SenderKey = SenderKey([b'c'; 16]);

    #[test]
    fn each_sender_has_its_own_usage() {
        let mut stored = Stored::default();
        for sender in [A, A, B, A, C] {
            stored.add(sender);
        }
        assert_eq!((stored.blobs(A), stored.blobs(B), stored.blobs(C)), ((5, 3), (5, 1), (5, 1)));
        assert_eq!(stored.0.len(), 3, "the first has no entry of its own");
        for _ in 0..3 {
            stored.remove(A);
        }
        // The mailbox's entry has no sender now. A sender that has its own entry keeps it, so no share is counted
        // twice.
        stored.add(B);
        stored.add(A);
        assert_eq!((stored.blobs(A), stored.blobs(B), stored.blobs(C)), ((4, 1), (4, 2), (4, 1)));
        for sender in [B, C, A, B] {
            stored.remove(sender);
        }
        assert_eq!(stored.0.len(), 0, "{:?}", stored.0);
    }

    #[test]
    fn the_own_entry_of_an_only_sender_is_kept() {
        // Format 3 stored it like this.
        let total = Usage { blobs: 2, bytes: 20 };
        let entry = encode_mailbox_usage(&MailboxUsage { total, oldest: Millis(1), first_sender: None });
        let mut stored = Stored::default();
        stored.0.insert(Bytes::copy_from_slice(&mailbox_usage_key(MAILBOX)), Bytes::copy_from_slice(&entry));
        let usage = Bytes::copy_from_slice(&encode_usage(total));
        stored.0.insert(Bytes::copy_from_slice(&sender_usage_key(MAILBOX, A)), usage);
        assert_eq!((stored.blobs(A), stored.blobs(B)), ((2, 2), (2, 0)));
        stored.add(A);
        stored.add(B);
        assert_eq!((stored.blobs(A), stored.blobs(B)), ((4, 3), (4, 1)));
        for sender in [A, B, A, A] {
            stored.remove(sender);
        }
        assert_eq!(stored.0.len(), 0, "{:?}", stored.0);
    }

    #[test]
    fn a_sender_without_blobs_cannot_remove_one() {
        let mut stored = Stored::default();
        stored.add(A);
        let mut stage = Stage::new(&stored);
        let counts = Counts::of(&stage, MAILBOX, B).unwrap();
        assert!(matches!(counts.remove(&mut stage, 10), Err(StoreError::Read { .. })));
    }
}
