//! Admission by tokens: the keys that sign them, and the claims that they must have.

use std::num::NonZeroU32;

use http::Uri;
use ipnet::IpNet;

use super::auth_values::{Location, services, signing_secret, texts};
use super::error::ConfigError;
use super::issuers::{self, Issuer, JwksSource};
use super::secret::Secret;
use super::service_set::{Service, ServiceSet};
use super::setting::Setting;
use super::typed::Typed;
use super::values::Values;
use super::{Config, check, parse, placeholders, secondary, table};

/// The settings that turn admission on.
pub(super) const KEYS: [&Setting; 4] =
    [&table::AUTH_SECRET, &table::AUTH_SECRET_FILE, &table::AUTH_JWKS, &table::AUTH_ISSUER];

const PLAIN_HTTP: &str = "(http:// works only on loopback and in RELAY_AUTH_HTTP_NETWORKS)";

/// Settings of admission by tokens.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AuthConfig {
    /// The secret of tokens with HS256, HS384 or HS512.
    pub secret: Option<Secret>,
    /// A second secret that is accepted during a rotation. It is empty after it has been withdrawn.
    pub secondary_secret: Option<Secret>,
    /// The public keys of the first issuer.
    pub jwks: Option<JwksSource>,
    /// The audiences, comma-separated, of which a token must have one.
    pub audience: Option<String>,
    /// The claims that stand in for a missing `aud`.
    pub audience_claims: Vec<String>,
    /// The issuers, comma-separated, of which a token must have one.
    pub issuer: Option<String>,
    /// Whether the keys of issuers are found by OpenID discovery.
    pub discovery: bool,
    /// The networks, besides loopback, from which keys may be fetched without TLS.
    pub http_networks: Vec<IpNet>,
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

/// The settings that `waystation token` needs to sign a token that the nodes admit.
#[doc(hidden)]
pub struct TokenSettings {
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
        if !has_keys(values) {
            // An operator who sets a claim, or lists services, means to require tokens. A key that is missing, or whose
            // setting is misspelt, must not leave the relay open.
            let has_claim = values.is_given(&table::AUTH_AUDIENCE) || values.is_given(&table::AUTH_AUDIENCE_CLAIM);
            let has_services = values.is_chosen(&table::AUTH_SERVICES) && !is_waived(values);
            return if has_claim || has_services { Err(ConfigError::ClaimsWithoutKeys) } else { Ok(None) };
        }
        let config = Self {
            secondary_secret: secondary_secret(values)?,
            jwks: values.optional(&table::AUTH_JWKS, Location::parse)?.map(JwksSource::open).transpose()?,
            ..Self::read_for_signing(values)?
        };
        config.check_keys(values).map(|()| Some(config))
    }

    /// Reads all settings except the keys that only verify tokens. The files of those keys need not exist where tokens
    /// are signed.
    fn read_for_signing(values: &Values) -> Result<Self, ConfigError> {
        let (secret, issuer) = (secret(values)?, values.optional(&table::AUTH_ISSUER, parse::name::<String>)?);
        // With a secret, a single issuer is taken to be the operator's own server, so discovery is off by default: the
        // operator never meant to trust keys that this server publishes.
        let names_provider = secret.is_none() || issuer.as_ref().is_some_and(|list| texts(list).len() > 1);
        Ok(Self {
            secret,
            secondary_secret: None,
            jwks: None,
            audience: values.optional(&table::AUTH_AUDIENCE, parse::name)?,
            audience_claims: values
                .optional(&table::AUTH_AUDIENCE_CLAIM, |list| Some(texts(list)))?
                .unwrap_or_default(),
            issuer,
            discovery: values.optional(&table::AUTH_DISCOVERY, parse::boolean)?.unwrap_or(names_provider),
            http_networks: values.optional(&table::AUTH_HTTP_NETWORKS, parse::networks)?.unwrap_or_default(),
            services: values.required(&table::AUTH_SERVICES, services)?,
            subject_max_connections: Typed::read(values, &table::SUBJECT_MAX_CONNECTIONS)?,
            subject_rate: Typed::read(values, &table::SUBJECT_RATE_LIMIT)?,
            subject_message_rate: Typed::read(values, &table::SUBJECT_MESSAGE_RATE_LIMIT)?,
            subject_max_bytes: Typed::read(values, &table::SUBJECT_MAX_STORAGE_BYTES)?,
        })
    }

    /// Returns the issuers, of which there is at least one.
    #[doc(hidden)]
    pub fn issuers(&self) -> Vec<Issuer> {
        let discover = |name: &str| issuers::discovery_url(name, &self.http_networks).filter(|_| self.discovery);
        issuers::assign_keys(self.issuer.as_deref(), self.jwks.clone(), discover)
    }

    /// Returns the audiences, of which a token must have one unless there are none.
    #[doc(hidden)]
    pub fn audiences(&self) -> Vec<String> {
        self.audience.as_deref().map(texts).unwrap_or_default()
    }

    /// Checks that some key can verify tokens, that keys are fetched securely, and that a provider's tokens need an
    /// audience.
    fn check_keys(&self, values: &Values) -> Result<(), ConfigError> {
        let issuers = self.issuers();
        let is_for_provider =
            !self.audience_claims.is_empty() || issuers.iter().any(|issuer| issuer.public_keys.is_some());
        if is_for_provider && !values.is_given(&table::AUTH_AUDIENCE) {
            return Err(ConfigError::JwksWithoutAudience);
        }
        if matches!(&self.jwks, Some(JwksSource::Url(url)) if !issuers::may_fetch(url, &self.http_networks)) {
            return Err(values.invalid(&table::AUTH_JWKS, format!("a path or an https:// URL {PLAIN_HTTP}")));
        }
        // An invalid value is reported already, and must not count as missing.
        let is_faulty = KEYS.iter().any(|setting| values.is_faulty(setting));
        if is_faulty || self.secret.is_some() || self.jwks.is_some() {
            Ok(())
        } else if !self.discovery {
            Err(ConfigError::ClaimsWithoutKeys)
        } else if issuers.iter().any(|issuer| issuer.public_keys.is_none()) {
            let accepted = format!("https:// URLs with commas between {PLAIN_HTTP}, unless RELAY_AUTH_SECRET is set");
            Err(values.invalid(&table::AUTH_ISSUER, accepted))
        } else {
            Ok(())
        }
    }

    /// Returns warnings about keys that admit nobody, or fewer users than the operator has meant.
    pub(super) fn notes(&self, values: &Values) -> Vec<String> {
        let note = |issuer: Issuer| {
            if issuer.keys_in_file().is_some_and(|keys| keys.is_empty()) {
                return Some("RELAY_AUTH_JWKS holds no keys, so it admits nobody".to_owned());
            }
            let name = issuer.name.filter(|_| issuer.public_keys.is_none() && self.secret.is_none())?;
            Some(format!("the issuer {name:?} has no keys, because RELAY_AUTH_JWKS belongs to the first issuer only"))
        };
        let lost_secret = values.left_empty_as(&table::AUTH_SECRET).filter(|_| self.secret.is_none());
        let lost_secret =
            lost_secret.map(|name| format!("{name} is set but empty, so only the provider's tokens are admitted"));
        self.issuers().into_iter().filter_map(note).chain(lost_secret).collect()
    }
}

impl Config {
    /// Whether the clients of `service` need a token.
    #[must_use]
    pub fn needs_token(&self, service: Service) -> bool {
        self.auth.as_ref().is_some_and(|auth| auth.services.has(service))
    }

    /// Says whether admission is on, and for which of the node's services.
    #[doc(hidden)]
    pub fn admission(&self) -> String {
        if self.auth.is_none() {
            return "off".to_owned();
        }
        let is_closed = |service: &Service| self.services.has(*service) && self.needs_token(*service);
        let closed = Vec::from_iter(Service::ALL.into_iter().filter(is_closed).map(Service::name));
        format!("on for {}", if closed.is_empty() { "TURN credentials only".to_owned() } else { closed.join(" and ") })
    }
}

pub(super) fn has_keys(values: &Values) -> bool {
    KEYS.iter().any(|setting| values.is_given(setting))
}

/// [`Config::needs_token`], before the settings are checked.
pub(super) fn needs_token(values: &Values, service: Service) -> bool {
    has_keys(values) && values.required(&table::AUTH_SERVICES, services).is_ok_and(|closed| closed.has(service))
}

/// Whether the operator has set `RELAY_AUTH_SERVICES=none`.
pub(super) fn is_waived(values: &Values) -> bool {
    values.required(&table::AUTH_SERVICES, services) == Ok(ServiceSet::of(|_| false))
}

impl TokenSettings {
    pub(super) fn read(values: &Values) -> Result<Self, ConfigError> {
        let accepted = "the secret of the nodes, or RELAY_AUTH_SECRET_FILE with its file".to_owned();
        let mut config = AuthConfig::read_for_signing(values)?;
        // It matters here only whether the first issuer has public keys, not which.
        config.jwks = values.is_given(&table::AUTH_JWKS).then(|| JwksSource::Url(Uri::default()));
        Ok(Self {
            audience: config.audiences().into_iter().next(),
            issuer: config.issuers().into_iter().find(|issuer| issuer.takes_secret).and_then(|issuer| issuer.name),
            secret: config.secret.ok_or(ConfigError::Missing { setting: table::AUTH_SECRET.name, accepted })?,
        })
    }
}

fn secret(values: &Values) -> Result<Option<Secret>, ConfigError> {
    check::live_secret(values, &table::AUTH_SECRET, &table::AUTH_SECRET_FILE, signing_secret)
}

fn secondary_secret(values: &Values) -> Result<Option<Secret>, ConfigError> {
    fn parse(bytes: &[u8]) -> Option<Secret> {
        if placeholders::is_blank(bytes) { Some(Secret::new(b"")) } else { signing_secret(bytes) }
    }
    check::live_secret(values, &table::AUTH_SECONDARY_SECRET, &table::AUTH_SECONDARY_SECRET_FILE, parse)
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const SECRET: (&str, &str) = ("RELAY_AUTH_SECRET", "0123456789abcdef0123456789abcdef");

    #[test]
    fn settings_that_would_admit_strangers_stop_the_start() {
        let audience = ("RELAY_AUTH_AUDIENCE", "chat");
        let cases: [(&[_], _); 12] = [
            (&[("RELAY_AUTH_ISSUER", "https://id.example")], "set RELAY_AUTH_AUDIENCE"),
            (&[("RELAY_AUTH_ISSUER", "http://id.example"), audience], "RELAY_AUTH_HTTP_NETWORKS"),
            (&[("RELAY_AUTH_ISSUER", "https://id.example"), ("RELAY_AUTH_DISCOVERY", "no"), audience], "would be open"),
            (&[SECRET, ("RELAY_AUTH_AUDIENCE_CLAIM", "azp")], "set RELAY_AUTH_AUDIENCE"),
            (&[("RELAY_AUTH_SECRET", &SECRET.1[1..])], "at least 32 bytes"),
            (&[("RELAY_AUTH_SECRET", "-----BEGIN PUBLIC KEY----- MCowBQYDK2VwAyEA")], "PEM"),
            (&[("RELAY_AUTH_SECONDARY_SECRET", SECRET.1)], "set RELAY_AUTH_SECRET as well"),
            (&[("RELAY_AUTH_JWKS", "https://id.example/keys")], "set RELAY_AUTH_AUDIENCE"),
            (&[("RELAY_AUTH_JWKS", "http://id.example/keys"), audience], "https://"),
            (&[("RELAY_AUTH_JWKS_URL", "https://id.example/keys")], "unprotected"),
            (&[audience], "would be open"),
            (&[("RELAY_AUTH_SERVICES", "all")], "would be open"),
        ];
        for (pairs, expected) in cases {
            let error = Config::from_pairs(pairs.iter().copied()).unwrap_err().to_string();
            assert!(error.contains(expected), "{pairs:?}: {error}");
        }
        assert!(Config::from_pairs([SECRET, ("RELAY_AUTH_SERVICES", "mailbox,turn")]).is_err());
    }

    #[test]
    fn services_are_taken_as_people_type_them() {
        for all in ["vault,mailbox,p2p", "Vaults, mailboxes, libp2p", "all"] {
            let config = Config::from_pairs([SECRET, ("RELAY_AUTH_SERVICES", all)]).unwrap();
            assert_eq!((config.notes.len(), &*config.admission()), (0, "on for vault and mailbox and p2p"));
        }
    }

    #[test]
    fn an_empty_secret_beside_a_provider_has_a_warning() {
        let provider = [(SECRET.0, ""), ("RELAY_AUTH_ISSUER", "https://id.test"), ("RELAY_AUTH_AUDIENCE", "chat")];
        assert!(Config::from_pairs(provider).unwrap().notes.concat().contains("RELAY_AUTH_SECRET is set but empty"));
    }
}
