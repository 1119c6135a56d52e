//! What senders and recipients were told, and which promises that breaks.
//!
//! A mailbox is delivered in the order of storing. So when a blob arrives, its connection must already have had each
//! blob that was answered `Stored` before this one was first sent, unless the recipient has acknowledged that. A blob
//! that is missed so was skipped if it arrives later, and is lost otherwise.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;

use crate::mailbox::torture::load::RECIPIENTS;

#[derive(Debug, Default)]
struct Message {
    recipient: usize,
    /// The number of messages for the recipient that were answered `Stored` when this one was first sent.
    after: usize,
    is_stored: bool,
    is_acknowledged: bool,
    /// Whether a later answer has proven the acknowledgment.
    is_deleted: bool,
}

/// The labels of the messages for which a promise was broken.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub lost: BTreeSet<String>,
    pub skipped: BTreeSet<String>,
    /// Delivered after a proven acknowledgment.
    pub returned: BTreeSet<String>,
    /// Delivered twice on one connection.
    pub doubled: BTreeSet<String>,
}

/// What one connection of a recipient has had.
#[derive(Default)]
pub struct Reader {
    seen: HashSet<String>,
    /// The number of stored messages that were looked for.
    checked: usize,
}

/// All messages by their labels.
#[derive(Default)]
pub struct Ledger {
    messages: HashMap<String, Message>,
    /// The labels for each recipient, in the order of their first `Stored`.
    stored: [Vec<String>; RECIPIENTS],
    /// The number of answers `Failed`.
    pub failed: usize,
    pub faults: Faults,
}

impl Ledger {
    /// A message is about to be sent, or repeated.
    pub fn sends(&mut self, label: &str, recipient: usize) {
        let after = self.stored[recipient].len();
        self.messages.entry(label.to_owned()).or_insert(Message { recipient, after, ..Message::default() });
    }

    /// `Stored` was read.
    pub fn stored(&mut self, label: &str) {
        let message = self.messages.get_mut(label).unwrap();
        if !std::mem::replace(&mut message.is_stored, true) {
            self.stored[message.recipient].push(label.to_owned());
        }
    }

    /// The number of different messages that were answered `Stored`.
    pub fn stored_count(&self) -> usize {
        self.stored.iter().map(Vec::len).sum()
    }

    /// A blob has arrived on a connection of `recipient`.
    pub fn came(&mut self, reader: &mut Reader, recipient: usize, label: &str) {
        let message = &self.messages[label];
        assert_eq!(message.recipient, recipient, "{label} came to another recipient");
        if message.is_deleted {
            self.faults.returned.insert(label.to_owned());
        }
        if !reader.seen.insert(label.to_owned()) {
            self.faults.doubled.insert(label.to_owned());
        }
        self.faults.skipped.extend(self.faults.lost.take(label));
        let earlier = self.stored[recipient].get(reader.checked..message.after).unwrap_or_default();
        let is_missed = |label: &&String| !reader.seen.contains(*label) && !self.messages[*label].is_acknowledged;
        self.faults.lost.extend(earlier.iter().filter(is_missed).cloned());
        reader.checked = reader.checked.max(message.after);
    }

    /// Its acknowledgment is about to be sent.
    pub fn acknowledges(&mut self, label: &str) {
        self.messages.get_mut(label).unwrap().is_acknowledged = true;
    }

    /// An answer has proven that these are deleted.
    pub fn deleted(&mut self, labels: Vec<String>) {
        labels.iter().for_each(|label| self.messages.get_mut(label).unwrap().is_deleted = true);
    }
}

impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let deleted = self.messages.values().filter(|message| message.is_deleted).count();
        let Faults { lost, skipped, returned, doubled } = &self.faults;
        let [lost, skipped, returned, doubled] = [lost, skipped, returned, doubled].map(BTreeSet::len);
        write!(f, "{} stored, {deleted} acknowledged, {} answers Failed; ", self.stored_count(), self.failed)?;
        write!(f, "{lost} lost, {returned} returned, {skipped} skipped, {doubled} delivered twice")
    }
}

#[test]
fn the_ledger_notices_each_kind_of_fault() {
    let (mut ledger, mut reader) = (Ledger::default(), Reader::default());
    for label in ["lost", "skipped", "returned", "doubled"] {
        ledger.sends(label, 0);
        ledger.stored(label);
    }
    for label in ["returned", "doubled", "doubled"] {
        ledger.came(&mut reader, 0, label);
    }
    ledger.acknowledges("returned");
    ledger.deleted(vec!["returned".to_owned()]);
    let mut next = Reader::default();
    for label in ["skipped", "returned"] {
        ledger.came(&mut next, 0, label);
    }
    let [lost, skipped, returned, doubled] =
        ["lost", "skipped", "returned", "doubled"].map(|label| BTreeSet::from([label.to_owned()]));
    assert_eq!(ledger.faults, Faults { lost, skipped, returned, doubled });
}
