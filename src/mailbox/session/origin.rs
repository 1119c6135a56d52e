//! Who a client is, as far as rates and quotas are concerned.

use crate::domain::mailbox::SenderKey;
use crate::security::address::AddressKey;
use crate::security::ed25519::PublicKey;
use crate::security::limiter::DigestKey;
use crate::security::subject::Subject;

/// What the relay knows for certain about a client.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Origin {
    /// Its address.
    pub address: AddressKey,
    /// The key that it has proven.
    pub key: Option<PublicKey>,
    /// The subject of its token.
    pub subject: Option<Subject>,
}

impl Origin {
    /// Returns the sender for which its blobs count. All keys and addresses of one subject are a single sender.
    pub(in crate::mailbox) fn sender(&self) -> SenderKey {
        let known = self.subject.as_ref().map(Subject::key).or_else(|| self.key_digest());
        SenderKey(known.unwrap_or_else(|| DigestKey::of_address(self.address)).0)
    }

    /// Returns the key of its rate. Anybody may give any name, so without a proven key, a name counts within its sender.
    pub(in crate::mailbox) fn bucket(&self, name: &str) -> DigestKey {
        self.key_digest().unwrap_or_else(|| DigestKey::of(&[b"name", &self.sender().0, name.as_bytes()]))
    }

    pub(in crate::mailbox) fn key_digest(&self) -> Option<DigestKey> {
        self.key.map(|key| DigestKey::of_key(&key.0))
    }
}
