//! The proof with which a client shows that it owns its id.
//!
//! The signature covers a nonce and a time, but neither the mailbox nor the relay, so anyone who sees a proof could
//! replay it elsewhere. Callers must therefore accept each nonce only once in the whole cluster, for as long as its
//! time is valid. They check this *after* the signature is verified, so that a client that cannot sign cannot use up a
//! nonce.
//!
//! A client can ask for a challenge instead, whose response is valid on one connection only. It asks with a proof whose
//! nonce is marked. The mark is signed, so a server that sends no challenge obtains nothing that a node would accept.

use super::handshake::Handshake;
use waystation_crypto::ed25519::{PUBLIC_KEY_BYTES, PublicKey, SIGNATURE_BYTES, SigningKey};
use waystation_domain::clock::Millis;

/// Length of a nonce, in bytes.
pub const NONCE_BYTES: usize = 32;

/// Largest difference between a proof's time and this node's clock, in either direction, in seconds.
pub const TIME_SKEW_SECS: u64 = 60;

/// The first bytes of a nonce that asks for a challenge.
const CHALLENGE_MARK: &[u8] = b"challenge";

/// The bytes that are signed before a challenge, so that a response cannot pass for a nonce and a time.
const CHALLENGE_CONTEXT: &[u8] = b"waystation mailbox challenge";

/// A proof whose members are well-formed. [`Proof::verify`] checks whether it is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// The key that made the signature.
    pub key: PublicKey,
    /// A random number that makes each proof unique.
    pub nonce: [u8; NONCE_BYTES],
    /// The time of signing, in seconds since 1970.
    pub timestamp: u64,
    /// The signature over [`Proof::signed_bytes`].
    pub signature: [u8; SIGNATURE_BYTES],
}

/// Reasons to reject a proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProofError {
    /// A member is not hexadecimal, or has another length.
    #[error("{0} must be hex of {1} bytes")]
    Form(&'static str, usize),
    /// The time differs from this node's clock by more than [`TIME_SKEW_SECS`].
    #[error("the handshake's time is more than {TIME_SKEW_SECS} seconds from the relay's: set the clock")]
    TooFar,
    /// The signature does not match the key, the nonce and the time.
    #[error("the signature is not the key's: sign the nonce and the time as eight bytes, big-endian")]
    Signature,
    /// The key belongs to another client id.
    #[error("client_id must be the lower-case hex of identity_public_key")]
    OtherClient,
}

impl Proof {
    /// Reads the proof in a handshake; `None` if one of its four members is missing.
    ///
    /// # Errors
    /// [`ProofError::Form`] if all are present and one is malformed.
    pub fn of(handshake: &Handshake<'_>) -> Result<Option<Self>, ProofError> {
        let Handshake { identity_public_key, nonce, signature, timestamp, .. } = handshake;
        let (Some(key), Some(nonce), Some(signature), Some(timestamp)) =
            (identity_public_key, nonce, signature, *timestamp)
        else {
            return Ok(None);
        };
        let key = PublicKey(from_hex::<PUBLIC_KEY_BYTES>("identity_public_key", key)?);
        let nonce = from_hex("nonce", nonce)?;
        let signature = from_hex("signature", signature)?;
        Ok(Some(Self { key, nonce, timestamp, signature }))
    }

    pub(super) fn asks_for_challenge(&self) -> bool {
        self.nonce.starts_with(CHALLENGE_MARK)
    }

    /// Verifies the response to a challenge, and returns it as a proof of this moment.
    pub(super) fn of_response(
        handshake: &Handshake<'_>,
        challenge: [u8; NONCE_BYTES],
        now: Millis,
    ) -> Result<Self, ProofError> {
        let key = PublicKey(from_hex("client_id", &handshake.client_id)?);
        let signature = from_hex("signature", handshake.signature.as_deref().unwrap_or_default())?;
        let proof = Self { key, nonce: challenge, timestamp: now.0 / 1000, signature };
        proof.verify_signature(&handshake.client_id, &[CHALLENGE_CONTEXT, &challenge].concat())?;
        Ok(proof)
    }

    /// Signs a proof, as clients do.
    #[must_use]
    pub fn sign(key: &SigningKey, nonce: [u8; NONCE_BYTES], timestamp: u64) -> Self {
        let signature = key.sign(&signed_bytes(&nonce, timestamp));
        Self { key: key.public_key(), nonce, timestamp, signature }
    }

    /// Signs a proof that asks for a challenge, as clients do. The mark replaces the first bytes of `nonce`.
    #[must_use]
    pub fn ask_for_challenge(key: &SigningKey, mut nonce: [u8; NONCE_BYTES], timestamp: u64) -> Self {
        nonce[..CHALLENGE_MARK.len()].copy_from_slice(CHALLENGE_MARK);
        Self::sign(key, nonce, timestamp)
    }

    /// Returns the signature with which a client responds to a challenge.
    #[must_use]
    pub fn sign_response(key: &SigningKey, challenge: &[u8; NONCE_BYTES]) -> [u8; SIGNATURE_BYTES] {
        key.sign(&[CHALLENGE_CONTEXT, challenge].concat())
    }

    /// Returns the signed bytes: the nonce, then the time as eight bytes, big-endian.
    #[must_use]
    pub fn signed_bytes(&self) -> [u8; NONCE_BYTES + 8] {
        signed_bytes(&self.nonce, self.timestamp)
    }

    /// Verifies the time, the signature, and that the key belongs to `client_id`.
    ///
    /// # Errors
    /// [`ProofError`] for the first check that fails.
    pub fn verify(&self, client_id: &str, now: Millis) -> Result<(), ProofError> {
        if (now.0 / 1000).abs_diff(self.timestamp) > TIME_SKEW_SECS {
            return Err(ProofError::TooFar);
        }
        self.verify_signature(client_id, &self.signed_bytes())
    }

    fn verify_signature(&self, client_id: &str, signed: &[u8]) -> Result<(), ProofError> {
        if !self.key.verify(signed, &self.signature) {
            return Err(ProofError::Signature);
        }
        if hex::encode(self.key.0) == client_id { Ok(()) } else { Err(ProofError::OtherClient) }
    }
}

fn signed_bytes(nonce: &[u8; NONCE_BYTES], timestamp: u64) -> [u8; NONCE_BYTES + 8] {
    let mut bytes = [0; NONCE_BYTES + 8];
    let (head, tail) = bytes.split_at_mut(NONCE_BYTES);
    head.copy_from_slice(nonce);
    tail.copy_from_slice(&timestamp.to_be_bytes());
    bytes
}

fn from_hex<const N: usize>(name: &'static str, text: &str) -> Result<[u8; N], ProofError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).map_err(|_| ProofError::Form(name, N))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_771_000_000;
    const NOW: Millis = Millis(SECOND * 1000 + 999);

    fn key() -> SigningKey {
        SigningKey::from_seed(&[7; 32]).unwrap()
    }

    fn client_id() -> String {
        hex::encode(key().public_key().0)
    }

    #[test]
    fn the_nonce_and_the_big_endian_time_are_signed() {
        let proof = Proof::sign(&key(), [0xab; 32], 0x0102_0304_0506_0708);
        let expected = [&[0xab; 32][..], &[1, 2, 3, 4, 5, 6, 7, 8]].concat();
        assert_eq!(proof.signed_bytes()[..], expected);
        assert!(key().public_key().verify(&expected, &proof.signature));
    }

    #[test]
    fn the_time_may_be_a_minute_off_in_whole_seconds() {
        for (timestamp, expected) in [
            (SECOND - 61, Err(ProofError::TooFar)),
            (SECOND - 60, Ok(())),
            (SECOND, Ok(())),
            (SECOND + 60, Ok(())),
            (SECOND + 61, Err(ProofError::TooFar)),
            (0, Err(ProofError::TooFar)),
            (u64::MAX, Err(ProofError::TooFar)),
        ] {
            assert_eq!(Proof::sign(&key(), [1; 32], timestamp).verify(&client_id(), NOW), expected, "{timestamp}");
        }
    }

    #[test]
    fn only_a_signature_by_the_clients_own_key_is_valid() {
        let good = Proof::sign(&key(), [1; 32], SECOND);
        assert_eq!(good.verify(&client_id(), NOW), Ok(()));
        let other = SigningKey::from_seed(&[8; 32]).unwrap();
        for (changed, expected) in [
            (Proof { nonce: [2; 32], ..good.clone() }, ProofError::Signature),
            (Proof { timestamp: SECOND + 1, ..good.clone() }, ProofError::Signature),
            (Proof { signature: [0; 64], ..good.clone() }, ProofError::Signature),
            (Proof { key: other.public_key(), ..good.clone() }, ProofError::Signature),
            (Proof::sign(&other, [1; 32], SECOND), ProofError::OtherClient),
        ] {
            assert_eq!(changed.verify(&client_id(), NOW), Err(expected), "{changed:?}");
        }
        assert_eq!(good.verify(&client_id().to_uppercase(), NOW), Err(ProofError::OtherClient));
    }

    #[test]
    fn members_are_hex_of_their_length() {
        let proof = Proof::sign(&key(), [0xab; 32], SECOND);
        let good = Handshake::default().with_proof(&proof);
        let upper = Handshake { nonce: Some("AB".repeat(32).into()), ..good.clone() };
        assert_eq!(Proof::of(&upper), Ok(Some(proof)));
        for bad in ["", "ab", "zz", &"ab".repeat(33), &"zz".repeat(32), &"zz".repeat(64)] {
            let bad = || Some(bad.into());
            let of = |handshake: Handshake<'_>| Proof::of(&handshake);
            let form = |name, bytes| Err(ProofError::Form(name, bytes));
            let changed = Handshake { identity_public_key: bad(), ..good.clone() };
            assert_eq!(of(changed), form("identity_public_key", 32));
            assert_eq!(of(Handshake { nonce: bad(), ..good.clone() }), form("nonce", 32));
            assert_eq!(of(Handshake { signature: bad(), ..good.clone() }), form("signature", 64));
        }
    }
}
