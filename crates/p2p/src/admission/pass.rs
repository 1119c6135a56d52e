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
use waystation_security::signer::Signer;
use waystation_security::subject_limits::SubjectLimits;

/// Precedes the token that a peer signs, so that the signature is good for nothing else.
const SIGNED_PREFIX: &str = "waystation-peer:";

/// The user to whom a peer id belongs, and how long it may use each service.
#[derive(Debug, Clone, Copy)]
pub struct Pass {
    pub subject: DigestKey,
    /// The expiry for each of [`Service::ALL`], so that a token for one service does not prolong another.
    pub until: [Millis; Service::ALL.len()],
    /// The key of the token for each service. These follow the expiries in a record, and release 0.5.0 writes none.
    pub signers: [Signer; Service::ALL.len()],
    /// The limits of the token for each service. These follow the keys in a record, if any of them is set.
    pub limits: [SubjectLimits; Service::ALL.len()],
}

impl Pass {
    /// Returns a pass that allows nothing yet.
    pub fn new(subject: DigestKey) -> Self {
        Self { subject, until: Default::default(), signers: Default::default(), limits: Default::default() }
    }

    /// Reads a pass, without the services whose key has been withdrawn.
    pub fn decode(record: &SharedRecord, is_withdrawn: impl Fn(Signer, Millis) -> bool) -> Option<Self> {
        let mut value = &record.value[..];
        let mut until = Service::ALL.map(|_| Millis(value.try_get_u64().unwrap_or_default()));
        let mut signers = Service::ALL.map(|_| Signer(value.try_get_u64().unwrap_or_default()));
        let limits =
            Service::ALL.map(|_| SubjectLimits(std::array::from_fn(|_| value.try_get_u64().unwrap_or_default())));
        for (until, signer) in until.iter_mut().zip(&mut signers) {
            if is_withdrawn(*signer, Millis(record.version)) {
                (*until, *signer) = (Millis(0), Signer::UNKNOWN);
            }
        }
        Some(Self { subject: DigestKey::from_hex(&record.tag)?, until, signers, limits })
    }

    /// Allows a service until `expires`. Only a token of another key, or with other limits, can shorten the pass. It
    /// replaces the former one, so that the peer stays when that key is withdrawn, and gains no time from it.
    pub fn allow(&mut self, service: Service, expires: Millis, signer: Signer, limits: SubjectLimits) {
        let at = service as usize;
        let is_alike = (self.signers[at], self.limits[at]) == (signer, limits);
        self.until[at] = if is_alike { expires.max(self.until[at]) } else { expires };
        (self.signers[at], self.limits[at]) = (signer, limits);
    }

    /// Returns the record that replaces `known`. It lasts at least as long, or a stale copy would win in the end.
    pub fn encode(&self, peer: &PeerId, known: Option<&SharedRecord>, now: Millis) -> SharedRecord {
        let (version, expires) = known.map_or((0, 0), |known| (known.version, known.expires_ms));
        let numbers = self.until.map(|until| until.0).into_iter().chain(self.signers.map(|signer| signer.0));
        let limits = self.limits.iter().any(|limits| !limits.is_empty()).then_some(self.limits);
        let numbers = numbers.chain(limits.into_iter().flatten().flat_map(|limits| limits.0));
        SharedRecord {
            kind: SharedKind::PeerPass.into(),
            id: peer.to_base58(),
            tag: hex_of(self.subject),
            value: numbers.flat_map(u64::to_be_bytes).collect(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_ends_with_the_key_of_its_latest_token() {
        let (old, new, peer) = (Signer(1), Signer(2), PeerId::random());
        let (mut pass, limits) = (Pass::new(DigestKey([1; 16])), SubjectLimits::default());
        Service::ALL.into_iter().for_each(|service| pass.allow(service, Millis(900), old, limits));
        pass.allow(Service::Mailbox, Millis(100), new, limits);
        pass.allow(Service::Mailbox, Millis(50), new, limits);
        let mut record = pass.encode(&peer, None, Millis(1));
        let left = Pass::decode(&record, |signer, _| signer == old).unwrap();
        assert_eq!(left.services(Millis(1)), ServiceSet::of(|service| service == Service::Mailbox));
        assert_eq!(left.next_expiry(Millis(1)), Some(Millis(100)));
        // Release 0.5.0 reads and writes only this part.
        record.value.truncate(8 * Service::ALL.len());
        assert_eq!(Pass::decode(&record, |signer, _| signer == old).unwrap().until, pass.until);
    }

    #[test]
    fn limits_last_no_longer_than_their_token() {
        let (mut pass, raised) = (Pass::new(DigestKey([1; 16])), "connections=500".parse().unwrap());
        Service::ALL.into_iter().for_each(|service| pass.allow(service, Millis(900), Signer(1), Default::default()));
        pass.allow(Service::P2p, Millis(100), Signer(1), raised);
        let read = Pass::decode(&pass.encode(&PeerId::random(), None, Millis(1)), |_, _| false).unwrap();
        assert_eq!((read.limits, read.limits[Service::P2p as usize]), (pass.limits, raised));
        assert_eq!(read.services(Millis(100)), ServiceSet::of(|service| service != Service::P2p));
    }
}
