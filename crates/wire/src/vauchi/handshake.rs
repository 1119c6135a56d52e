//! The handshake, which is the first message of a connection and names its mailbox.

use std::borrow::Cow;

use super::extensions::Extensions;
pub use super::payload::Handshake;
use super::proof::{NONCE_BYTES, Proof, ProofError};
pub use super::values::MAX_HELD;
use waystation_domain::clock::Millis;

/// Length of an id: 32 bytes in hexadecimal.
pub const ID_BYTES: usize = 64;

/// The version in the envelope of all messages, and in the relay's handshake response.
pub(super) const PROTOCOL_VERSION: u8 = 1;

/// The features that the shipped relay announces.
const FEATURES: [&str; 8] = [
    "routing_token",
    "suppress_presence",
    "purge",
    "device_sync",
    "recovery_proof",
    "account_revoked",
    "forwarding_hints",
    "authenticated_handshake",
];

/// The feature that the relay announces in addition on Noise connections.
const NOISE_FEATURE: &str = "noise_nk";

/// The features that the relay announces in addition with the extension `answers`. A client need not ask for them.
const APPLICATION_FEATURES: &[&str] = &[
    "ttl",
    "wake",
    "chain",
    "multicast",
    "held",
    "parts",
    "send_only",
    "challenge",
    "refuse",
    "room",
    "attachments",
    "catch_up",
    "to_keys",
];

/// Returns the features that the relay announces.
pub(super) fn features(noise: bool, answers: bool) -> impl Iterator<Item = &'static str> {
    let additional = APPLICATION_FEATURES.iter().copied().filter(move |_| answers);
    FEATURES.into_iter().chain(noise.then_some(NOISE_FEATURE)).chain(Extensions::ALL.names()).chain(additional)
}

/// Reasons to close the connection after its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// An id does not pass [`is_id`].
    #[error("{0} must be 64 hex digits")]
    Id(&'static str),
    /// All members of a proof are present, but the proof is wrong.
    #[error(transparent)]
    Proof(#[from] ProofError),
}

impl<'a> Handshake<'a> {
    /// Makes the handshake of a shipped client, without a proof.
    #[must_use]
    pub fn plain(client_id: &'a str, device_id: Option<&'a str>) -> Self {
        Self { client_id: client_id.into(), device_id: device_id.map(Cow::Borrowed), ..Self::default() }
    }

    /// Adds a proof, as clients do.
    #[must_use]
    pub fn with_proof(self, proof: &Proof) -> Self {
        Self {
            identity_public_key: Some(hex::encode(proof.key.0).into()),
            nonce: Some(hex::encode(proof.nonce).into()),
            signature: Some(hex::encode(proof.signature).into()),
            timestamp: Some(proof.timestamp),
            ..self
        }
    }

    /// Returns the routing id of the mailbox, as the client has written it.
    #[must_use]
    pub fn routing_id(&self) -> &str {
        self.routing_token.as_deref().unwrap_or(&self.client_id)
    }

    /// Checks the ids, and the proof if all four of its members are present. A handshake that lacks one of them is
    /// valid but proves nothing. The caller checks whether the proof's nonce was used before.
    ///
    /// # Errors
    /// [`HandshakeError`] for the first check that fails.
    pub fn check(&self, now: Millis) -> Result<Option<Proof>, HandshakeError> {
        self.check_ids()?;
        let Some(proof) = Proof::of(self)? else { return Ok(None) };
        proof.verify(&self.client_id, now)?;
        Ok(Some(proof))
    }

    /// Whether the handshake must be answered with a challenge, and must not be checked as a proof.
    #[must_use]
    pub fn asks_for_challenge(&self) -> bool {
        matches!(Proof::of(self), Ok(Some(proof)) if proof.asks_for_challenge())
    }

    /// Like [`Self::check`], for the handshake that responds to a challenge.
    ///
    /// # Errors
    /// [`HandshakeError`] for the first check that fails.
    pub fn check_response(&self, challenge: [u8; NONCE_BYTES], now: Millis) -> Result<Proof, HandshakeError> {
        self.check_ids()?;
        Ok(Proof::of_response(self, challenge, now)?)
    }

    /// Checks only the ids, for a client whose transport has proven its key.
    ///
    /// # Errors
    /// [`HandshakeError::Id`].
    pub fn check_ids(&self) -> Result<(), HandshakeError> {
        let ids = [
            ("client_id", Some(&self.client_id)),
            ("device_id", self.device_id.as_ref()),
            ("routing_token", self.routing_token.as_ref()),
        ];
        if let Some((name, _)) = ids.into_iter().find(|(_, id)| id.is_some_and(|id| !is_id(id))) {
            return Err(HandshakeError::Id(name));
        }
        Ok(())
    }
}

/// Whether `text` has 64 hexadecimal digits, of either case.
#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == ID_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_crypto::ed25519::SigningKey;

    const NOW: Millis = Millis(1_771_000_000_999);

    fn key() -> SigningKey {
        SigningKey::from_seed(&[7; 32]).unwrap()
    }

    #[test]
    fn ids_are_64_hex_digits_of_either_case() {
        let (good, upper) = ("0a".repeat(32), "0A".repeat(32));
        let with = |client: &str, device: Option<&str>, token: Option<&str>| {
            let token = token.map(|token| token.to_owned().into());
            Handshake { routing_token: token, ..Handshake::plain(client, device) }.check(NOW)
        };
        assert_eq!(with(&good, None, None), Ok(None));
        assert_eq!(with(&upper, Some(&good), Some(&upper)), Ok(None));
        for bad in ["", &good[1..], &"0a".repeat(33), &"0g".repeat(32), &"\u{e4}".repeat(32)] {
            assert_eq!(with(bad, None, None), Err(HandshakeError::Id("client_id")), "{bad}");
            assert_eq!(with(&good, Some(bad), None), Err(HandshakeError::Id("device_id")), "{bad}");
            assert_eq!(with(&good, None, Some(bad)), Err(HandshakeError::Id("routing_token")), "{bad}");
        }
    }

    #[test]
    fn the_routing_token_is_case_sensitive() {
        let handshake = Handshake::plain("AB", None);
        assert_eq!(handshake.routing_id(), "AB");
        assert_eq!(Handshake { routing_token: Some("cD".into()), ..handshake }.routing_id(), "cD");
    }

    #[test]
    fn an_incomplete_proof_is_ignored() {
        let client_id = hex::encode(key().public_key().0);
        let proof = Proof::sign(&key(), [1; 32], 1_771_000_000);
        let good = Handshake::plain(&client_id, None).with_proof(&proof);
        assert_eq!(good.check(NOW), Ok(Some(proof)));

        let wrong = Handshake { signature: Some("00".repeat(64).into()), ..good };
        assert_eq!(wrong.check(NOW), Err(HandshakeError::Proof(ProofError::Signature)));
        for partial in [
            Handshake { identity_public_key: None, ..wrong.clone() },
            Handshake { nonce: None, ..wrong.clone() },
            Handshake { signature: None, ..wrong.clone() },
            Handshake { timestamp: None, ..wrong.clone() },
        ] {
            assert_eq!(partial.check(NOW), Ok(None));
        }
    }
}
