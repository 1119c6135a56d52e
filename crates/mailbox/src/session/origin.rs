//! Identifies a client for the purposes of rate limits and quotas, using only facts that the client cannot make up.

use waystation_crypto::ed25519::PublicKey;
use waystation_domain::address::AddressKey;
use waystation_domain::mailbox::SenderKey;
use waystation_security::address_digests::AddressDigests;
use waystation_security::limiter::DigestKey;
use waystation_security::subject::Subject;

/// The verified facts about a client.
#[derive(Debug, Clone)]
pub struct Origin {
    /// The client's IP address.
    pub address: AddressKey,
    /// The key that the client has proven, if any.
    pub key: Option<PublicKey>,
    /// The subject of the client's admission token, if any.
    pub subject: Option<Subject>,
}

impl Origin {
    /// Returns the sender to which the client's blobs are charged: its token's subject, or else its proven key, or else
    /// its address.
    pub(crate) fn sender(&self, addresses: &AddressDigests) -> SenderKey {
        SenderKey(self.user().unwrap_or_else(|| addresses.of(self.address)).0)
    }

    /// Returns the key for the client's rate limit: its proven key, or else `name` combined with its subject or
    /// address. Anybody can give any name, so a name alone would let a stranger use up another client's limit.
    pub(crate) fn bucket(&self, name: &str) -> DigestKey {
        self.key_digest().unwrap_or_else(|| {
            let user = self.user().unwrap_or_else(|| DigestKey::of_address(self.address));
            DigestKey::of(&[&user.0, name.as_bytes()])
        })
    }

    fn user(&self) -> Option<DigestKey> {
        self.subject.as_ref().map(Subject::key).or_else(|| self.key_digest())
    }

    pub(crate) fn key_digest(&self) -> Option<DigestKey> {
        self.key.map(|key| DigestKey::of_key(&key.0))
    }
}
