//! Determines for which relay a certificate is valid.
//!
//! A certificate with names of the form `urn:waystation:relay:ID` (URIs among its alternative names, RFC 5280, section
//! 4.2.1.6) is valid for those relays only. Without such names, it is valid for the relay whose id equals one of its
//! DNS names, case included. A certificate with neither identifies no relay: the other side must remember its key.

use std::fmt;
use std::str::FromStr;

use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use webpki::EndEntityCert;

use waystation_domain::ids::NodeId;

/// Prefix of a relay's name in a certificate.
const RELAY: &str = "urn:waystation:relay:";

/// The SHA-256 of a public key, as a certificate has it (`SubjectPublicKeyInfo`, RFC 5280, section 4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyDigest(pub [u8; 32]);

impl fmt::Display for KeyDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for KeyDigest {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        hex::FromHex::from_hex(text).map(Self)
    }
}

/// Whether a certificate names a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayMatch {
    /// It names this relay.
    Named,
    /// It names other relays only.
    OtherRelays,
    /// It names no relay by a URI, and none of its DNS names is this relay's id.
    Unnamed,
}

/// The key and names of a verified certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayCertificate {
    /// Digest of its public key.
    pub key: KeyDigest,
    relays: Vec<String>,
    hosts: Vec<String>,
}

impl RelayCertificate {
    /// Reads a certificate; `None` if it is invalid.
    #[must_use]
    pub fn read(der: &CertificateDer<'_>) -> Option<Self> {
        let certificate = EndEntityCert::try_from(der).ok()?;
        let relays = certificate.valid_uri_names().filter_map(|name| name.strip_prefix(RELAY));
        Some(Self {
            key: KeyDigest(Sha256::digest(certificate.subject_public_key_info()).into()),
            relays: relays.map(str::to_owned).collect(),
            hosts: certificate.valid_dns_names().map(str::to_owned).collect(),
        })
    }

    /// Returns the ids of the relays that it names.
    pub fn relays(&self) -> impl Iterator<Item = &str> {
        let names = if self.relays.is_empty() { &self.hosts } else { &self.relays };
        names.iter().map(String::as_str)
    }

    /// Returns the relay that it names, if there is exactly one: a relay with this certificate may use that id.
    #[must_use]
    pub fn only_relay(&self) -> Option<NodeId> {
        let mut ids = self.relays().filter_map(|name| name.parse().ok());
        ids.next().filter(|first| ids.all(|other| other == *first))
    }

    /// Returns whether it names this relay.
    #[must_use]
    pub fn match_relay(&self, relay: &str) -> RelayMatch {
        if self.relays().any(|name| name == relay) {
            return RelayMatch::Named;
        }
        if self.relays.is_empty() { RelayMatch::Unnamed } else { RelayMatch::OtherRelays }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, KeyPair, PublicKeyData, SanType};

    use super::*;

    fn certificate(hosts: &[&str], uris: &[&str]) -> (CertificateDer<'static>, KeyPair) {
        let mut params =
            CertificateParams::new(hosts.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
        params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().der().clone(), key)
    }

    #[test]
    fn names_of_relays_count_alone_if_there_are_any() {
        let read = |hosts: &[&str], uris: &[&str]| RelayCertificate::read(&certificate(hosts, uris).0).unwrap();
        let urn = read(&["eu-1"], &["https://eu-1", "urn:waystation:relay:eu-2", "urn:waystation:relay:Eu-3"]);
        assert_eq!(urn.match_relay("eu-2"), RelayMatch::Named);
        assert_eq!(urn.match_relay("Eu-3"), RelayMatch::Named);
        for other in ["eu-1", "eu-3", "eu", ""] {
            assert_eq!(urn.match_relay(other), RelayMatch::OtherRelays, "{other}");
        }
        let host = read(&["eu-1", "*.example"], &[]);
        assert_eq!(host.match_relay("eu-1"), RelayMatch::Named);
        for other in ["EU-1", "a.example", "eu-2"] {
            assert_eq!(host.match_relay(other), RelayMatch::Unnamed, "{other}");
        }
        assert_eq!(read(&[], &[]).match_relay("eu-1"), RelayMatch::Unnamed);
    }

    #[test]
    fn a_certificate_may_name_one_relay_and_say_so_twice() {
        let only = |hosts: &[&str], uris: &[&str]| {
            let named = RelayCertificate::read(&certificate(hosts, uris).0).unwrap().only_relay();
            named.map(|relay| relay.to_string())
        };
        assert_eq!(only(&["eu.example", "*.eu.example", "eu.example"], &[]).as_deref(), Some("eu.example"));
        assert_eq!(only(&["a.example", "b.example"], &["urn:waystation:relay:eu"]).as_deref(), Some("eu"));
        assert_eq!(only(&["a.example", "b.example"], &[]), None);
        assert_eq!(only(&[], &[]), None);
    }

    /// The digest equals the output of `openssl x509 -pubkey | openssl pkey -pubin -outform der | sha256sum`.
    #[test]
    fn a_key_is_known_by_the_digest_of_its_whole_public_part() {
        let (certificate, key) = certificate(&[], &[]);
        let digest = RelayCertificate::read(&certificate).unwrap().key;
        assert_eq!(digest.0, <[u8; 32]>::from(Sha256::digest(key.subject_public_key_info())));
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert!("ab".parse::<KeyDigest>().is_err());
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>, at: usize, byte: u8) {
            drop(RelayCertificate::read(&bytes.into()));
            let mut der = certificate(&["a"], &["urn:waystation:relay:b"]).0.to_vec();
            let at = at % der.len();
            der[at] = byte;
            drop(RelayCertificate::read(&der.into()));
        }
    }
}
