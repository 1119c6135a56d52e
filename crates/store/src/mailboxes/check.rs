//! Consistency check of the mailboxes: decodes every entry, and compares the counts with the entries that they count.

use bytes::Bytes;

use super::entries::{Message, decode_message};
use super::layout::{
    TOTALS, Totals, corrupt, decode_age, decode_blob, decode_blob_expiry_key, decode_blob_key, decode_mailbox_usage,
    decode_message_key, decode_tombstone_expiry_key, decode_totals, decode_usage,
};
use crate::StoreError;
use crate::stage::Family;
use waystation_domain::mailbox::Usage;

/// The sums of all entries read so far. The counts can be checked once every entry of every family was read.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// Blobs.
    pub(crate) blobs: u64,
    /// Mailboxes that hold blobs.
    pub(crate) mailboxes: u64,
    blobs_by_age: u64,
    live: u64,
    tombstones: u64,
    tombstones_by_expiry: u64,
    with_expiry: u64,
    blobs_by_expiry: u64,
    forwarded: u64,
    forwarding_by_mailbox: u64,
    mailbox_usage: Usage,
    sender_usage: Usage,
    charged: u64,
    totals: Totals,
}

impl Audit {
    /// Reads an entry.
    ///
    /// # Errors
    /// If the entry cannot be decoded.
    pub(crate) fn read_entry(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        match family {
            Family::Records | Family::RecordsByExpiry => {}
            Family::Blobs => {
                decode_blob_key(key)?;
                decode_blob(Bytes::copy_from_slice(value))?;
                self.blobs += 1;
            }
            Family::Messages => {
                decode_message_key(key)?;
                match decode_message(value)? {
                    Message::Live(live) => {
                        self.live += 1;
                        self.with_expiry += u64::from(live.expires.is_some());
                        self.charged = self.charged.saturating_add(live.charge);
                    }
                    Message::Tombstone(_) => self.tombstones += 1,
                    Message::Forwarded(_) => {
                        self.tombstones += 1;
                        self.forwarded += 1;
                    }
                }
            }
            Family::BlobsByAge => {
                decode_age(key, value)?;
                self.blobs_by_age += 1;
            }
            Family::TombstonesByExpiry => {
                decode_tombstone_expiry_key(key)?;
                self.tombstones_by_expiry += 1;
            }
            Family::Usage => self.count(key, value)?,
            Family::BlobsByExpiry => {
                decode_blob_expiry_key(key)?;
                self.blobs_by_expiry += 1;
            }
            Family::ForwardingByMailbox => {
                decode_message_key(key)?;
                self.forwarding_by_mailbox += 1;
            }
        }
        Ok(())
    }

    fn count(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        match key.len() {
            _ if key == TOTALS => self.totals = decode_totals(value)?,
            32 => {
                let usage = decode_mailbox_usage(value)?;
                self.mailboxes += u64::from(usage.total.blobs > 0);
                self.mailbox_usage = self.mailbox_usage + usage.total;
                if let Some((_, first)) = usage.first_sender {
                    self.sender_usage = self.sender_usage + first;
                }
            }
            48 => self.sender_usage = self.sender_usage + decode_usage(value)?,
            _ => return Err(corrupt("a key of a count")),
        }
        Ok(())
    }

    /// Returns the counts that do not match, one line each.
    pub(crate) fn mismatches(&self) -> Vec<String> {
        let Totals { used, tombstones, .. } = self.totals;
        let mut lines = Vec::new();
        for (what, found, counted) in [
            ("blobs in the order by age", self.blobs_by_age, self.blobs),
            ("messages of blobs", self.live, self.blobs),
            ("blobs by the totals", used.blobs, self.blobs),
            ("blobs by the counts of mailboxes", self.mailbox_usage.blobs, self.blobs),
            ("blobs by the counts of senders", self.sender_usage.blobs, self.blobs),
            ("bytes by the counts of mailboxes", self.mailbox_usage.bytes, used.bytes),
            ("bytes by the counts of senders", self.sender_usage.bytes, used.bytes),
            ("bytes by the messages of blobs", self.charged, used.bytes),
            ("blobs in the order by expiry", self.blobs_by_expiry, self.with_expiry),
            ("forwarding entries by mailbox", self.forwarding_by_mailbox, self.forwarded),
            ("tombstones by the totals", tombstones, self.tombstones),
            ("tombstones in the order by expiry", self.tombstones_by_expiry, self.tombstones),
        ] {
            if found != counted {
                lines.push(format!("{what}: {found}, where {counted} are right"));
            }
        }
        lines
    }
}
