//! The issuers of tokens, and the keys that are valid for each.

use std::sync::Arc;

use http::Uri;
use ipnet::IpNet;

use super::auth_values::{Location, texts};
use super::error::ConfigError;
use super::{check, parse, table};
use waystation_outbound::is_loopback;
use waystation_security::jwk_set::JwkSet;
use waystation_security::reload::Reloaded;

/// The path of a provider's configuration, relative to the issuer's URL (OpenID Connect Discovery, section 4).
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// An issuer of tokens.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Issuer {
    /// The claim `iss` of its tokens; `None` if the operator does not ask for one.
    pub name: Option<String>,
    pub public_keys: Option<JwksSource>,
    /// Whether tokens of this issuer may be signed with `RELAY_AUTH_SECRET`.
    pub takes_secret: bool,
}

impl Issuer {
    /// Returns the issuer's current public keys, if they come from a file.
    pub fn keys_in_file(&self) -> Option<Arc<JwkSet>> {
        if let Some(JwksSource::File(file)) = &self.public_keys { Some(file.current()) } else { None }
    }
}

/// Where a JWK Set comes from.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum JwksSource {
    /// A file, which is reloaded when it changes.
    File(Reloaded<JwkSet>),
    /// A URL.
    Url(Uri),
    /// The `jwks_uri` in the configuration of an OpenID provider, which is at this URL.
    Discovery(Uri),
}

impl JwksSource {
    pub(super) fn open(location: Location) -> Result<Self, ConfigError> {
        let parse = |bytes: &[u8]| match JwkSet::parse(bytes) {
            Ok(keys) => (keys, None),
            Err(error) => (JwkSet::default(), Some(error.to_string())),
        };
        match location {
            Location::Url(url) => Ok(Self::Url(url)),
            Location::Path(path) => {
                let file = check::revocable(table::AUTH_JWKS.name, &table::AUTH_JWKS, path.clone(), false, parse)?;
                // At the start, a set without a key for signatures means that the wrong file was given. After a reload
                // it is accepted, because it means that the last such key was withdrawn.
                if file.current().has_only_other_keys() {
                    let reason = "must hold a public key for signatures: RSA, P-256, P-384, P-521 or Ed25519";
                    return Err(ConfigError::named_file(table::AUTH_JWKS.name, &path, reason.to_owned()));
                }
                Ok(Self::File(file))
            }
        }
    }
}

/// Returns the issuers in `list`, or one without a name.
///
/// The JWK Set belongs to the first issuer. The secret belongs to the issuers without public keys, or to the first
/// issuer if all have public keys.
pub(super) fn assign_keys(
    list: Option<&str>,
    mut jwks: Option<JwksSource>,
    discover: impl Fn(&str) -> Option<Uri>,
) -> Vec<Issuer> {
    let mut issuer = |name: Option<String>| {
        let public_keys = jwks.take().or_else(|| discover(name.as_ref()?).map(JwksSource::Discovery));
        Issuer { takes_secret: public_keys.is_none(), public_keys, name }
    };
    let mut all: Vec<_> = match list {
        Some(list) => texts(list).into_iter().map(Some).map(issuer).collect(),
        None => vec![issuer(None)],
    };
    all[0].takes_secret |= all.iter().all(|issuer| !issuer.takes_secret);
    all
}

/// Whether keys may come from this URL. For plain HTTP, the host's addresses are checked at each connection.
pub(super) fn may_fetch(url: &Uri, http_networks: &[IpNet]) -> bool {
    url.scheme_str() == Some("https") || url.host().is_some_and(is_loopback) || !http_networks.is_empty()
}

/// Returns the URL of an issuer's OpenID configuration, if keys may be fetched from there.
pub(super) fn discovery_url(issuer: &str, http_networks: &[IpNet]) -> Option<Uri> {
    // If the operator has pasted the document's URL, the fetch then tells them which issuer to set.
    let base = issuer.trim_end_matches('/').trim_end_matches(DISCOVERY_PATH);
    parse::url(&format!("{base}{DISCOVERY_PATH}")).filter(|url| may_fetch(url, http_networks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn each_key_belongs_to_its_issuer() {
        let secret = ("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef");
        let cases: [(_, &[_], _); 8] = [
            ("https://a.test/, http://localhost:3000", &[], "discovery, discovery"),
            (
                r#"["https://a.test", "http://b"]"#,
                &[("RELAY_AUTH_HTTP_NETWORKS", "10.0.0.0/8")],
                "discovery, discovery",
            ),
            ("https://a.test\r\nhttps://b.test", &[("RELAY_AUTH_JWKS", "http://[::1]/keys")], "set, discovery"),
            ("https://a.test", &[secret], "secret"),
            ("https://a.test", &[secret, ("RELAY_AUTH_DISCOVERY", "true")], "discovery secret"),
            ("https://a.test,backend", &[secret], "discovery, secret"),
            (r#""https://a.test","https://b.test""#, &[secret], "discovery secret, discovery"),
            ("https://a.test,https://b.test", &[secret, ("RELAY_AUTH_DISCOVERY", "false")], "secret, secret"),
        ];
        for (issuers, more, expected) in cases {
            let pairs = [&[("RELAY_AUTH_ISSUER", issuers), ("RELAY_AUTH_AUDIENCE", "chat")], more].concat();
            let auth = Config::from_pairs(pairs).unwrap().auth.unwrap();
            let keys = auth.issuers().into_iter().map(|issuer| {
                let public =
                    issuer.public_keys.map(|keys| if let JwksSource::Url(_) = keys { "set" } else { "discovery" });
                let secret = (issuer.takes_secret && auth.secret.is_some()).then_some("secret");
                Vec::from_iter(public.into_iter().chain(secret)).join(" ")
            });
            assert_eq!(Vec::from_iter(keys).join(", "), expected, "{issuers}");
        }
    }
}
