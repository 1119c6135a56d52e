//! Identifies the key that has signed a token, so that whatever the token has admitted can end with that key.

use std::sync::Arc;

use waystation_domain::clock::Millis;
use waystation_domain::digest;

/// Tells whether a key has been withdrawn. It is also given a time at which some node accepted the key, because a node
/// that has not fetched its issuer's keys since then cannot know.
pub type IsWithdrawn = Arc<dyn Fn(Signer, Millis) -> bool + Send + Sync>;

/// A short digest of a key, which is the same on all nodes and may be stored. The first byte is 0 for a shared secret,
/// and otherwise counts the issuers from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Signer(pub u64);

impl Signer {
    /// Stands for a key of which nothing is known, and which is therefore never withdrawn.
    pub const UNKNOWN: Self = Self(0);

    /// The signer for a shared secret.
    #[must_use]
    pub fn of_secret(secret: &[u8]) -> Self {
        Self::new(0, secret)
    }

    /// The signer for a public key of the issuer with this index.
    pub(super) fn of_public_key(issuer: usize, key: &[u8]) -> Self {
        Self::new(u8::try_from(issuer + 1).unwrap_or(u8::MAX), key)
    }

    fn new(first: u8, key: &[u8]) -> Self {
        let digest = digest(&[b"signer of tokens", key]);
        Self(digest.iter().take(7).fold(first.into(), |all, byte| (all << 8) | u64::from(*byte)))
    }

    /// The index of the issuer whose public key this is; `None` for a secret.
    #[must_use]
    pub fn issuer(self) -> Option<usize> {
        usize::from(self.0.to_be_bytes()[0]).checked_sub(1)
    }
}
