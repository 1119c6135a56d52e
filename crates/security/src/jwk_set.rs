//! Parses a JWK Set (RFC 7517): the public keys that verify the tokens of an application or its identity provider.

use serde_json::{Value, json};

use super::jwk::PublicKey;

/// Most keys of a set. Providers publish between two and about ten.
pub const MAX_KEYS: usize = 100;

/// Why a document cannot be used as a JWK Set. The messages never quote the document, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwkSetError {
    /// It is not JSON, from this line and column on.
    #[error("must hold a JWK Set, but is not valid JSON at line {0}, column {1}")]
    Syntax(usize, usize),
    /// It has neither `keys` nor `kty`.
    #[error("must hold a JWK Set, which is JSON such as {{\"keys\":[…]}}")]
    Form,
    /// It is the configuration of an OpenID provider.
    #[error(
        "is the configuration of an OpenID provider: use its jwks_uri, or set only RELAY_AUTH_ISSUER to its issuer"
    )]
    Discovery,
    /// It has more than [`MAX_KEYS`].
    #[error("must hold at most {MAX_KEYS} keys")]
    TooMany,
}

/// The keys of a set that can verify a token. There may be none, because an issuer can withdraw all its keys.
#[derive(Debug, Default)]
pub struct JwkSet {
    keys: Vec<PublicKey>,
    /// The number of entries in the document, usable or not.
    listed: usize,
}

impl JwkSet {
    /// Parses a set, or a single key. Keys of other types or for other uses are skipped (RFC 7517, section 5).
    ///
    /// # Errors
    /// [`JwkSetError`].
    pub fn parse(json: &[u8]) -> Result<Self, JwkSetError> {
        let document: Value =
            serde_json::from_slice(json).map_err(|error| JwkSetError::Syntax(error.line(), error.column()))?;
        let listed = match document.get("keys") {
            Some(Value::Array(keys)) if keys.len() > MAX_KEYS => return Err(JwkSetError::TooMany),
            Some(Value::Array(keys)) => keys.as_slice(),
            // This is how servers in Go write an empty list.
            Some(Value::Null) => &[],
            _ if document["kty"].is_string() => std::slice::from_ref(&document),
            _ if document["jwks_uri"].is_string() => return Err(JwkSetError::Discovery),
            _ => return Err(JwkSetError::Form),
        };
        Ok(Self { keys: listed.iter().filter_map(PublicKey::parse).collect(), listed: listed.len() })
    }

    /// Writes the set without certificates and other members that the relay does not use.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        json!({"keys": self.keys}).to_string().into_bytes()
    }

    /// Returns the keys that may have signed a token with this key id. A missing id, on either side, matches any id.
    pub fn with_id<'a>(&'a self, id: Option<&'a str>) -> impl Iterator<Item = &'a PublicKey> {
        self.keys.iter().filter(move |key| id.is_none() || key.id().is_none() || key.id() == id)
    }

    /// Whether the set has no key for signatures.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether the document lists keys, but none for signatures.
    #[must_use]
    pub fn has_only_other_keys(&self) -> bool {
        self.is_empty() && self.listed > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(document: &Value) -> Result<JwkSet, JwkSetError> {
        JwkSet::parse(document.to_string().as_bytes())
    }

    #[test]
    fn only_public_keys_for_signatures_are_taken() {
        let set = parse(&json!({"keys": [
            {"kty": "RSA", "kid": "encrypts", "use": "enc", "n": "AQAB", "e": "AQAB"},
            {"kty": "RSA", "kid": "wraps", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB"},
            {"kty": "RSA", "kid": "confused", "alg": "HS256", "n": "AQAB", "e": "AQAB"},
            {"kty": "oct", "kid": "symmetric", "k": "AQAB"},
            {"kty": "OKP", "kid": "agrees", "crv": "X25519", "x": "AQAB"},
            "no key",
            {"kty": "RSA", "kid": "signs", "alg": "PS256", "n": "AQ==", "e": "AQAB"},
        ]}));
        let saved = JwkSet::parse(&set.unwrap().to_json()).unwrap();
        let [key] = &saved.keys[..] else { panic!("not one key") };
        assert!(key.id() == Some("signs") && key.is_for("PS256") && !key.is_for("RS256"));
    }

    #[test]
    fn a_document_that_is_no_set_is_refused_with_its_cause() {
        let key = json!({"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": "AQAB"});
        assert!(parse(&key).is_ok() && parse(&json!({"keys": vec![&key; MAX_KEYS]})).is_ok());
        assert_eq!(parse(&json!({"keys": vec![&key; MAX_KEYS + 1]})).unwrap_err(), JwkSetError::TooMany);
        assert!(parse(&json!({"keys": []})).unwrap().is_empty() && parse(&json!({"keys": null})).unwrap().is_empty());
        assert_eq!(parse(&json!({"error": "busy"})).unwrap_err(), JwkSetError::Form);
        assert_eq!(parse(&json!({"jwks_uri": "https://id.example/keys"})).unwrap_err(), JwkSetError::Discovery);
        assert_eq!(JwkSet::parse(b"-----BEGIN PUBLIC KEY-----").unwrap_err(), JwkSetError::Syntax(1, 2));
    }
}
