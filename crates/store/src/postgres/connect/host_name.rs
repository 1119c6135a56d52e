//! Whether a certificate names a host, by libpq's rules (PostgreSQL's manual, "Client Verification of Server
//! Certificates"). Unlike those of the web, they fall back to the common name.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// The common name counts only if no alternative name is of the host's kind.
pub(super) fn is_named(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let Ok(extension) = certificate.subject_alternative_name() else { return false };
    let address = host.parse::<IpAddr>().ok();
    let mut has_own_kind = false;
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match (name, address) {
            (GeneralName::DNSName(name), _) if matches(name, host) => return true,
            (GeneralName::IPAddress(octets), Some(IpAddr::V4(address))) if *octets == address.octets() => return true,
            (GeneralName::IPAddress(octets), Some(IpAddr::V6(address))) if *octets == address.octets() => return true,
            (GeneralName::DNSName(_), None) | (GeneralName::IPAddress(_), Some(_)) => has_own_kind = true,
            _ => {}
        }
    }
    let common_name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    !has_own_kind && common_name.is_some_and(|name| matches(name, host))
}

/// A leading `*` stands for one label.
fn matches(name: &str, host: &str) -> bool {
    match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && !rest.is_empty() && domain.eq_ignore_ascii_case(rest)
        }
        _ => name.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn names(common_name: &str, alternatives: &[&str], host: &str) -> bool {
        let mut params =
            CertificateParams::new(alternatives.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        is_named(&x509_parser::parse_x509_certificate(certificate.der()).unwrap().1, host)
    }

    #[test]
    fn the_common_name_counts_without_alternative_names_of_the_hosts_kind() {
        assert!(names("db.example", &[], "DB.example"));
        assert!(names("db.example", &["10.0.0.1"], "db.example"));
        assert!(names("10.0.0.1", &["db.example"], "10.0.0.1"));
        assert!(names("other", &["a.example", "::1"], "::1"));
        assert!(!names("db.example", &["other.example"], "db.example"));
        assert!(!names("10.0.0.1", &["10.0.0.2"], "10.0.0.1"));
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(names("other", &["*.db.example"], "one.db.example"));
        for host in ["db.example", "two.one.db.example", "onedb.example", "one.db.example.org"] {
            assert!(!names("other", &["*.db.example"], host), "{host}");
        }
    }
}
