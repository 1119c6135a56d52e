//! Checks that every backend makes before a call reaches its data.

use super::{
    MAX_BODY_BYTES, MAX_DESTINATION_BYTES, MAX_HEADER_BYTES, MAX_MESSAGES, MAX_PAGE_BLOB_BYTES, MAX_PAGE_BLOBS,
    MAX_RECEIPT_BYTES, Moment, NewBlob, PageLimit,
};
use crate::StoreError;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::offload::expiry_tolerance;

impl PageLimit {
    /// The same limits, within those of the store.
    pub(crate) fn clamped(self) -> Self {
        Self { blobs: self.blobs.clamp(1, MAX_PAGE_BLOBS), bytes: self.bytes.min(MAX_PAGE_BLOB_BYTES) }
    }

    /// Whether a page that holds this much is complete.
    pub(super) fn is_reached(self, blobs: usize, bytes: usize) -> bool {
        blobs >= self.clamped().blobs || (blobs > 0 && bytes >= self.clamped().bytes)
    }
}

/// Checks the number of messages in a call against the limit.
pub(crate) fn check_messages<T>(messages: &[T]) -> Result<(), StoreError> {
    match messages.len() {
        0..=MAX_MESSAGES => Ok(()),
        messages => Err(StoreError::TooManyMessages { messages, max: MAX_MESSAGES }),
    }
}

/// Checks the number of mailboxes in a call against the limit.
pub(crate) fn check_mailboxes(mailboxes: &[MailboxKey]) -> Result<(), StoreError> {
    match mailboxes.len() {
        0..=MAX_PAGE_BLOBS => Ok(()),
        mailboxes => Err(StoreError::TooManyMailboxes { mailboxes, max: MAX_PAGE_BLOBS }),
    }
}

/// Checks a blob against the size limits.
pub(crate) fn check_sizes(header: &[u8], receipt: &[u8], body: &[u8]) -> Result<(), StoreError> {
    for (part, bytes, max) in [
        ("body", body.len(), MAX_BODY_BYTES),
        ("header", header.len(), MAX_HEADER_BYTES),
        ("receipt", receipt.len(), MAX_RECEIPT_BYTES),
    ] {
        if bytes > max {
            return Err(StoreError::BlobTooLarge { part, bytes, max });
        }
    }
    Ok(())
}

/// Checks the name of another store against its limit.
pub(crate) fn check_destination(destination: &[u8]) -> Result<(), StoreError> {
    match destination.len() {
        0..=MAX_DESTINATION_BYTES => Ok(()),
        bytes => Err(StoreError::BlobTooLarge { part: "destination", bytes, max: MAX_DESTINATION_BYTES }),
    }
}

/// Whether the clock was set back since a blob got an id with the time `last`.
pub(crate) fn is_clock_behind(last: Millis, at: Moment) -> bool {
    // Less than a lifetime after 1970, the clock was not set back, but is not set yet.
    at.horizon > Millis(0) && last.since(at.now) > expiry_tolerance(at.lifetime())
}

/// Returns the individual expiry time of a new blob, or `None` if it simply expires by age. A blob needs one if its
/// sender asked for a shorter lifetime. It also needs one if the clock was set back, because its timestamp is then in
/// the future and it would live too long.
pub(crate) fn own_expiry(blob: &NewBlob, is_clock_behind: bool, at: Moment) -> Option<Millis> {
    let shorter = blob.lifetime.filter(|lifetime| *lifetime < at.lifetime());
    shorter.or(is_clock_behind.then(|| at.lifetime())).map(|lifetime| at.now.plus(lifetime))
}
