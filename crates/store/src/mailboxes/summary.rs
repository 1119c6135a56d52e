//! Sums up one mailbox for an operator, without reading any blob's body.

use super::Moment;
use super::entries::{Message, decode_message};
use crate::StoreError;
use crate::stage::{Family, Scan, prefix_end};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{MailboxKey, SenderKey, Usage};

/// What a mailbox holds that has not expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Summary {
    /// Its blobs.
    pub waiting: Usage,
    /// When the oldest of them was stored.
    pub oldest: Option<Millis>,
    /// How many of them are marked as delivered.
    pub delivered: u64,
    /// How many of them are of the given senders.
    pub of_senders: u64,
    /// The number of its tombstones.
    pub tombstones: u64,
    /// Whether the reading has ended at its limit, so that the mailbox may hold more.
    pub is_partial: bool,
}

impl Summary {
    pub(crate) fn add_blob(&mut self, stored: Millis, charge: u64, is_delivered: bool, is_of_senders: bool) {
        self.waiting = self.waiting.plus(charge);
        self.oldest = Some(self.oldest.map_or(stored, |oldest| oldest.min(stored)));
        self.delivered += u64::from(is_delivered);
        self.of_senders += u64::from(is_of_senders);
    }
}

/// See [`Mailboxes::summary`](super::Mailboxes::summary).
pub(super) fn read(
    database: &dyn Scan,
    mailbox: MailboxKey,
    senders: &[SenderKey],
    limit: usize,
    at: Moment,
) -> Result<Summary, StoreError> {
    let (mut summary, mut scanned) = (Summary::default(), 0);
    database.scan(Family::Messages, &mailbox.0, prefix_end(&mailbox.0).as_deref(), &mut |_, value| {
        match decode_message(value)? {
            entry if entry.is_expired(&at) => {}
            Message::Live(live) => {
                summary.add_blob(live.position.id.time(), live.charge, live.delivered, senders.contains(&live.from));
            }
            Message::Tombstone(_) => summary.tombstones += 1,
            Message::Forwarded(_) => {}
        }
        scanned += 1;
        summary.is_partial = scanned >= limit;
        Ok(!summary.is_partial)
    })?;
    Ok(summary)
}
