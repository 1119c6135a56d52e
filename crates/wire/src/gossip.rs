//! The encrypted datagram in which nodes of a cluster exchange gossip.
//!
//! ```text
//! magic 2 | version 1 | cluster tag 4 | nonce 12 | message 4 | part 1 | parts 1 | ciphertext | tag 16
//! ```
//!
//! Datagrams are sealed with ChaCha20-Poly1305 (RFC 8439) under a key that only nodes of the cluster have. Everything
//! before the ciphertext is authenticated too. Some networks drop IP fragments, so a long payload is split into parts
//! with the same message number, which [`Reassembler`] reassembles.
//!
//! While the cluster secret is rotated, nodes seal with one key and open with two: see [`Sealer::with_secondary`].
//!
//! Nonces are random. All nodes seal with one key; 20 nodes that each send 100 datagrams a second send 2^36 a year, and
//! the chance that any two of those share a nonce is 2^-25.
//!
//! An attacker can replay a recorded datagram. Gossip tolerates this: heartbeats and versions only grow, so a repeated
//! datagram changes nothing.

mod reassembler;

use std::fmt;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::{Digest, Sha256};

use waystation_domain::ids::ClusterId;

pub use reassembler::Reassembler;

/// Longest payload that can be sealed. The gossip library's messages are at most as long as a UDP payload over IPv4.
pub const MAX_PAYLOAD_BYTES: usize = 65_507;

/// Longest datagram that needs no IP fragments: with its headers it fits the smallest MTU of IPv6, 1,280 bytes.
pub const UNFRAGMENTED_BYTES: usize = 1200;

/// Bytes of a payload in such a datagram.
const PART_BYTES: usize = UNFRAGMENTED_BYTES - HEADER_BYTES - TAG_BYTES;

/// Most parts of a payload.
const MAX_PARTS: usize = MAX_PAYLOAD_BYTES.div_ceil(PART_BYTES);

const MAGIC: [u8; 2] = [0x57, 0xa7];
const VERSION: u8 = 1;
const NONCE_BYTES: usize = 12;
const HEADER_BYTES: usize = 2 + 1 + 4 + NONCE_BYTES + 4 + 1 + 1;
const TAG_BYTES: usize = 16;

/// Reasons to drop a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// The datagram does not have this format.
    #[error("not a gossip datagram: something else sends to the gossip port")]
    Malformed,
    /// The datagram is of an older or newer release.
    #[error("gossip of another version: upgrade the older nodes")]
    Version,
    /// The datagram is of another cluster.
    #[error("gossip of another cluster: compare the cluster ids and the seeds")]
    ClusterId,
    /// The datagram was sealed with another key, or damaged on the way.
    #[error("gossip that is not sealed with our key: compare the cluster secrets")]
    Seal,
}

impl Rejected {
    /// The metric label.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::Version => "version",
            Self::ClusterId => "cluster_id",
            Self::Seal => "seal",
        }
    }
}

/// Reasons why a payload could not be sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// The payload is longer than [`MAX_PAYLOAD_BYTES`].
    #[error("a gossip message of {0} bytes is too long: publish less node info")]
    TooLong(usize),
    /// The cryptographic library failed. It does so only for wrong lengths, which cannot occur here.
    #[error("a gossip message could not be sealed: report this as a bug")]
    Refused,
}

/// One decrypted part of a payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    message: [u8; 4],
    index: u8,
    parts: u8,
    payload: Vec<u8>,
    /// Whether the part was sealed with the secondary key.
    pub by_secondary: bool,
}

/// Seals and opens the datagrams of one cluster.
pub struct Sealer {
    key: LessSafeKey,
    secondary: Option<LessSafeKey>,
    cluster: [u8; 4],
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sealer").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Sealer {
    /// Makes a sealer with the cluster's gossip key.
    ///
    /// # Errors
    /// [`SealError::Refused`], which no key of 32 bytes causes.
    pub fn new(key: &[u8; 32], cluster: &ClusterId) -> Result<Self, SealError> {
        let hash = Sha256::new().chain_update(b"waystation gossip\0").chain_update(cluster.as_str());
        let [a, b, c, d, ..]: [u8; 32] = hash.finalize().into();
        Ok(Self { key: aead(key)?, secondary: None, cluster: [a, b, c, d] })
    }

    /// Adds a secondary key, which opens datagrams but never seals them.
    ///
    /// # Errors
    /// [`SealError::Refused`], which no key of 32 bytes causes.
    pub fn with_secondary(self, key: &[u8; 32]) -> Result<Self, SealError> {
        Ok(Self { secondary: Some(aead(key)?), ..self })
    }

    /// Seals `payload` into datagrams that need no IP fragments. `nonce` must return a new random number at each
    /// call.
    ///
    /// # Errors
    /// [`SealError`] if the payload is too long.
    pub fn seal(&self, payload: &[u8], mut nonce: impl FnMut() -> [u8; 12]) -> Result<Vec<Vec<u8>>, SealError> {
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(SealError::TooLong(payload.len()));
        }
        if payload.len() <= PART_BYTES {
            return Ok(vec![self.seal_part(payload, nonce(), [0; 4], 0, 1)?]);
        }
        let parts = payload.chunks(PART_BYTES);
        let count = u8::try_from(parts.len()).map_err(|_| SealError::TooLong(payload.len()))?;
        let [a, b, c, d, ..] = nonce();
        (0..count).zip(parts).map(|(index, part)| self.seal_part(part, nonce(), [a, b, c, d], index, count)).collect()
    }

    fn seal_part(&self, part: &[u8], nonce: [u8; 12], message: [u8; 4], i: u8, of: u8) -> Result<Vec<u8>, SealError> {
        let mut out = Vec::with_capacity(HEADER_BYTES + part.len() + TAG_BYTES);
        out.extend_from_slice(&MAGIC);
        out.push(VERSION);
        out.extend_from_slice(&self.cluster);
        out.extend_from_slice(&nonce);
        out.extend_from_slice(&message);
        out.extend_from_slice(&[i, of]);
        out.extend_from_slice(part);
        let (header, text) = out.split_at_mut(HEADER_BYTES);
        let tag = self
            .key
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::from(&*header), text)
            .map_err(|_| SealError::Refused)?;
        out.extend_from_slice(tag.as_ref());
        Ok(out)
    }

    /// Opens one datagram.
    ///
    /// # Errors
    /// [`Rejected`]. The seal is checked last, so that nodes of another release or cluster are reported as such and not
    /// as a wrong key.
    pub fn open(&self, datagram: &[u8]) -> Result<Part, Rejected> {
        let (header, sealed) = datagram.split_first_chunk::<HEADER_BYTES>().ok_or(Rejected::Malformed)?;
        let [m0, m1, version, c0, c1, c2, c3, rest @ ..] = header;
        if [*m0, *m1] != MAGIC || sealed.len() < TAG_BYTES {
            return Err(Rejected::Malformed);
        }
        if *version != VERSION {
            return Err(Rejected::Version);
        }
        if [*c0, *c1, *c2, *c3] != self.cluster {
            return Err(Rejected::ClusterId);
        }
        let (nonce, info) = rest.split_first_chunk::<NONCE_BYTES>().ok_or(Rejected::Malformed)?;
        let &[n0, n1, n2, n3, index, parts] = info else { return Err(Rejected::Malformed) };
        let open = |key: &LessSafeKey| {
            let mut payload = sealed.to_vec();
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let length = key.open_in_place(nonce, Aad::from(header), &mut payload).ok()?.len();
            payload.truncate(length);
            Some(payload)
        };
        let (payload, by_secondary) = match open(&self.key) {
            Some(payload) => (payload, false),
            None => (self.secondary.as_ref().and_then(open).ok_or(Rejected::Seal)?, true),
        };
        if parts == 0 || usize::from(parts) > MAX_PARTS || index >= parts {
            return Err(Rejected::Malformed);
        }
        Ok(Part { message: [n0, n1, n2, n3], index, parts, payload, by_secondary })
    }
}

fn aead(key: &[u8; 32]) -> Result<LessSafeKey, SealError> {
    UnboundKey::new(&CHACHA20_POLY1305, key).map(LessSafeKey::new).map_err(|_| SealError::Refused)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Instant;

    use super::*;
    use proptest::prelude::*;

    fn sealer(key: u8, cluster: &str) -> Sealer {
        Sealer::new(&[key; 32], &cluster.parse().unwrap()).unwrap()
    }

    /// Returns a different nonce at each call.
    fn nonces() -> impl FnMut() -> [u8; 12] {
        let mut next = 0u64;
        move || {
            next += 1;
            let mut nonce = [0; 12];
            nonce[..8].copy_from_slice(&next.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
            nonce
        }
    }

    fn sender() -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    #[test]
    fn a_long_payload_travels_in_datagrams_that_need_no_fragments_in_any_order() {
        let (sealer, payload) = (sealer(1, "c"), (0..MAX_PAYLOAD_BYTES).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        let parts = sealer.seal(&payload, nonces()).unwrap();
        assert!(parts.iter().all(|part| part.len() <= UNFRAGMENTED_BYTES));
        let (mut reassembler, now) = (Reassembler::default(), Instant::now());
        let payloads = parts.iter().rev().filter_map(|part| reassembler.add(sender(), sealer.open(part).unwrap(), now));
        assert_eq!(payloads.collect::<Vec<_>>(), [payload]);
        assert!(sealer.seal(&vec![9; MAX_PAYLOAD_BYTES + 1], nonces()).is_err());
    }

    #[test]
    fn each_rejection_has_its_reason() {
        let ours = sealer(1, "c");
        let open = |from: &Sealer| ours.open(&from.seal(b"hello", nonces()).unwrap()[0]);
        assert_eq!(open(&sealer(1, "d")), Err(Rejected::ClusterId));
        assert_eq!(open(&sealer(2, "c")), Err(Rejected::Seal));
        assert_eq!(ours.open(b"GET / HTTP/1.1"), Err(Rejected::Malformed));
        let mut later = ours.seal(b"hello", nonces()).unwrap().remove(0);
        later[2] = 2;
        assert_eq!(ours.open(&later), Err(Rejected::Version));
        later.truncate(HEADER_BYTES + TAG_BYTES - 1);
        assert_eq!(ours.open(&later), Err(Rejected::Malformed));
    }

    #[test]
    fn a_secondary_key_only_opens_and_only_while_it_is_configured() {
        let (old, new) = (|| sealer(1, "c"), || sealer(2, "c"));
        let (before, after) = (old().with_secondary(&[2; 32]).unwrap(), new().with_secondary(&[1; 32]).unwrap());
        let opened = |by: &Sealer, from: &Sealer| {
            by.open(&from.seal(b"hello", nonces()).unwrap()[0]).map(|part| (part.payload, part.by_secondary))
        };
        assert_eq!(opened(&old(), &before), Ok((b"hello".to_vec(), false)), "a node that knows one key reads it");
        assert_eq!(opened(&before, &after), Ok((b"hello".to_vec(), true)));
        assert_eq!(opened(&after, &before), Ok((b"hello".to_vec(), true)));
        assert_eq!(opened(&after, &new()), Ok((b"hello".to_vec(), false)));
        assert_eq!(opened(&new(), &before), Err(Rejected::Seal));
    }

    proptest! {
        #[test]
        fn a_sealed_payload_opens(payload in prop::collection::vec(any::<u8>(), 0..2000), long in 0usize..2) {
            let mut payload = payload;
            payload.resize(payload.len() + long * 63_500, 5);
            let (sealer, mut reassembler, mut whole) = (sealer(1, "c"), Reassembler::default(), None);
            for datagram in sealer.seal(&payload, nonces()).unwrap() {
                whole = reassembler.add(sender(), sealer.open(&datagram).unwrap(), Instant::now());
            }
            prop_assert_eq!(whole, Some(payload));
        }

        #[test]
        fn a_flipped_bit_is_rejected(payload in prop::collection::vec(any::<u8>(), 0..100), at: prop::sample::Index) {
            let sealer = sealer(1, "c");
            let mut datagram = sealer.seal(&payload, nonces()).unwrap().remove(0);
            let bit = at.index(datagram.len() * 8);
            datagram[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(sealer.open(&datagram).is_err());
        }

        #[test]
        fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..300), as_ours: bool) {
            let sealer = sealer(1, "c");
            let mut bytes = bytes;
            if as_ours {
                let real = sealer.seal(b"", nonces()).unwrap().remove(0);
                let head = bytes.len().min(7);
                bytes[..head].copy_from_slice(&real[..head]);
            }
            prop_assert!(sealer.open(&bytes).is_err());
        }
    }
}
