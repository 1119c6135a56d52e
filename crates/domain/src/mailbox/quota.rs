//! Storage quotas: for one mailbox, for one sender in a mailbox, and for the whole store.

/// Bytes charged for a blob besides its body: index entries and their keys, header and receipt, and RocksDB's overhead
/// for each. This is about the real size with the clients in use.
pub const BLOB_OVERHEAD_BYTES: u64 = 512;

/// Bytes charged for a blob whose body has `body_bytes`.
#[must_use]
pub fn charge(body_bytes: usize) -> u64 {
    body_bytes as u64 + BLOB_OVERHEAD_BYTES
}

/// Number and charged bytes of the blobs in a mailbox, of a sender, or in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Number of blobs.
    pub blobs: u64,
    /// The sum of their charges: see [`charge`].
    pub bytes: u64,
}

impl Usage {
    /// Adds one blob.
    #[must_use]
    pub fn plus(self, charge: u64) -> Self {
        Self { blobs: self.blobs.saturating_add(1), bytes: self.bytes.saturating_add(charge) }
    }

    /// The smaller number of blobs, and the smaller number of bytes.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        Self { blobs: self.blobs.min(other.blobs), bytes: self.bytes.min(other.bytes) }
    }

    /// Removes one blob; `None` if fewer blobs or bytes are in use.
    #[must_use]
    pub fn minus(self, charge: u64) -> Option<Self> {
        Some(Self { blobs: self.blobs.checked_sub(1)?, bytes: self.bytes.checked_sub(charge)? })
    }
}

impl std::ops::Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { blobs: self.blobs.saturating_add(other.blobs), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

/// Limits on stored blobs (`None` means no limit), and the usage of the sender's address, which the store does not
/// know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// Blobs in one mailbox.
    pub blobs: Option<u64>,
    /// Bytes in one mailbox.
    pub bytes: Option<u64>,
    /// Blobs of one sender in one mailbox.
    pub sender_blobs: Option<u64>,
    /// Bytes of one sender in one mailbox.
    pub sender_bytes: Option<u64>,
    /// Bytes in the whole store.
    pub total_bytes: u64,
    /// Blobs that the sender's address has stored in the mailbox, the new one included. Some may be gone, so they count
    /// for no more than the mailbox holds. The limits of one sender apply to them too.
    pub address: Usage,
}

impl Quota {
    /// No limits.
    pub const UNLIMITED: Self = Self {
        blobs: None,
        bytes: None,
        sender_blobs: None,
        sender_bytes: None,
        total_bytes: u64::MAX,
        address: Usage { blobs: 0, bytes: 0 },
    };

    /// Returns the quota that this usage exceeds, if any.
    #[must_use]
    pub fn exceeded_by(&self, mailbox: Usage, sender: Usage, total: Usage) -> Option<QuotaExceeded> {
        if total.bytes > self.total_bytes {
            Some(QuotaExceeded::Store)
        } else if exceeds(mailbox, self.blobs, self.bytes) {
            Some(QuotaExceeded::Mailbox)
        } else if self.is_share_exceeded(sender) || self.is_share_exceeded(self.address.min(mailbox)) {
            Some(QuotaExceeded::Sender)
        } else {
            None
        }
    }

    /// Whether this usage exceeds the limits of one sender.
    #[must_use]
    pub fn is_share_exceeded(&self, sender: Usage) -> bool {
        exceeds(sender, self.sender_blobs, self.sender_bytes)
    }
}

fn exceeds(used: Usage, blobs: Option<u64>, bytes: Option<u64>) -> bool {
    blobs.is_some_and(|limit| used.blobs > limit) || bytes.is_some_and(|limit| used.bytes > limit)
}

/// The quota or storage that is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum QuotaExceeded {
    /// The mailbox.
    Mailbox,
    /// The sender's quota in the mailbox.
    Sender,
    /// The store.
    Store,
    /// The disk: only its reserve is free.
    Disk,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_exceeded_only_above_its_limits() {
        let used = Usage { blobs: 3, bytes: 100 };
        let empty = Usage::default();
        let exceeded = |quota: Quota| quota.exceeded_by(used, used, used);
        assert_eq!(exceeded(Quota::UNLIMITED), None);
        assert_eq!(exceeded(Quota { blobs: Some(3), bytes: Some(100), ..Quota::UNLIMITED }), None);
        assert_eq!(exceeded(Quota { blobs: Some(2), ..Quota::UNLIMITED }), Some(QuotaExceeded::Mailbox));
        assert_eq!(exceeded(Quota { bytes: Some(99), ..Quota::UNLIMITED }), Some(QuotaExceeded::Mailbox));
        assert_eq!(exceeded(Quota { sender_blobs: Some(2), ..Quota::UNLIMITED }), Some(QuotaExceeded::Sender));
        assert_eq!(exceeded(Quota { sender_bytes: Some(99), ..Quota::UNLIMITED }), Some(QuotaExceeded::Sender));
        assert_eq!(exceeded(Quota { total_bytes: 99, ..Quota::UNLIMITED }), Some(QuotaExceeded::Store));
        assert_eq!(Quota { blobs: Some(2), ..Quota::UNLIMITED }.exceeded_by(empty, used, used), None);
    }

    #[test]
    fn an_address_counts_for_no_more_than_the_mailbox_holds() {
        let quota = Quota { sender_blobs: Some(2), address: Usage { blobs: 9, bytes: 900 }, ..Quota::UNLIMITED };
        let exceeded = |blobs| quota.exceeded_by(Usage { blobs, bytes: 0 }, Usage::default(), Usage::default());
        assert_eq!([exceeded(2), exceeded(3)], [None, Some(QuotaExceeded::Sender)]);
    }

    #[test]
    fn usage_never_drops_below_zero() {
        let one = Usage::default().plus(charge(10));
        assert_eq!(one.minus(charge(10)), Some(Usage::default()));
        assert_eq!(Usage::default().minus(charge(10)), None);
        assert_eq!(one.minus(charge(11)), None);
    }
}
