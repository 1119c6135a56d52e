//! The *subject* of an admitted token: the user of the application, to whom rate limits and quotas apply across all
//! devices. The services get a [`Subject`] and never see the token.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::limiter::{DigestKey, KeyedLimiter, RateLimited};
use super::subject_limits::SubjectLimits;

/// The longest claim `sub`, in bytes. OpenID Connect allows 255.
pub const MAX_SUBJECT_BYTES: usize = 256;

/// A user whose token was admitted. The `Debug` form hides the user's name, so that it cannot appear in logs.
///
/// Clones share their limits, so that a renewed token reaches every service of its connection.
#[derive(Clone)]
pub struct Subject(Arc<Shared>);

struct Shared {
    key: DigestKey,
    name: String,
    messages: Arc<KeyedLimiter<DigestKey>>,
    /// The limits of the newest token that the services need, or zero.
    message_rate: AtomicU32,
    storage_bytes: AtomicU64,
}

impl Subject {
    /// Returns the subject of this name. `messages` limits the messages of all subjects at this node.
    #[must_use]
    pub fn new(name: String, limits: &SubjectLimits, messages: Arc<KeyedLimiter<DigestKey>>) -> Self {
        Self::with_key(DigestKey::of_subject(&name), name, limits, messages)
    }

    /// Returns a subject of which only the digest is known. Its name is empty.
    #[must_use]
    pub fn unnamed(key: DigestKey, limits: &SubjectLimits, messages: Arc<KeyedLimiter<DigestKey>>) -> Self {
        Self::with_key(key, String::new(), limits, messages)
    }

    fn with_key(key: DigestKey, name: String, limits: &SubjectLimits, messages: Arc<KeyedLimiter<DigestKey>>) -> Self {
        let this = Self(Arc::new(Shared { key, name, messages, message_rate: 0.into(), storage_bytes: 0.into() }));
        this.set_limits(limits);
        this
    }

    /// Applies the limits of a newer token.
    pub fn set_limits(&self, limits: &SubjectLimits) {
        self.0.message_rate.store(limits.message_rate().map_or(0, NonZeroU32::get), Ordering::Relaxed);
        self.0.storage_bytes.store(limits.storage_bytes().map_or(0, NonZeroU64::get), Ordering::Relaxed);
    }

    /// The messages in a minute that the token allows, if it sets that limit.
    #[must_use]
    pub fn message_rate(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.0.message_rate.load(Ordering::Relaxed))
    }

    /// The storage quota of the token, if it sets one.
    #[must_use]
    pub fn storage_bytes(&self) -> Option<u64> {
        Some(self.0.storage_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// The name, for an operator who asks for it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0.name
    }

    /// The key under which this subject's rates and quotas are counted.
    #[must_use]
    pub fn key(&self) -> DigestKey {
        self.0.key
    }

    /// Charges one mailbox message or vault request to this subject's rate limit.
    ///
    /// # Errors
    /// If the limit is reached. The error says how long to wait.
    pub fn charge_message(&self) -> Result<(), RateLimited> {
        self.charge_messages(NonZeroU32::MIN).map(drop)
    }

    /// Charges several messages to this subject's rate limit, as [`KeyedLimiter::check_up_to`] does.
    ///
    /// # Errors
    /// If the limit is reached. The error says how long to wait.
    pub fn charge_messages(&self, messages: NonZeroU32) -> Result<NonZeroU32, RateLimited> {
        self.0.messages.check_at(self.0.key, messages, self.message_rate())
    }
}

impl std::fmt::Debug for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Subject(…)")
    }
}
