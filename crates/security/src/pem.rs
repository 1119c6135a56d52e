//! Configures TLS servers from the PEM files with a certificate, its key and the authorities of its clients.

use std::sync::Arc;

use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::reload::Fault;
use waystation_crypto::pem::{certificates, private_key};

/// The protocol spoken inside TLS: HTTP/2 (RFC 7301, RFC 9113).
pub(super) const ALPN: &[u8] = b"h2";

/// Indexes of the files in a setting with a certificate, its key and authorities.
pub(super) const CERTIFICATE: usize = 0;
pub(super) const KEY: usize = 1;
const AUTHORITIES: usize = 2;

/// The contents of the files with a certificate, its key and, if there is a third file, authorities.
pub(super) struct PemFiles {
    /// The certificate, and the intermediate ones up to its authority.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// Authorities that must have issued the certificates of others.
    pub roots: Option<Arc<RootCertStore>>,
}

impl PemFiles {
    pub fn read(contents: &[Vec<u8>]) -> Result<Self, Fault> {
        let file = |index: usize| contents.get(index).map(Vec::as_slice).unwrap_or_default();
        let chain = certificates(file(CERTIFICATE)).map_err(|reason| (CERTIFICATE, reason))?;
        let key = private_key(file(KEY)).map_err(|reason| (KEY, reason))?;
        let roots = contents.get(AUTHORITIES).map(|pem| roots(pem).map(Arc::new)).transpose();
        Ok(Self { chain, key, roots: roots.map_err(|reason| (AUTHORITIES, reason))? })
    }
}

fn roots(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    Ok(roots)
}

/// Configures a TLS server with the certificate and key in the first two files. If there is a third file, clients need
/// a certificate from an authority in it.
///
/// # Errors
/// The fault, and the index of the faulty file.
pub fn server(contents: &[Vec<u8>]) -> Result<ServerConfig, Fault> {
    let PemFiles { chain, key, roots } = PemFiles::read(contents)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let invalid = |error: &dyn std::fmt::Display| (CERTIFICATE, error.to_string());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| invalid(&error))?;
    let builder = match roots {
        None => builder.with_no_client_auth(),
        Some(roots) => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(roots, provider).build().map_err(|error| invalid(&error))?,
        ),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(|error| invalid(&error))?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Sessions are not resumed: one would outlive the certificate that authenticated the operator.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Configures a TLS server for TURN clients. Some of them name `stun.turn` in ALPN (RFC 7443) and others nothing, so
/// the server asks for no protocol.
///
/// # Errors
/// Like [`server`].
pub fn turn_server(contents: &[Vec<u8>]) -> Result<ServerConfig, Fault> {
    let mut config = server(contents)?;
    config.alpn_protocols.clear();
    Ok(config)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn escaped_line_breaks_are_accepted_and_no_message_holds_a_part_of_a_key() {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(vec!["relay".to_owned()]).unwrap().self_signed(&key).unwrap();
        let escaped = |pem: String| pem.replace('\n', "\\n").into_bytes();
        assert!(server(&[escaped(certificate.pem()), escaped(key.serialize_pem())]).is_ok());

        let pem = key.serialize_pem();
        let secret = pem.lines().nth(1).unwrap();
        let broken = [
            pem.replace('\n', " "),
            pem.replace("-----END", "----END"),
            pem.replace(secret, &format!("{secret}!")),
            secret.to_owned(),
        ];
        for broken in broken {
            let (file, message) = server(&[certificate.pem().into_bytes(), broken.into_bytes()]).err().unwrap();
            let bytes = format!("{:?}", &secret.as_bytes()[..8]);
            let leaked = message.contains(&secret[..8]) || message.contains(bytes.trim_matches(['[', ']']));
            assert!(file == KEY && message.contains("private key in PEM") && !leaked, "{message}");
        }
    }
}
