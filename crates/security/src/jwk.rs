//! Parses a public key in the form of a JWK, and verifies signatures with it (RFC 7518, sections 3 and 6).
//!
//! This module calls aws-lc directly, because jsonwebtoken supports neither ES512 nor the algorithm name `Ed25519`.

use aws_lc_rs::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::signer::Signer;
use super::web_push::decode_key;

/// The smallest RSA key that verifies a signature.
pub const MIN_RSA_BITS: usize = 2048;

/// An algorithm for signatures with public keys.
#[derive(Clone, Copy)]
pub enum Algorithm {
    /// An algorithm for RSA keys.
    Rsa(&'static RsaParameters),
    /// An algorithm for keys on the elliptic curve with this name.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl Algorithm {
    /// Returns the algorithm for a value of `alg`.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "ES512" => Self::Curve("P-521", &signature::ECDSA_P521_SHA512_FIXED),
            // RFC 9864 gives EdDSA on this curve a name of its own.
            "EdDSA" | "Ed25519" => Self::Curve("Ed25519", &signature::ED25519),
            _ => return None,
        })
    }
}

/// A public key for signatures. It serializes as a JWK.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct PublicKey {
    members: Members,
    #[serde(skip)]
    material: Material,
}

#[derive(Debug, Serialize, Deserialize)]
struct Members {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

#[derive(Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    Point(Vec<u8>),
}

impl PublicKey {
    /// Returns `None` if the JWK is malformed, is not meant for signatures, or has an unsupported type.
    pub(super) fn parse(jwk: &Value) -> Option<Self> {
        let members = Members::deserialize(jwk).ok()?;
        let Members { kty, usage, crv, n, e, x, y, .. } = &members;
        if usage.as_ref().is_some_and(|usage| usage != "sig") {
            return None;
        }
        let point = |bytes| Some(Material::Point([vec![4], coordinate(x, bytes)?, coordinate(y, bytes)?].concat()));
        // Symmetric keys are never accepted, because anybody who can read the set could sign with them.
        let material = match (kty.as_str(), crv.as_deref()) {
            ("RSA", _) => Material::Rsa(RsaPublicKeyComponents { n: number(n)?, e: number(e)? }),
            ("EC", Some("P-256")) => point(32)?,
            ("EC", Some("P-384")) => point(48)?,
            ("EC", Some("P-521")) => point(66)?,
            ("OKP", Some("Ed25519")) => Material::Point(decode_key(x.as_ref()?)?),
            _ => return None,
        };
        Some(Self { members, material }).filter(|key| key.members.alg.as_ref().is_none_or(|only| key.is_for(only)))
    }

    /// The member `kid`.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.members.kid.as_deref()
    }

    /// Identifies this key of the issuer with this index. `kid` would not, because a new key may reuse it.
    #[must_use]
    pub fn signer(&self, issuer: usize) -> Signer {
        let (Material::Rsa(RsaPublicKeyComponents { n: bytes, .. }) | Material::Point(bytes)) = &self.material;
        Signer::of_public_key(issuer, bytes)
    }

    /// Whether the key is meant for the algorithm of this name (RFC 8725, section 3.1).
    #[must_use]
    pub fn is_for(&self, name: &str) -> bool {
        match (Algorithm::named(name), &self.material) {
            (Some(Algorithm::Rsa(_)), Material::Rsa(_)) => self.members.alg.as_ref().is_none_or(|only| only == name),
            (Some(Algorithm::Curve(curve, _)), Material::Point(_)) => self.members.crv.as_deref() == Some(curve),
            _ => false,
        }
    }

    /// Whether this is an RSA key of fewer than [`MIN_RSA_BITS`].
    #[must_use]
    pub fn is_weak(&self) -> bool {
        matches!(&self.material, Material::Rsa(key) if key.n.len() * 8 < MIN_RSA_BITS)
    }

    /// Whether `signature` is a valid signature of `message` by this key.
    #[must_use]
    pub fn verifies(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (algorithm, &self.material) {
            (Algorithm::Rsa(parameters), Material::Rsa(key)) => key.verify(parameters, message, signature).is_ok(),
            (Algorithm::Curve(_, algorithm), Material::Point(point)) => {
                UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

/// Decodes a big-endian number and strips its leading zeros, because Java adds a zero byte for the sign.
fn number(member: &Option<String>) -> Option<Vec<u8>> {
    Some(decode_key(member.as_ref()?)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Decodes a coordinate to its full length. Some libraries leave out its leading zeros.
fn coordinate(member: &Option<String>, bytes: usize) -> Option<Vec<u8>> {
    let number = number(member)?;
    Some([vec![0; bytes.checked_sub(number.len())?], number].concat())
}
