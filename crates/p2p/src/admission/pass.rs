//! A *pass*: the replicated record that admits a peer id. Its id is the peer id, and its tag is the subject's digest in
//! hexadecimal.

use bytes::Buf;
use libp2p::PeerId;
use libp2p::identity::PublicKey;

use crate::rate_limiter::hex_of;
use waystation_cluster::proto::SharedRecord;
use waystation_cluster::replicated_records::SharedKind;
use waystation_config::{Service, ServiceSet};
use waystation_domain::clock::Millis;
use waystation_security::limiter::DigestKey;

/// Precedes the token that a peer signs, so that the signature is good for nothing else.
const SIGNED_PREFIX: &str = "waystation-peer:";

/// The user to whom a peer id belongs, and how long it may use each service.
#[derive(Debug, Clone, Copy)]
pub struct Pass {
    pub subject: DigestKey,
    /// The expiry for each of [`Service::ALL`], so that a token for one service does not prolong another.
    pub until: [Millis; Service::ALL.len()],
}

impl Pass {
    pub fn decode(record: &SharedRecord) -> Option<Self> {
        let mut value = &record.value[..];
        let until = Service::ALL.map(|_| Millis(value.try_get_u64().unwrap_or_default()));
        Some(Self { subject: DigestKey::from_hex(&record.tag)?, until })
    }

    /// Returns the record that replaces `known`. It lasts at least as long, or a stale copy would win in the end.
    pub fn encode(&self, peer: &PeerId, known: Option<&SharedRecord>, now: Millis) -> SharedRecord {
        let (version, expires) = known.map_or((0, 0), |known| (known.version, known.expires_ms));
        SharedRecord {
            kind: SharedKind::PeerPass.into(),
            id: peer.to_base58(),
            tag: hex_of(self.subject),
            value: self.until.iter().flat_map(|until| until.0.to_be_bytes()).collect(),
            version: now.0.max(version.saturating_add(1)),
            expires_ms: self.until.iter().fold(expires, |latest, until| latest.max(until.0)),
        }
    }

    pub fn services(&self, now: Millis) -> ServiceSet {
        ServiceSet::of(|service| now < self.until[service as usize])
    }

    /// When the next service expires; `None` if all have.
    pub fn next_expiry(&self, now: Millis) -> Option<Millis> {
        self.until.into_iter().filter(|until| now < *until).min()
    }
}

/// Whether the key of `peer` has signed this token. `key` is libp2p's message `PublicKey`, for an id that is only a
/// hash of its key.
#[must_use]
pub fn is_signed_by(peer: &PeerId, key: Option<&[u8]>, token: &str, signature: &[u8]) -> bool {
    let message = format!("{SIGNED_PREFIX}{token}");
    PublicKey::try_decode_protobuf(key.unwrap_or(peer.as_ref().digest()))
        .is_ok_and(|key| key.to_peer_id() == *peer && key.verify(message.as_bytes(), signature))
}
