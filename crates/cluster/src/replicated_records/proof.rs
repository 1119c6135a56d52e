//! Encodes and decodes the value of the replicated record that holds a recovery proof.

use bytes::Bytes;

use crate::proto::SharedRecord;
use waystation_crypto::ed25519::{PUBLIC_KEY_BYTES, PublicKey};

/// The decoded record of a recovery proof.
pub struct StoredProof {
    /// The proven key of the client that stored the proof, if it had one. Only that key may replace or purge the proof.
    pub owner: Option<PublicKey>,
    /// `None` after a purge.
    pub proof: Option<Bytes>,
    /// The version of the record.
    pub version: u64,
}

/// Encodes a record's value: one byte of flags (1: has a proof, 2: has an owner), then the owner's key, then the proof.
#[must_use]
pub fn encode(owner: Option<&PublicKey>, proof: Option<&[u8]>) -> Bytes {
    let flags = u8::from(proof.is_some()) | u8::from(owner.is_some()) << 1;
    let owner = owner.map_or(&[][..], |key| &key.0);
    [&[flags], owner, proof.unwrap_or_default()].concat().into()
}

/// The key that owns the proof in a record, if one does.
pub(crate) fn owner(record: &SharedRecord) -> Option<[u8; PUBLIC_KEY_BYTES]> {
    Some(decode(&record.value, record.version)?.owner?.0)
}

/// Decodes a record's value, or returns `None` if it is malformed.
#[must_use]
pub fn decode(value: &Bytes, version: u64) -> Option<StoredProof> {
    let flags = *value.first()?;
    let rest = value.slice(1..);
    let (owner, rest) = if flags & 2 == 0 {
        (None, rest)
    } else {
        let key = <[u8; PUBLIC_KEY_BYTES]>::try_from(rest.get(..PUBLIC_KEY_BYTES)?).ok()?;
        (Some(PublicKey(key)), rest.slice(PUBLIC_KEY_BYTES..))
    };
    Some(StoredProof { owner, proof: (flags & 1 == 1).then_some(rest), version })
}
