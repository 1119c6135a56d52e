//! The subject of a token, which is a user of the application, as the services see it.

use std::num::NonZeroU32;
use std::sync::Arc;

use super::limiter::{DigestKey, KeyedLimiter, RateLimited};

/// A user whose token was admitted. It prints without the claim `sub`, so no log shows the name.
#[derive(Clone)]
pub struct Subject {
    key: DigestKey,
    name: Arc<str>,
    messages: Arc<KeyedLimiter<DigestKey>>,
}

impl Subject {
    /// Returns the subject of this name. `messages` limits the messages of all subjects at this node.
    #[must_use]
    pub fn new(name: &str, messages: Arc<KeyedLimiter<DigestKey>>) -> Self {
        Self { key: DigestKey::of_subject(name), name: name.into(), messages }
    }

    /// The name, for an operator who asks for it.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.name
    }

    /// The key under which its rates and quotas are counted.
    #[must_use]
    pub fn key(&self) -> DigestKey {
        self.key
    }

    /// Takes one mailbox message or vault request from its budget.
    ///
    /// # Errors
    /// The time until the next one passes.
    pub fn charge_message(&self) -> Result<(), RateLimited> {
        self.messages.check(self.key)
    }

    /// Takes several messages from its budget, as [`KeyedLimiter::check_up_to`] does.
    ///
    /// # Errors
    /// The time until they pass.
    pub fn charge_messages(&self, messages: NonZeroU32) -> Result<NonZeroU32, RateLimited> {
        self.messages.check_up_to(self.key, messages)
    }
}

impl std::fmt::Debug for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Subject(…)")
    }
}
