//! Settings of the admin port: its address, and how callers authenticate. Reads the files of its token and
//! certificates.

use std::net::SocketAddr;
use std::path::PathBuf;

use rustls::ServerConfig;

use super::check::{reloaded, revocable};
use super::error::ConfigError;
use super::parse;
use super::placeholders;
use super::secondary;
use super::secret::Secret;
use super::setting::Setting;
use super::table;
use super::values::Values;
use waystation_security::pem;
use waystation_security::reload::{Partial, Reloaded};

/// The default folder for backups, within the data folder.
const BACKUPS: &str = "backups";

/// The admin port. Unless it listens on loopback, callers must have a token or a certificate.
#[derive(Debug, Clone)]
pub struct AdminConfig {
    /// The address on which it listens; port 0 picks a free port.
    pub listen: SocketAddr,
    /// The bearer token that callers must send; `None`: no token is needed. It is empty after it has been withdrawn.
    pub token: Option<Reloaded<Secret>>,
    /// A second token that is accepted too, while operators replace theirs.
    pub secondary_token: Option<Reloaded<Option<Secret>>>,
    /// The TLS configuration; `None`: plain text.
    pub tls: Option<Reloaded<ServerConfig>>,
    /// The parent folder of all backups.
    pub backups: PathBuf,
}

impl AdminConfig {
    /// Reads and checks these settings, and reports all errors together.
    pub(super) fn read(values: &Values) -> Result<Self, Vec<ConfigError>> {
        let listen = values.address(&table::ADMIN_ADDR);
        let token = token(values);
        let tls = tls(values);
        let secondary_token = secondary_token(values);
        let backups = backups(values);
        match (listen, token, secondary_token, tls, backups) {
            (Ok(listen), Ok(token), Ok(secondary_token), Ok((tls, mutual)), Ok(backups)) => {
                let proven = token.is_some() || mutual || values.is_given(&table::ADMIN_ROLES_FILE);
                if !proven && !listen.ip().is_loopback() {
                    return Err(vec![ConfigError::NeedsAdminProof]);
                }
                Ok(Self { listen, token, secondary_token, tls, backups })
            }
            (listen, token, secondary_token, tls, backups) => {
                let errors = [listen.err(), token.err(), secondary_token.err(), tls.err(), backups.err()];
                // An invalid value is already reported, so its setting must not be reported as missing too.
                let known = |error: &ConfigError| matches!(error, ConfigError::Missing { setting, .. } if values.is_faulty_name(setting));
                Err(errors.into_iter().flatten().filter(|error| !known(error)).collect())
            }
        }
    }
}

pub(super) fn backups(values: &Values) -> Result<PathBuf, ConfigError> {
    match values.optional(&table::BACKUP_DIR, parse::path)? {
        Some(path) => Ok(path),
        None => Ok(values.required(&table::DATA_DIR, parse::path)?.join(BACKUPS)),
    }
}

fn token(values: &Values) -> Result<Option<Reloaded<Secret>>, ConfigError> {
    let setting = &table::ADMIN_TOKEN_FILE;
    let Some(path) = values.optional(setting, parse::path)? else { return Ok(None) };
    revocable("the token of operators", setting, path, false, read_token).map(Some)
}

fn secondary_token(values: &Values) -> Result<Option<Reloaded<Option<Secret>>>, ConfigError> {
    let setting = &table::ADMIN_SECONDARY_TOKEN_FILE;
    let first = &table::ADMIN_TOKEN_FILE;
    let Some(path) = values.optional(setting, parse::path)? else { return Ok(None) };
    secondary::needs(values, &[first], setting)?;
    revocable("the secondary token of operators", setting, path, true, read_secondary_token).map(Some)
}

/// Reads the secondary token. An empty file means that there is none, so operators can withdraw the old token without a
/// restart.
fn read_secondary_token(bytes: &[u8]) -> Partial<Option<Secret>> {
    match read_token(bytes) {
        (token, None) => (Some(token), None),
        (_, fault) => (None, fault.filter(|_| !placeholders::is_blank(bytes))),
    }
}

fn read_token(bytes: &[u8]) -> Partial<Secret> {
    let least = parse::MIN_SECRET_BYTES;
    match str::from_utf8(bytes.trim_ascii())
        .ok()
        .filter(|_| placeholders::secret_bytes(bytes) >= least)
        .and_then(parse::token)
    {
        Some(token) => (token, None),
        None => (Secret::new(b""), Some(format!("must hold at least {least} visible ASCII characters without spaces"))),
    }
}

/// Reads the TLS configuration, and whether callers must have a certificate (mutual TLS).
fn tls(values: &Values) -> Result<(Option<Reloaded<ServerConfig>>, bool), ConfigError> {
    let path = |setting: &Setting| values.optional(setting, parse::path);
    let paths = (path(&table::ADMIN_TLS_CERT)?, path(&table::ADMIN_TLS_KEY)?, path(&table::ADMIN_TLS_CA)?);
    let (certificate, key, authorities) = match paths {
        (None, None, None) => return Ok((None, false)),
        (Some(certificate), Some(key), authorities) => (certificate, key, authorities),
        _ => return Err(ConfigError::HalfAdminTls),
    };
    let mutual = authorities.is_some();
    let mut files = vec![(&table::ADMIN_TLS_CERT, certificate), (&table::ADMIN_TLS_KEY, key)];
    files.extend(authorities.map(|path| (&table::ADMIN_TLS_CA, path)));
    Ok((Some(reloaded("certificates of the operators' port", &files, pem::server)?), mutual))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use crate::Config;

    const ELSEWHERE: (&str, &str) = ("RELAY_ADMIN_ADDR", "0.0.0.0:9091");

    fn errors(pairs: &[(&str, &str)]) -> String {
        Config::from_pairs(pairs.iter().copied()).map(|_| ()).unwrap_err().to_string()
    }

    /// Files with a self-signed certificate and its key.
    fn files() -> (tempfile::TempDir, [String; 2]) {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["relay".to_owned()]).unwrap().self_signed(&key).unwrap();
        let names = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        std::fs::write(&names[0], certificate.pem()).unwrap();
        std::fs::write(&names[1], key.serialize_pem()).unwrap();
        (dir, names.map(|name| name.to_str().unwrap().to_owned()))
    }

    #[test]
    fn beyond_loopback_callers_need_a_token_or_a_certificate() {
        let (_dir, [cert, key]) = files();
        assert!(Config::from_pairs([]).unwrap().admin.listen.ip().is_loopback());
        assert!(errors(&[ELSEWHERE]).contains("RELAY_ADMIN_TOKEN_FILE"));
        let tls = [("RELAY_ADMIN_TLS_CERT", cert.as_str()), ("RELAY_ADMIN_TLS_KEY", key.as_str())];
        assert!(errors(&[ELSEWHERE, tls[0], tls[1]]).contains("RELAY_ADMIN_TOKEN_FILE"), "anybody may use that");
        Config::from_pairs([ELSEWHERE, tls[0], tls[1], ("RELAY_ADMIN_TLS_CA", cert.as_str())]).unwrap();
        let token = tempfile::NamedTempFile::new().unwrap();
        Config::from_pairs([ELSEWHERE, ("RELAY_ADMIN_ROLES_FILE", token.path().to_str().unwrap())]).unwrap();
        std::fs::write(token.path(), "0123456789abcdef\n").unwrap();
        let token = ("RELAY_ADMIN_TOKEN_FILE", token.path().to_str().unwrap());
        let config = Config::from_pairs([ELSEWHERE, token]).unwrap();
        assert_eq!(config.admin.token.unwrap().current().expose(), b"0123456789abcdef");
    }

    #[test]
    fn errors_of_its_files_name_their_setting() {
        let (dir, [cert, key]) = files();
        let short = dir.path().join("short");
        std::fs::write(&short, "too short").unwrap();
        let short = short.to_str().unwrap();
        let text = errors(&[("RELAY_ADMIN_TOKEN_FILE", short)]);
        assert!(text.contains("RELAY_ADMIN_TOKEN_FILE") && text.contains("16"), "{text}");
        assert!(errors(&[("RELAY_ADMIN_TLS_CERT", &cert)]).contains("RELAY_ADMIN_TLS_KEY"));
        let text = errors(&[("RELAY_ADMIN_TLS_CERT", &cert), ("RELAY_ADMIN_TLS_KEY", &cert)]);
        assert!(text.contains("RELAY_ADMIN_TLS_KEY") && text.contains("no private key"), "{text}");
        let (_other, [_, foreign]) = files();
        let text = errors(&[("RELAY_ADMIN_TLS_CERT", &cert), ("RELAY_ADMIN_TLS_KEY", &foreign)]);
        assert!(text.contains("RELAY_ADMIN_TLS_CERT"), "{text}");
        let ca =
            [("RELAY_ADMIN_TLS_CERT", cert.as_str()), ("RELAY_ADMIN_TLS_KEY", &key), ("RELAY_ADMIN_TLS_CA", short)];
        assert!(errors(&ca).contains("RELAY_ADMIN_TLS_CA"));
    }

    #[test]
    fn an_invalid_address_is_reported_once() {
        assert_eq!(errors(&[("RELAY_ADMIN_ADDR", "nowhere")]).lines().count(), 1);
    }
}
