//! Settings of the TLS port: its address, and where its certificates come from.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::check::{direct_or_file, reloaded};
use super::error::ConfigError;
use super::secret::Secret;
use super::setting::Setting;
use super::values::Values;
use super::{names, parse, table};
use waystation_domain::spelling::unquoted;
use waystation_security::reload::Reloaded;
use waystation_security::server_certificate::ServerCertificate;

/// The port that serves all clients over TLS.
#[derive(Debug, Clone)]
pub struct TlsConfig {
    /// The address on which it listens; `None`: port 443 of all addresses.
    pub listen: Option<SocketAddr>,
    /// The host that clients are told; `None`: the certificate has only wildcards.
    pub public_host: Option<String>,
    /// The port that clients are told; `None`: the one on which it listens.
    pub public_port: Option<u16>,
    /// Where its certificates come from.
    pub certificates: CertificateSource,
}

/// Where the certificates of the TLS port come from.
#[derive(Debug, Clone)]
pub enum CertificateSource {
    /// The operator keeps one in files.
    Files(Reloaded<ServerCertificate>),
    /// The cluster orders them.
    Acme(AcmeConfig),
}

/// Certificates by ACME (RFC 8555).
#[derive(Debug, Clone)]
pub struct AcmeConfig {
    /// Host names in lower case, and IP addresses. Each gets a certificate of its own.
    pub names: Vec<String>,
    /// The URL of the authority's directory.
    pub directory: String,
    /// The contact of the account.
    pub email: Option<String>,
    /// The challenges to try, at least one.
    pub challenges: Vec<AcmeChallenge>,
    /// The id and the key of an external account binding.
    pub external_account: Option<(String, Secret)>,
}

/// A way to prove a name to the authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum AcmeChallenge {
    /// A certificate at port 443 (RFC 8737).
    #[serde(rename = "tls-alpn-01")]
    TlsAlpn,
    /// A file at port 80 (RFC 8555, section 8.3).
    #[serde(rename = "http-01")]
    Http,
}

impl AcmeChallenge {
    /// Its name in settings and at the authority.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::TlsAlpn => "tls-alpn-01",
            Self::Http => "http-01",
        }
    }
}

impl TlsConfig {
    /// Reads these settings; `None` if they name no certificate.
    pub(super) fn read(values: &Values) -> Result<Option<Self>, ConfigError> {
        // An invalid value is already reported, so its setting must not be reported as missing too.
        if [&table::TLS_DOMAINS, &table::TLS_CERT, &table::TLS_KEY].iter().any(|setting| values.is_faulty(setting)) {
            return Ok(None);
        }
        let listen = values.optional_address(&table::TLS_LISTEN_ADDR);
        let certificates = match (values.optional(&table::TLS_DOMAINS, names::domains)?, files(values)?) {
            (None, None) if listen.is_none() => return Ok(None),
            (None, None) => {
                let why = "RELAY_TLS_LISTEN_ADDR needs it, or RELAY_TLS_CERT and RELAY_TLS_KEY";
                return Err(missing(&table::TLS_DOMAINS, why));
            }
            (Some(_), Some(_)) => {
                return Err(values.invalid(&table::TLS_DOMAINS, "unset if RELAY_TLS_CERT is set".to_owned()));
            }
            (Some(names), None) => CertificateSource::Acme(AcmeConfig::read(values, names)?),
            (None, Some(files)) => CertificateSource::Files(files),
        };
        let (public_host, public_port) = values.optional(&table::TLS_PUBLIC_ADDR, names::host_and_port)?.unzip();
        let public_host = public_host.or_else(|| certificates.first_name());
        Ok(Some(Self { listen, public_host, public_port: public_port.flatten(), certificates }))
    }
}

impl CertificateSource {
    fn first_name(&self) -> Option<String> {
        match self {
            Self::Files(files) => files.current().names.iter().find(|name| !name.starts_with('*')).cloned(),
            Self::Acme(acme) => acme.names.first().cloned(),
        }
    }
}

impl AcmeConfig {
    fn read(values: &Values, names: Vec<String>) -> Result<Self, ConfigError> {
        let challenges = |text: &str| {
            let all = [AcmeChallenge::TlsAlpn, AcmeChallenge::Http].into_iter();
            Some(all.filter(|challenge| text == "auto" || text == challenge.name()).collect())
        };
        Ok(Self {
            names,
            directory: values.required(&table::ACME_DIRECTORY, parse::url)?.to_string(),
            email: values.optional(&table::ACME_EMAIL, names::email)?,
            challenges: values.required(&table::ACME_CHALLENGE, challenges)?,
            external_account: external_account(values)?,
        })
    }
}

fn files(values: &Values) -> Result<Option<Reloaded<ServerCertificate>>, ConfigError> {
    match (values.optional(&table::TLS_CERT, parse::path)?, values.optional(&table::TLS_KEY, parse::path)?) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(missing(&table::TLS_KEY, "RELAY_TLS_CERT needs its key, which may be in the same file")),
        (None, Some(_)) => Err(missing(&table::TLS_CERT, "RELAY_TLS_KEY needs its certificate")),
        (Some(certificate), Some(key)) => {
            let files = [(&table::TLS_CERT, certificate), (&table::TLS_KEY, key)];
            reloaded("certificate of the TLS port", &files, ServerCertificate::from_pem).map(Some)
        }
    }
}

fn external_account(values: &Values) -> Result<Option<(String, Secret)>, ConfigError> {
    let text = |bytes: &[u8]| Some(unquoted(str::from_utf8(bytes).ok()?).to_owned());
    let id = values.optional(&table::ACME_EAB_ID, |id| Some(id.to_owned()))?;
    let key = direct_or_file(values, &table::ACME_EAB_KEY, &table::ACME_EAB_KEY_FILE, text)?;
    // Authorities show the key in either alphabet of base64, with or without padding.
    let key = key.map(|key| URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_")));
    match (id, key) {
        (None, None) => Ok(None),
        (Some(id), Some(Ok(key))) => Ok(Some((id, Secret::new(&key)))),
        (None, Some(_)) => Err(missing(&table::ACME_EAB_ID, "RELAY_ACME_EAB_KEY needs its id")),
        (Some(_), _) => Err(missing(&table::ACME_EAB_KEY, "RELAY_ACME_EAB_ID needs its key, in base64url")),
    }
}

fn missing(setting: &Setting, why: &str) -> ConfigError {
    ConfigError::Missing { setting: setting.name, accepted: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    fn error(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).unwrap_err().to_string()
    }

    #[test]
    fn a_name_is_the_whole_set_up() {
        assert!(Config::from_pairs([]).unwrap().tls.is_none());
        let tls = Config::from_pairs([("RELAY_TLS_DOMAINS", "\"Relay.Example b.example\"")]).unwrap().tls.unwrap();
        assert_eq!((tls.listen, tls.public_host.as_deref(), tls.public_port), (None, Some("relay.example"), None));
        let CertificateSource::Acme(acme) = tls.certificates else { panic!("{tls:?}") };
        assert_eq!(acme.names, ["relay.example", "b.example"]);
        assert_eq!(acme.challenges, [AcmeChallenge::TlsAlpn, AcmeChallenge::Http]);
    }

    #[test]
    fn half_a_set_up_names_the_missing_setting() {
        let name = ("RELAY_TLS_DOMAINS", "relay.example");
        for (pairs, missing) in [
            (&[("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:8443")][..], "RELAY_TLS_DOMAINS"),
            (&[("RELAY_TLS_CERT", "cert.pem")], "RELAY_TLS_KEY"),
            (&[("RELAY_TLS_KEY", "key.pem")], "RELAY_TLS_CERT"),
            (&[name, ("RELAY_ACME_EAB_ID", "id")], "RELAY_ACME_EAB_KEY"),
            (&[name, ("RELAY_ACME_EAB_KEY", "a2V5")], "RELAY_ACME_EAB_ID"),
        ] {
            assert!(error(pairs).starts_with(&format!("{missing} must be set")), "{}", error(pairs));
        }
    }

    #[test]
    fn a_wildcard_is_refused_once_with_the_reason() {
        let error = error(&[("RELAY_TLS_DOMAINS", "*.example"), ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:8443")]);
        assert!(error.contains("without wildcards") && !error.contains('\n'), "{error}");
    }
}
