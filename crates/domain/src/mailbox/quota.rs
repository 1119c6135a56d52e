//! Storage quotas: for one mailbox, for one sender in a mailbox, and for the whole store.

use crate::fair_share;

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
    /// More than any sender can hold.
    pub const MAX: Self = Self { blobs: u64::MAX, bytes: u64::MAX };

    /// Adds one blob.
    #[must_use]
    pub fn plus(self, charge: u64) -> Self {
        Self { blobs: self.blobs.saturating_add(1), bytes: self.bytes.saturating_add(charge) }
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

impl std::ops::Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { blobs: self.blobs.saturating_sub(other.blobs), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl std::iter::Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(usages: I) -> Self {
        usages.fold(Self::default(), |sum, usage| sum + usage)
    }
}

/// Limits on stored blobs. `None` means no limit.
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
}

impl Quota {
    /// No limits.
    pub const UNLIMITED: Self =
        Self { blobs: None, bytes: None, sender_blobs: None, sender_bytes: None, total_bytes: u64::MAX };

    /// Returns the quota that this usage exceeds, if any.
    #[must_use]
    pub fn exceeded_by(&self, mailbox: Usage, sender: Usage, total: Usage) -> Option<QuotaExceeded> {
        if total.bytes > self.total_bytes {
            Some(QuotaExceeded::Store)
        } else if self.is_mailbox_exceeded(mailbox) {
            Some(QuotaExceeded::Mailbox)
        } else if self.is_share_exceeded(sender) {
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

    /// Lowers the limits of the mailbox by the rule of [`fair_share`], for a sender who already has `held` in it. They
    /// never fall below the sender's own share, so whoever is alone in a mailbox gets all that the operator allows.
    #[must_use]
    pub fn leaving_room(self, held: Usage) -> Self {
        let lower = |limit: Option<u64>, share: Option<u64>, held| {
            limit.map(|limit| fair_share::ceiling(limit, held).max(share.unwrap_or(limit)).min(limit))
        };
        let blobs = lower(self.blobs, self.sender_blobs, held.blobs);
        Self { blobs, bytes: lower(self.bytes, self.sender_bytes, held.bytes), ..self }
    }

    /// Whether a mailbox with this usage exceeds its limits.
    #[must_use]
    pub fn is_mailbox_exceeded(&self, mailbox: Usage) -> bool {
        exceeds(mailbox, self.blobs, self.bytes)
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
    fn the_last_tenth_of_a_mailbox_is_kept_for_light_senders_unless_a_share_includes_it() {
        let limits = |share: Option<u64>, held: u64| {
            let quota = Quota { blobs: Some(100), sender_blobs: share, ..Quota::UNLIMITED };
            let in_bytes = Quota { bytes: Some(100), sender_bytes: share, ..Quota::UNLIMITED };
            let held = Usage { blobs: held, bytes: held };
            assert_eq!(quota.leaving_room(held).blobs, in_bytes.leaving_room(held).bytes);
            quota.leaving_room(held).blobs.unwrap()
        };
        assert_eq!([0, 3, 40].map(|held| limits(Some(50), held)), [100, 97, 90]);
        assert_eq!([Some(95), Some(100), None].map(|share| limits(share, 40)), [95, 100, 100]);
    }

    #[test]
    fn usage_never_drops_below_zero() {
        let one = Usage::default().plus(charge(10));
        assert_eq!(one.minus(charge(10)), Some(Usage::default()));
        assert_eq!(Usage::default().minus(charge(10)), None);
        assert_eq!(one.minus(charge(11)), None);
    }
}
