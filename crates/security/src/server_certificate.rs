//! A certificate of the TLS port for clients, ready for handshakes.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, InconsistentKeys};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use super::pem::{CERTIFICATE, KEY, PemFiles};
use super::reload::Fault;
use waystation_domain::clock::Millis;

/// The protocols that clients may name in ALPN. The port does not speak HTTP/2, and browsers name nothing for TURN, so
/// the first bytes inside TLS decide what a connection is.
const PROTOCOLS: [&str; 4] = ["http/1.1", "http/1.0", "stun.turn", "stun.nat-discovery"];

/// A certificate with its chain and its key.
pub struct ServerCertificate {
    /// The configuration of a server that presents it.
    pub tls: Arc<ServerConfig>,
    /// The certificate without its chain.
    pub leaf: CertificateDer<'static>,
    /// Its host names, which may be wildcards, and its IP addresses.
    pub names: Vec<String>,
    /// The distinguished name of its issuer.
    pub issuer: String,
    /// Its serial number, in hexadecimal digits.
    pub serial: String,
    /// The start of its validity.
    pub not_before: Millis,
    /// The end of its validity.
    pub not_after: Millis,
}

impl fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCertificate").field("names", &self.names).finish_non_exhaustive()
    }
}

impl ServerCertificate {
    /// Reads the chain from the first file, and the key from the second.
    ///
    /// # Errors
    /// The fault, and the index of the faulty file.
    pub fn from_pem(contents: &[Vec<u8>]) -> Result<Self, Fault> {
        let PemFiles { chain, key, .. } = PemFiles::read(contents)?;
        let leaf = chain.first().cloned().ok_or((CERTIFICATE, "holds no certificate".to_owned()))?;
        let (_, parsed) =
            parse_x509_certificate(&leaf).map_err(|error| (CERTIFICATE, format!("cannot be read: {error}")))?;
        let certified = CertifiedKey::from_der(chain, key, &default_provider()).map_err(describe)?;
        let mut tls = presenting(certified, &PROTOCOLS).map_err(describe)?;
        // A ticket saves a client that comes back the signature, and costs the node no memory.
        tls.ticketer = Ticketer::new().map_err(describe)?;
        tls.send_tls13_tickets = 1;
        let names = parsed.subject_alternative_name().ok().flatten();
        let time = |time: ASN1Time| Millis(u64::try_from(time.timestamp()).unwrap_or_default() * 1000);
        Ok(Self {
            tls: Arc::new(tls),
            names: names.iter().flat_map(|names| &names.value.general_names).filter_map(name).collect(),
            issuer: parsed.issuer().to_string(),
            serial: hex::encode(parsed.serial.to_bytes_be()),
            not_before: time(parsed.validity().not_before),
            not_after: time(parsed.validity().not_after),
            leaf: leaf.clone(),
        })
    }

    /// Whether this time lies within its validity.
    #[must_use]
    pub fn is_valid_at(&self, time: Millis) -> bool {
        (self.not_before..=self.not_after).contains(&time)
    }

    /// Whether clients accept it for this host name or IP address.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        let Ok(name) = ServerName::try_from(name) else { return false };
        webpki::EndEntityCert::try_from(&self.leaf)
            .is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

/// Configures a server that presents a certificate which rustls would refuse to parse, such as that of an ACME
/// challenge, to clients that name `protocol`.
///
/// # Errors
/// If the key cannot be used.
pub fn unchecked(
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    protocol: &str,
) -> Result<ServerConfig, Error> {
    let key = default_provider().key_provider.load_private_key(key)?;
    presenting(CertifiedKey::new(vec![certificate], key), &[protocol])
}

fn presenting(certified: CertifiedKey, protocols: &[&str]) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(config)
}

fn describe(error: Error) -> Fault {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            (KEY, "is not the key of the first certificate in its chain".to_owned())
        }
        Error::InvalidCertificate(error) => (CERTIFICATE, format!("cannot be used: {error}")),
        error => (KEY, format!("cannot be used: {error}")),
    }
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(names: &[&str]) -> [Vec<u8>; 2] {
        let made =
            rcgen::generate_simple_self_signed(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        [made.cert.pem().into(), made.signing_key.serialize_pem().into()]
    }

    #[test]
    fn a_certificate_covers_its_names_as_clients_see_them() {
        let certificate = ServerCertificate::from_pem(&files(&["*.relay.example", "192.0.2.1"])).unwrap();
        assert_eq!(certificate.names, ["*.relay.example", "192.0.2.1"]);
        let covered = ["a.relay.example", "192.0.2.1", "relay.example", "a.b.relay.example"];
        assert_eq!(covered.map(|name| certificate.covers(name)), [true, true, false, false]);
    }

    #[test]
    fn chain_and_key_may_share_a_file_from_windows() {
        let both = String::from_utf8(files(&["relay.example"]).concat()).unwrap().replace('\n', "\r\n").into_bytes();
        assert!(ServerCertificate::from_pem(&[both.clone(), both]).unwrap().covers("relay.example"));
    }
}
