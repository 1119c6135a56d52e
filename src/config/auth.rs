//! Admission by tokens: the keys that sign them, and the claims that they must have.

use std::num::NonZeroU32;

use http::Uri;

use super::auth_values::{Location, services, signing_secret};
use super::error::ConfigError;
use super::kind::Kind;
use super::origin::LayerKind;
use super::secret::Secret;
use super::service_set::{Service, ServiceSet};
use super::typed::Typed;
use super::values::Values;
use super::{check, parse, secondary, table};
use crate::security::jwk_set::JwkSet;
use crate::security::reload::Reloaded;

/// The default of `RELAY_RATE_LIMIT` for admitted clients, which carries a shared drawing at 30 updates a second.
const ADMITTED_RATE: &str = "3000";

/// Settings of admission by tokens.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AuthConfig {
    /// The secret of tokens with HS256.
    pub secret: Option<Secret>,
    /// Another such secret, which is empty after it has been withdrawn.
    pub secondary_secret: Option<Secret>,
    /// The public keys of tokens with other algorithms.
    pub jwks: Option<JwksSource>,
    /// The audience that a token must have.
    pub audience: Option<String>,
    /// The issuer that a token must have.
    pub issuer: Option<String>,
    /// The services whose clients need a token.
    pub services: ServiceSet,
    /// Most open WebSockets of one subject.
    pub subject_max_connections: usize,
    /// Most requests of one subject in a minute.
    pub subject_rate: NonZeroU32,
    /// Most messages of one subject in a minute.
    pub subject_message_rate: NonZeroU32,
    /// Most bytes of the blobs from one subject in a store.
    pub subject_max_bytes: Option<u64>,
}

/// Where a JWK Set comes from.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum JwksSource {
    /// A file, which is reloaded when it changes.
    File(Reloaded<JwkSet>),
    /// An `https` URL.
    Url(Uri),
}

/// What `waystation token` needs to make a token that the nodes admit.
pub(crate) struct TokenSettings {
    pub secret: Secret,
    pub audience: Option<String>,
    pub issuer: Option<String>,
}

impl AuthConfig {
    /// Returns `None` if the relay is open to everybody.
    pub(super) fn read(values: &Values) -> Result<Option<Self>, ConfigError> {
        for given in [&table::AUTH_SECONDARY_SECRET, &table::AUTH_SECONDARY_SECRET_FILE] {
            if values.is_given(given) {
                secondary::needs(values, &[&table::AUTH_SECRET, &table::AUTH_SECRET_FILE], given)?;
            }
        }
        let has_jwks = values.is_given(&table::AUTH_JWKS);
        let has_audience = values.is_given(&table::AUTH_AUDIENCE);
        if !has_keys(values) {
            // Whoever sets a claim means to close the relay, and must not get an open one for a misspelt name.
            let has_claim = has_audience || values.is_given(&table::AUTH_ISSUER);
            return if has_claim { Err(ConfigError::ClaimsWithoutKeys) } else { Ok(None) };
        }
        if has_jwks && !has_audience {
            return Err(ConfigError::JwksWithoutAudience);
        }
        Ok(Some(Self {
            secret: secret(values)?,
            secondary_secret: secondary_secret(values)?,
            jwks: values.optional(&table::AUTH_JWKS, Location::parse)?.map(JwksSource::open).transpose()?,
            audience: values.optional(&table::AUTH_AUDIENCE, parse::name)?,
            issuer: values.optional(&table::AUTH_ISSUER, parse::name)?,
            services: values.required(&table::AUTH_SERVICES, services)?,
            subject_max_connections: Typed::read(values, &table::SUBJECT_MAX_CONNECTIONS)?,
            subject_rate: Typed::read(values, &table::SUBJECT_RATE_LIMIT)?,
            subject_message_rate: Typed::read(values, &table::SUBJECT_MESSAGE_RATE_LIMIT)?,
            subject_max_bytes: Typed::read(values, &table::SUBJECT_MAX_STORAGE_BYTES)?,
        }))
    }
}

fn has_keys(values: &Values) -> bool {
    [&table::AUTH_JWKS, &table::AUTH_SECRET, &table::AUTH_SECRET_FILE].into_iter().any(|keys| values.is_given(keys))
}

/// Chooses the defaults of the rates that depend on other settings. A limit that the operator has set stays in effect.
pub(super) fn apply_rates(values: &mut Values) {
    let default_of =
        |values: &Values, setting| values.origin(setting).filter(|of| of.layer == LayerKind::Default).cloned();
    if let Some(origin) = default_of(values, &table::RATE_LIMIT)
        && has_keys(values)
        && values.required(&table::AUTH_SERVICES, services).is_ok_and(|closed| closed.has(Service::Mailbox))
    {
        values.replace(&table::RATE_LIMIT, origin, ADMITTED_RATE);
    }
    if default_of(values, &table::SUBJECT_MESSAGE_RATE_LIMIT).is_some()
        && let Some(origin) = values.origin(&table::SUBJECT_RATE_LIMIT).filter(|of| of.layer != LayerKind::Default)
        && let Ok(rate) = values.non_zero(&table::SUBJECT_RATE_LIMIT)
    {
        values.replace(&table::SUBJECT_MESSAGE_RATE_LIMIT, origin.clone(), &rate.to_string());
    }
}

impl JwksSource {
    fn open(location: Location) -> Result<Self, ConfigError> {
        let parse = |contents: &[Vec<u8>]| JwkSet::parse(&contents.concat()).map_err(|error| (0, error.to_string()));
        match location {
            Location::Url(url) => Ok(Self::Url(url)),
            Location::Path(path) => {
                check::reloaded(table::AUTH_JWKS.name, &[(&table::AUTH_JWKS, path)], parse).map(Self::File)
            }
        }
    }
}

impl TokenSettings {
    pub(super) fn read(values: &Values) -> Result<Self, ConfigError> {
        let accepted = "the secret of the nodes, or RELAY_AUTH_SECRET_FILE with its file".to_owned();
        Ok(Self {
            secret: secret(values)?.ok_or(ConfigError::Missing { setting: table::AUTH_SECRET.name, accepted })?,
            audience: values.optional(&table::AUTH_AUDIENCE, parse::name)?,
            issuer: values.optional(&table::AUTH_ISSUER, parse::name)?,
        })
    }
}

fn secret(values: &Values) -> Result<Option<Secret>, ConfigError> {
    check::live(values, &table::AUTH_SECRET, &table::AUTH_SECRET_FILE, signing_secret, |contents| {
        check::parsed(contents, signing_secret, Kind::SigningSecret)
    })
}

fn secondary_secret(values: &Values) -> Result<Option<Secret>, ConfigError> {
    fn parse(bytes: &[u8]) -> Option<Secret> {
        if bytes.trim_ascii().is_empty() { Some(Secret::new(b"")) } else { signing_secret(bytes) }
    }
    check::live(values, &table::AUTH_SECONDARY_SECRET, &table::AUTH_SECONDARY_SECRET_FILE, parse, |contents| {
        check::parsed(contents, parse, Kind::SigningSecret)
    })
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    const SECRET: (&str, &str) = ("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef");

    #[test]
    fn settings_that_would_admit_strangers_stop_the_start() {
        let audience = ("RELAY_AUTH_AUDIENCE", "chat");
        let cases: [(&[_], _); 7] = [
            (&[("RELAY_AUTH_SECRET", &SECRET.1[1..])], "at least 32 bytes"),
            (&[("RELAY_AUTH_SECRET", "-----BEGIN PUBLIC KEY----- MCowBQYDK2VwAyEA")], "PEM"),
            (&[("RELAY_AUTH_SECONDARY_SECRET", SECRET.1)], "set RELAY_AUTH_SECRET as well"),
            (&[("RELAY_AUTH_JWKS", "https://id.example/keys")], "set RELAY_AUTH_AUDIENCE"),
            (&[("RELAY_AUTH_JWKS", "http://id.example/keys"), audience], "https://"),
            (&[("RELAY_AUTH_JWKS_URL", "https://id.example/keys")], "unprotected"),
            (&[audience], "would be open"),
        ];
        for (pairs, expected) in cases {
            let error = Config::from_pairs(pairs.iter().copied()).unwrap_err().to_string();
            assert!(error.contains(expected), "{pairs:?}: {error}");
        }
        assert!(Config::from_pairs([SECRET, ("RELAY_AUTH_SERVICES", "mailbox,turn")]).is_err());
    }

    #[test]
    fn each_service_that_stays_open_has_a_warning() {
        let notes = |pairs: &[_]| Config::from_pairs(pairs.iter().copied()).unwrap().notes.join("\n");
        let half_open = notes(&[SECRET, ("RELAY_AUTH_SERVICES", "mailbox")]);
        for service in ["use vaults", "use the libp2p relay", "use TURN"] {
            assert!(half_open.contains(service), "{half_open}");
        }
        assert!(!half_open.contains("use mailboxes"));
        assert_eq!(notes(&[SECRET, ("RELAY_SERVICES", "vault,mailbox,turn")]), "");
        assert_eq!(notes(&[]), "");
    }
}
