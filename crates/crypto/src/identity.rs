//! The key pair of a mailbox client, and NaCl's `crypto_box` between two such clients.
//!
//! An id is an Ed25519 public key. The same key pair signs the handshake at the relay and, converted to X25519,
//! encrypts messages. `clients/js/FORMATS.md` specifies the conversion and the saved form of a secret.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

use dryoc::classic::crypto_box::{
    crypto_box_beforenm, crypto_box_detached_afternm_inplace, crypto_box_open_easy_afternm,
};
use dryoc::classic::crypto_sign_ed25519::{crypto_sign_ed25519_pk_to_curve25519, crypto_sign_ed25519_sk_to_curve25519};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

use super::ed25519::{PUBLIC_KEY_BYTES, PublicKey, SIGNATURE_BYTES, SeedRejected, SigningKey};

/// The beginning of a saved secret, by which it differs from an id.
pub const SECRET_PREFIX: &str = "waystation-secret-";

/// Length of a [`BoxKey`], in bytes.
pub const KEY_BYTES: usize = 32;

/// Length of the nonce of a box, in bytes.
pub const NONCE_BYTES: usize = 24;

/// Length of the authentication tag at the start of a box, in bytes.
pub const TAG_BYTES: usize = 16;

/// The most shared keys that an identity remembers. Agreeing on one takes far longer than decrypting a message.
const MAX_SHARED_KEYS: usize = 4096;

/// The bytes that are signed before the hash of an application's challenge. The result cannot pass for a proof at a
/// relay. With 65 bytes it is longer than a mailbox's nonce and time. The first byte is not UTF-8, whereas the other
/// proofs of mailboxes, vaults and libp2p begin with text, or with the length of a text that would not fit.
const CHALLENGE_CONTEXT: &[u8] = b"\xffwaystation application challenge";

/// The id of a client and of its mailbox, which is its public key. It is written as 64 hex digits in lower case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub [u8; PUBLIC_KEY_BYTES]);

/// Why a text is no id or no secret. The messages never quote the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The id is not 64 hex digits.
    #[error("an id is 64 hex digits, as `waystation id` prints them, or a libp2p peer id that begins with 12D3KooW")]
    IdForm,
    /// No seed yields this id, so nobody could decrypt a message for it.
    #[error("this id is not an Ed25519 public key; check it for typing errors")]
    NotOnCurve,
    /// The secret lacks its prefix.
    #[error("a key begins with {SECRET_PREFIX}; is this an id, or another kind of key?")]
    SecretPrefix,
    /// The secret is too short, or does not match its checksum.
    #[error("the key is incomplete, or has a typing error")]
    SecretChecksum,
    /// The cryptography library refuses the seed.
    #[error(transparent)]
    Seed(#[from] SeedRejected),
}

impl ClientId {
    /// Reads a libp2p peer id in base 58. Returns `None` unless it contains an Ed25519 key.
    #[must_use]
    pub fn from_peer_id(text: &str) -> Option<Self> {
        let mut peer_id = [0; PEER_ID_PREFIX.len() + PUBLIC_KEY_BYTES];
        let length = bs58::decode(text).onto(&mut peer_id[..]).ok()?;
        key_of_peer_id(&peer_id[..length]).map(Self)
    }

    /// Returns the libp2p peer id of this key, in base 58.
    #[must_use]
    pub fn peer_id(self) -> String {
        bs58::encode([PEER_ID_PREFIX, &self.0].concat()).into_string()
    }

    /// Returns whether this id's [`Identity::sign_challenge`] has made the signature for this challenge.
    #[must_use]
    pub fn verify_challenge(self, challenge: &[u8], signature: &[u8]) -> bool {
        // Anybody can sign for a point of small order, which the conversion refuses.
        let is_valid = |signature| PublicKey(self.0).verify(&signed_challenge(challenge), signature);
        self.to_x25519().is_ok() && signature.try_into().is_ok_and(is_valid)
    }

    fn to_x25519(self) -> Result<[u8; 32], KeyError> {
        let mut converted = [0; 32];
        crypto_sign_ed25519_pk_to_curve25519(&mut converted, &self.0).map_err(|_| KeyError::NotOnCurve)?;
        Ok(converted)
    }
}

fn signed_challenge(challenge: &[u8]) -> Vec<u8> {
    [CHALLENGE_CONTEXT, &Sha256::digest(challenge)].concat()
}

/// What a libp2p peer id has in front of an Ed25519 key: the headers of an identity multihash and of a protobuf.
const PEER_ID_PREFIX: &[u8] = &[0x00, 0x24, 0x08, 0x01, 0x12, 0x20];

/// Returns the key in the bytes of a libp2p peer id, if that is an Ed25519 key.
#[must_use]
pub fn key_of_peer_id(peer_id: &[u8]) -> Option<[u8; PUBLIC_KEY_BYTES]> {
    peer_id.strip_prefix(PEER_ID_PREFIX)?.try_into().ok()
}

/// Accepts hex digits in either case or a libp2p peer id, and only ids for which a message can be encrypted.
impl FromStr for ClientId {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let id = hex::FromHex::from_hex(text).ok().map(Self).or_else(|| Self::from_peer_id(text));
        let id = id.ok_or(KeyError::IdForm)?;
        id.to_x25519().map(|_| id)
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Writes the id as text.
impl Serialize for ClientId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ClientId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// A client's key pair. Whoever has it reads the client's messages, and can send in its name.
#[derive(Clone)]
pub struct Identity {
    seed: [u8; 32],
    signing: Arc<SigningKey>,
    x25519_secret: [u8; 32],
    shared_keys: Arc<Mutex<HashMap<ClientId, BoxKey>>>,
}

impl Identity {
    /// Makes a new key pair. Save it with [`Identity::export_secret`], because no other key opens its mailbox.
    ///
    /// # Errors
    /// [`KeyError::Seed`] if the system gives no random numbers.
    pub fn generate() -> Result<Self, KeyError> {
        let mut seed = [0; 32];
        aws_lc_rs::rand::fill(&mut seed).map_err(|_| SeedRejected)?;
        Self::from_seed(seed)
    }

    /// Derives the key pair from an Ed25519 seed.
    ///
    /// # Errors
    /// [`KeyError::Seed`] if the cryptography library refuses the seed.
    pub fn from_seed(seed: [u8; 32]) -> Result<Self, KeyError> {
        let signing = SigningKey::from_seed(&seed)?;
        // libsodium's secret key is the seed followed by the public key.
        let mut secret_key = [0; 64];
        secret_key[..32].copy_from_slice(&seed);
        secret_key[32..].copy_from_slice(&signing.public_key().0);
        let mut x25519_secret = [0; 32];
        crypto_sign_ed25519_sk_to_curve25519(&mut x25519_secret, &secret_key);
        Ok(Self { seed, signing: signing.into(), x25519_secret, shared_keys: Arc::default() })
    }

    /// Reads the result of [`Identity::export_secret`], in either case and with any quotes and white space.
    ///
    /// # Errors
    /// [`KeyError`] if the text lacks the prefix or does not match its checksum.
    pub fn import_secret(text: &str) -> Result<Self, KeyError> {
        let text = text.replace(|c: char| c.is_whitespace() || c == '"' || c == '\'', "").to_ascii_lowercase();
        let digits = text.strip_prefix(SECRET_PREFIX).ok_or(KeyError::SecretPrefix)?;
        let mut seed = [0; 32];
        hex::decode_to_slice(digits.get(..64).unwrap_or_default(), &mut seed).map_err(|_| KeyError::SecretChecksum)?;
        let identity = Self::from_seed(seed)?;
        if identity.export_secret() == text { Ok(identity) } else { Err(KeyError::SecretChecksum) }
    }

    /// Returns the private key as the JavaScript library saves it: a prefix, the seed and a checksum.
    #[must_use]
    pub fn export_secret(&self) -> String {
        format!("{SECRET_PREFIX}{}{}", hex::encode(self.seed), hex::encode(&Sha256::digest(self.seed)[..4]))
    }

    /// Returns the public key.
    #[must_use]
    pub fn id(&self) -> ClientId {
        ClientId(self.signing.public_key().0)
    }

    /// Proves to your own server that you have this key, for example to get a token. Whoever chooses the challenge
    /// gains nothing that a relay would accept. Put the server's name into it, so that no other server accepts it.
    ///
    /// The server calls [`ClientId::verify_challenge`]. In another language, it checks an Ed25519 signature of the byte
    /// 0xFF, the text `waystation application challenge`, and the challenge's SHA-256.
    #[must_use]
    pub fn sign_challenge(&self, challenge: &[u8]) -> [u8; SIGNATURE_BYTES] {
        self.signing.sign(&signed_challenge(challenge))
    }

    /// Returns the key that signs handshakes.
    #[doc(hidden)]
    #[must_use]
    pub fn signing_key(&self) -> &SigningKey {
        &self.signing
    }

    /// Returns the key that this client shares with `other`, which is the same in both directions.
    ///
    /// # Errors
    /// [`KeyError::NotOnCurve`] if `other` is no public key.
    #[doc(hidden)]
    pub fn shared_key(&self, other: ClientId) -> Result<BoxKey, KeyError> {
        let known = || self.shared_keys.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(key) = known().get(&other) {
            return Ok(key.clone());
        }
        let key = crypto_box_beforenm(&other.to_x25519()?, &self.x25519_secret).map_err(|_| KeyError::NotOnCurve)?;
        let mut known = known();
        if known.len() >= MAX_SHARED_KEYS {
            known.clear();
        }
        Ok(known.entry(other).or_insert(BoxKey(key)).clone())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.id())
    }
}

/// A symmetric key for XSalsa20-Poly1305, the cipher of both `crypto_box` and `crypto_secretbox`.
#[derive(Clone)]
pub struct BoxKey(pub [u8; KEY_BYTES]);

impl BoxKey {
    /// Appends a box to `out`: the tag, and then the concatenated `parts` in encrypted form.
    pub fn seal_into(&self, out: &mut Vec<u8>, nonce: &[u8; NONCE_BYTES], parts: &[&[u8]]) {
        let mut tag = [0; TAG_BYTES];
        let start = out.len();
        out.extend_from_slice(&tag);
        parts.iter().for_each(|part| out.extend_from_slice(part));
        let (room_for_tag, contents) = out[start..].split_at_mut(TAG_BYTES);
        crypto_box_detached_afternm_inplace(contents, &mut tag, nonce, &self.0);
        room_for_tag.copy_from_slice(&tag);
    }

    /// Decrypts a box. Returns `None` if the box was altered or made with another key.
    #[must_use]
    pub fn open(&self, nonce: &[u8; NONCE_BYTES], sealed: &[u8]) -> Option<Vec<u8>> {
        let mut plaintext = vec![0; sealed.len().checked_sub(TAG_BYTES)?];
        crypto_box_open_easy_afternm(&mut plaintext, sealed, nonce, &self.0).ok().map(|()| plaintext)
    }
}

impl fmt::Debug for BoxKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BoxKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The public key of the seed with 32 bytes of value 7, as the manual's example of a proof has it.
    const ID: &str = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c";

    #[test]
    fn a_secret_is_read_as_people_save_it() {
        let secret = Identity::from_seed([7; 32]).unwrap().export_secret();
        let wrapped = format!("{}\r\n{}", &secret[..40], &secret[40..]);
        for saved in [secret.clone(), format!("\"{secret}\"\r\n"), secret.to_uppercase(), wrapped] {
            assert_eq!(Identity::import_secret(&saved).unwrap().id().to_string(), ID);
        }
    }

    #[test]
    fn an_id_or_a_damaged_secret_never_becomes_a_key() {
        let secret = Identity::from_seed([7; 32]).unwrap().export_secret();
        assert_eq!(Identity::import_secret(ID).unwrap_err(), KeyError::SecretPrefix);
        for damaged in [&secret[..60], &secret[..secret.len() - 1], &secret.replacen("07", "08", 1), &secret.repeat(2)]
        {
            assert_eq!(Identity::import_secret(damaged).unwrap_err(), KeyError::SecretChecksum);
        }
    }

    #[test]
    fn a_signed_challenge_is_valid_only_as_that_challenge_of_that_key() {
        let [identity, other] = [7, 8].map(|seed| Identity::from_seed([seed; 32]).unwrap());
        let signature = identity.sign_challenge(b"example.org 1");
        assert!(identity.id().verify_challenge(b"example.org 1", &signature));
        assert!(!identity.id().verify_challenge(b"example.org 2", &signature));
        assert!(!identity.id().verify_challenge(b"example.org 1", &signature[1..]));
        assert!(!other.id().verify_challenge(b"example.org 1", &signature));
    }

    #[test]
    fn no_challenge_makes_the_bytes_of_a_relays_proof() {
        let identity = Identity::from_seed([7; 32]).unwrap();
        for length in 0..100 {
            let challenge = vec![b'a'; length];
            let signed = [&[0xff][..], b"waystation application challenge", &Sha256::digest(&challenge)].concat();
            assert!(identity.signing.public_key().verify(&signed, &identity.sign_challenge(&challenge)));
            assert_eq!(signed.len(), 65);
        }
    }

    #[test]
    fn an_id_must_be_a_key_that_a_seed_yields() {
        assert_eq!(ID.to_uppercase().parse::<ClientId>().unwrap().to_string(), ID);
        assert_eq!("bob".parse::<ClientId>(), Err(KeyError::IdForm));
        let neutral_element = format!("01{}", "00".repeat(31));
        assert_eq!(neutral_element.parse::<ClientId>(), Err(KeyError::NotOnCurve));
    }
}
