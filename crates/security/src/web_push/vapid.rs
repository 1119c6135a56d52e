//! VAPID (RFC 8292), by which the relay authenticates to push services. A device subscribes with the relay's public
//! key, and its push service then accepts only pushes that are signed with the matching private key.

use std::fmt;

use aws_lc_rs::agreement::{ECDH_P256, PrivateKey};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;

use waystation_domain::clock::Millis;

/// A key pair of P-256.
pub struct VapidKey {
    private: [u8; 32],
    public: String,
    signing: EncodingKey,
}

impl VapidKey {
    /// Makes a new key.
    #[must_use]
    pub fn generate() -> Self {
        loop {
            // About one number in four billion is beyond the order of the curve.
            if let Some(key) = Self::from_private(&rand::random::<[u8; 32]>()) {
                return key;
            }
        }
    }

    /// Returns `None` unless these are the 32 bytes of a private key.
    #[must_use]
    pub fn from_private(private: &[u8]) -> Option<Self> {
        let public = PrivateKey::from_private_key(&ECDH_P256, private).ok()?.compute_public_key().ok()?;
        let pair =
            EcdsaKeyPair::from_private_key_and_public_key(&ECDSA_P256_SHA256_FIXED_SIGNING, private, public.as_ref());
        Some(Self {
            private: private.try_into().ok()?,
            public: URL_SAFE_NO_PAD.encode(public),
            signing: EncodingKey::from_ec_der(pair.ok()?.to_pkcs8v1().ok()?.as_ref()),
        })
    }

    /// The private key, for the store.
    #[must_use]
    pub fn private(&self) -> &[u8] {
        &self.private
    }

    /// The public key in base64url, as `pushManager.subscribe` takes it.
    #[must_use]
    pub fn public(&self) -> &str {
        &self.public
    }

    /// Returns the value of the `Authorization` header for the push service at `origin`. `expires` must be at most a
    /// day ahead.
    ///
    /// # Errors
    /// When the cryptographic library fails, which no input causes.
    pub fn authorization(&self, origin: &str, contact: &str, expires: Millis) -> jsonwebtoken::errors::Result<String> {
        let claims = json!({"aud": origin, "exp": expires.0 / 1000, "sub": contact});
        let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &self.signing)?;
        Ok(format!("vapid t={token}, k={}", self.public))
    }
}

impl fmt::Debug for VapidKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VapidKey").field("public", &self.public).finish_non_exhaustive()
    }
}
