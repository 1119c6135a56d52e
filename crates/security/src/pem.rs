//! Reads certificates, private keys and authorities from PEM (RFC 7468), and configures TLS for the admin port.

use std::borrow::Cow;
use std::sync::Arc;

use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::reload::Fault;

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

/// Reads all certificates of a file, at least one.
///
/// # Errors
/// A description of what is wrong, without contents of the file.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = with_line_breaks(pem);
    let unusable = |index, error| format!("certificate {} cannot be used: {}", index + 1, describe(&error));
    let read = CertificateDer::pem_slice_iter(&pem).enumerate();
    let chain = read.map(|(index, one)| one.map_err(|error| unusable(index, error))).collect::<Result<Vec<_>, _>>()?;
    if chain.is_empty() { Err("holds no certificate in PEM".to_owned()) } else { Ok(chain) }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    // PKCS #8 says so in its first line, and the older format of OpenSSL in a header (RFC 1421, section 4.6.1.1).
    let marks = ["BEGIN ENCRYPTED PRIVATE KEY", "4,ENCRYPTED"];
    let is_encrypted = marks.iter().any(|mark| memchr::memmem::find(pem, mark.as_bytes()).is_some());
    PrivateKeyDer::from_pem_slice(&with_line_breaks(pem)).map_err(|error| match is_encrypted {
        true => "holds a private key that is encrypted with a passphrase: `openssl pkey -in FILE -out NEW_FILE` \
                 writes it without one"
            .to_owned(),
        false => format!("holds no private key in PEM: {}", describe(&error)),
    })
}

/// Restores the line breaks of PEM text. Environment variables, JSON and secrets of build servers turn each into a
/// backslash and an n.
fn with_line_breaks(pem: &[u8]) -> Cow<'_, [u8]> {
    match str::from_utf8(pem) {
        Ok(text) if text.contains("\\n") => text.replace("\\r", "").replace("\\n", "\n").into_bytes().into(),
        _ => pem.into(),
    }
}

/// Describes an error. The parser's own message is not used: it quotes the file, which may be a private key.
fn describe(error: &pem::Error) -> &'static str {
    match error {
        pem::Error::NoItemsFound => "there is none",
        pem::Error::MissingSectionEnd { .. } => "the line that ends it is missing",
        pem::Error::IllegalSectionStart { .. } => "the line that begins it is malformed",
        pem::Error::Base64Decode(_) => "what is between its first and last line is no base64",
        _ => "it cannot be read",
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
