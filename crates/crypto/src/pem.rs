//! Reads certificates and private keys from PEM (RFC 7468).

use std::borrow::Cow;

use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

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

/// Reads the first private key of a file.
///
/// # Errors
/// Like [`certificates`].
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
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
