//! Parses a token, which is a JWT (RFC 7519), and verifies its signature by the rules of RFC 8725.
//!
//! A token's header can only choose among the operator's keys. Any keys or URLs in the header itself are ignored.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::refusal::{AuthRefusal, Fault};
use waystation_config::Secret;
use waystation_domain::text::excerpt;
use waystation_security::jwk::{Algorithm, MIN_RSA_BITS, PublicKey};
use waystation_security::jwk_set::JwkSet;
use waystation_security::signer::Signer;

/// The longest token, in bytes. Most have one or two thousand, but a Microsoft Entra token with 200 groups has 12,000.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;

/// Most keys that are tried for one token, so that a forged one without a key id costs little.
const MAX_TRIED_KEYS: usize = 4;

/// A well-formed token. Its signature has not been verified, so anybody may have written it.
pub struct Token<'a> {
    header: Header,
    claims: Map<String, Value>,
    /// The part that is signed.
    message: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<Vec<String>>,
    b64: Option<bool>,
}

impl<'a> Token<'a> {
    /// Splits and decodes a token.
    ///
    /// # Errors
    /// If the text is too long, or is not a signed JWT.
    pub fn parse(text: &'a str) -> Result<Self, Fault> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(AuthRefusal::TooLarge.into());
        }
        let token = Self::decode(text).ok_or_else(|| {
            AuthRefusal::Malformed.because(
                "the token is not a signed JWT, which has three parts with dots between them. Some providers give an \
                 opaque or encrypted token unless the client asks for an audience",
            )
        })?;
        // A critical extension must be understood (RFC 7515, section 4.1.11). `"b64": true` changes nothing (RFC 7797).
        let Header { crit, b64, .. } = &token.header;
        if *b64 == Some(false) || crit.as_ref().is_some_and(|crit| *crit != ["b64"]) {
            return Err(AuthRefusal::Malformed.because("the header's crit or b64 asks for an unsupported extension"));
        }
        Ok(token)
    }

    fn decode(text: &'a str) -> Option<Self> {
        fn json<T: DeserializeOwned>(part: &str) -> Option<T> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
        }
        let (message, signature) = text.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        Some(Self { header: json(header)?, claims: json(claims)?, message, signature })
    }

    /// Whether the token may have been issued in the last two minutes, which allows for clocks that differ.
    pub(super) fn is_recent(&self, now_seconds: u64) -> bool {
        self.claim("iat").as_u64().is_none_or(|issued| now_seconds.saturating_sub(issued) < 120)
    }

    /// Returns a claim, which is null if it is missing.
    pub(super) fn claim(&self, name: &str) -> &Value {
        self.claims.get(name).unwrap_or(&Value::Null)
    }

    /// Returns the values of a claim that is a string or an array of strings.
    pub(super) fn strings(&self, name: &str) -> impl Iterator<Item = &str> {
        let claim = self.claim(name);
        claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice).iter().filter_map(Value::as_str)
    }

    /// Describes a claim for an error message, as in `aud is "x"` or `aud is missing`.
    pub(super) fn describe(&self, name: &str) -> String {
        match self.claim(name) {
            Value::Null => format!("{name} is missing"),
            value => format!("{name} is {}", excerpt(&value.to_string())),
        }
    }

    /// Whether the token's algorithm is one for public keys.
    pub(super) fn needs_public_key(&self) -> bool {
        Algorithm::named(&self.header.alg).is_some()
    }

    /// Verifies the signature with the secrets or the public keys of the issuer with this index. Returns the key that
    /// matched, and whether it is a secret other than the first one.
    pub(super) fn verify(
        &self,
        issuer: usize,
        secrets: &[Secret],
        keys: Option<&JwkSet>,
    ) -> Result<(Signer, bool), Fault> {
        let algorithm = match self.header.alg.as_str() {
            "HS256" => hmac::HMAC_SHA256,
            "HS384" => hmac::HMAC_SHA384,
            "HS512" => hmac::HMAC_SHA512,
            _ => return self.verify_with_public_keys(keys).map(|key| (key.signer(issuer), false)),
        };
        if secrets.is_empty() {
            return Err(self.wrong_algorithm("RELAY_AUTH_SECRET is not set, or belongs to another issuer"));
        }
        let has_signed = |(_, secret): &(usize, Secret)| {
            let key = hmac::Key::new(algorithm, secret.expose());
            // A secret that was withdrawn is empty.
            !secret.expose().is_empty() && hmac::verify(&key, self.message.as_bytes(), &self.signature).is_ok()
        };
        let found = secrets.iter().map(Secret::current).enumerate().find(has_signed);
        found.map(|(index, secret)| (Signer::of_secret(secret.expose()), index > 0)).ok_or_else(|| {
            AuthRefusal::Signature.because(
                "the signature does not match RELAY_AUTH_SECRET. Sign with the secret's text, not decoded and without \
                 a newline",
            )
        })
    }

    fn verify_with_public_keys<'k>(&'k self, keys: Option<&'k JwkSet>) -> Result<&'k PublicKey, Fault> {
        let Header { alg, kid, .. } = &self.header;
        let algorithm = Algorithm::named(alg).ok_or_else(|| self.wrong_algorithm("the relay does not support that"))?;
        let keys = keys.ok_or_else(|| {
            self.wrong_algorithm("the issuer has no public keys here: set RELAY_AUTH_DISCOVERY=true or RELAY_AUTH_JWKS")
        })?;
        let mut named = keys.with_id(kid.as_deref()).peekable();
        if named.peek().is_none() {
            let known = Vec::from_iter(keys.with_id(None).filter_map(PublicKey::id)).join(", ");
            let known = match keys.is_empty() {
                true if keys.has_only_other_keys() => "only keys whose use, alg or type is not for signatures".into(),
                true => "no keys".into(),
                false => excerpt(&known),
            };
            let kid = excerpt(kid.as_deref().unwrap_or("missing"));
            return Err(AuthRefusal::UnknownKey.because(format!("kid is {kid}, but the issuer's JWK Set has {known}")));
        }
        let tried: Vec<_> = named.filter(|key| key.is_for(alg)).take(MAX_TRIED_KEYS).collect();
        if let Some(key) = tried.iter().find(|key| key.verifies(algorithm, self.message.as_bytes(), &self.signature)) {
            Ok(key)
        } else if tried.is_empty() {
            Err(self.wrong_algorithm("the key in the issuer's JWK Set is for another algorithm"))
        } else if tried.iter().all(|key| key.is_weak()) {
            Err(self.wrong_algorithm(&format!("the issuer's RSA key has fewer than {MIN_RSA_BITS} bits")))
        } else {
            Err(AuthRefusal::Signature.because("the signature does not match the key in the issuer's JWK Set"))
        }
    }

    fn wrong_algorithm(&self, why: &str) -> Fault {
        AuthRefusal::Algorithm.because(format!("alg is {}, but {why}", excerpt(&self.header.alg)))
    }
}
