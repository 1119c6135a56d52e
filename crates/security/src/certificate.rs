//! Reads the details of a certificate that operators see: the names of its subject, its expiry, and an issuer
//! that its chain lacks (RFC 5280, section 4.1).

use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use waystation_domain::clock::Millis;

/// Longest common name (RFC 5280, appendix A.1: `ub-common-name`).
const MAX_NAME_BYTES: usize = 64;

/// Returns the common name of a certificate's subject with control characters replaced, or `None` if there is none that
/// can be read.
#[must_use]
pub fn common_name(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_slice();
    let name = std::str::from_utf8(name).ok().filter(|name| name.len() <= MAX_NAME_BYTES)?;
    Some(name.replace(char::is_control, "?"))
}

/// Returns the common name of a certificate, and then the host names, URIs and mail addresses of its subject.
#[must_use]
pub fn names(der: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(der) else { return Vec::new() };
    let others = certificate.subject_alternative_name().ok().flatten();
    let others = others.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) | GeneralName::URI(name) | GeneralName::RFC822Name(name) => Some(*name),
        _ => None,
    });
    common_name(der).into_iter().chain(others.map(|name| name.replace(char::is_control, "?"))).collect()
}

/// Returns the time when a certificate expires, or `None` if it cannot be read.
#[must_use]
pub fn expiry(der: &[u8]) -> Option<Millis> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok().map(|seconds| Millis(seconds * 1000))
}

/// Returns the issuer of the first certificate if neither the chain nor `roots` has it. Clients that do not fetch
/// intermediate certificates by themselves refuse such a chain, unless that issuer is a root of theirs.
#[must_use]
pub fn missing_issuer(chain: &[CertificateDer<'_>], roots: &RootCertStore) -> Option<String> {
    let chain: Vec<_> = chain.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect();
    let issuer = chain.first()?.issuer();
    let is_in_chain = chain.iter().any(|certificate| certificate.subject().as_raw() == issuer.as_raw());
    // A root has its name without the header of the sequence.
    let is_root = roots.roots.iter().any(|root| issuer.as_raw().ends_with(&root.subject));
    (!is_in_chain && !is_root).then(|| issuer.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair};

    use super::*;

    /// Returns a certificate for `subject` from an authority of another name.
    fn certificate(subject: Option<&str>) -> Vec<u8> {
        let named = |name: Option<&str>| {
            let mut params = CertificateParams::new(vec!["host".to_owned()]).unwrap();
            params.distinguished_name = rcgen::DistinguishedName::new();
            params.distinguished_name.push(DnType::OrganizationName, "Example");
            name.into_iter().for_each(|name| params.distinguished_name.push(DnType::CommonName, name));
            params
        };
        let issuer = CertifiedIssuer::self_signed(named(Some("authority")), KeyPair::generate().unwrap()).unwrap();
        named(subject).signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().to_vec()
    }

    #[test]
    fn the_name_is_the_subjects_and_not_the_authoritys() {
        assert_eq!(common_name(&certificate(Some("ops.example"))).as_deref(), Some("ops.example"));
        assert_eq!(common_name(&certificate(Some("a\nb"))).as_deref(), Some("a?b"));
        assert_eq!(common_name(&certificate(None)), None);
        assert_eq!(names(&certificate(Some("ops"))), ["ops", "host"]);
    }

    #[test]
    fn the_end_is_read_in_both_forms() {
        let until = |year, month, day| {
            let mut params = CertificateParams::new(vec!["host".to_owned()]).unwrap();
            params.not_after = rcgen::date_time_ymd(year, month, day);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            expiry(certificate.der()).map(|at| at.0 / 1000)
        };
        assert_eq!(until(2030, 1, 2), Some(1_893_542_400));
        assert_eq!(until(2050, 1, 1), Some(2_524_608_000), "from then on with four digits");
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(bytes: Vec<u8>, at: usize, byte: u8) {
            let _ = expiry(&bytes);
            drop(common_name(&bytes));
            let mut der = certificate(Some("x"));
            let at = at % der.len();
            der[at] = byte;
            let _ = expiry(&der);
            drop(common_name(&der));
        }
    }
}
