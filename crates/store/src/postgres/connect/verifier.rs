//! Verifies the certificate of a server as libpq does.
//!
//! The commands in PostgreSQL's manual make certificates that the web's rules refuse: self-signed ones that are marked
//! as authorities, those of X.509 v1, and those with the host in the common name only. They are accepted from the
//! operator's own roots, and never from the public ones.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use webpki::RawPublicKeyEntity;
use x509_parser::certificate::X509Certificate;
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSASSAPSS,
};
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::x509::X509Version;

use super::host_name;

/// The authorities that are trusted.
#[derive(Debug)]
pub(super) struct Trust {
    pub roots: RootCertStore,
    /// The same as whole certificates, if the operator has named them; empty for the public ones.
    pub own: Vec<CertificateDer<'static>>,
}

#[derive(Debug)]
pub(super) struct Verifier {
    /// `None`: any certificate is accepted. The server must still have its key, on which channel binding relies.
    trust: Option<Trust>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug, thiserror::Error)]
#[error("it is of X.509 v1, and its issuer is not in sslrootcert; add the issuer, or issue a certificate of v3")]
struct UnknownIssuerOfV1;

#[derive(Debug, thiserror::Error)]
#[error(
    "it or its issuer is signed with RSA-PSS, which the relay verifies only with a plain RSA key and a salt as long as the \
     hash; sign it with `-sigopt rsa_pss_saltlen:digest`, or name the server's own certificate as sslrootcert"
)]
struct UnsupportedPss;

impl Verifier {
    pub fn new(trust: Option<Trust>, checks_name: bool, algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { trust, checks_name, algorithms }
    }

    fn check_issuer(
        &self,
        trust: &Trust,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(der)?;
        if trust.own.iter().any(|own| own == der) {
            return check_validity(&certificate, now);
        }
        if certificate.version() == X509Version::V1 {
            let mut roots = trust.own.iter().filter_map(|root| parse(root).ok());
            if !roots.any(|root| check_validity(&root, now).is_ok() && self.has_issued(&root, &certificate)) {
                return Err(CertificateError::Other(OtherError(Arc::new(UnknownIssuerOfV1))).into());
            }
            return check_validity(&certificate, now);
        }
        // The library would only say that an authority is no server.
        if certificate.is_ca() && certificate.issuer() == certificate.subject() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let parsed = ParsedCertificate::try_from(der)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &trust.roots, intermediates, now, self.algorithms.all)
    }

    /// Whether `root` is an authority without constraints on names, and has signed `certificate`.
    fn has_issued(&self, root: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
        let is_authority = root.is_ca() || (root.version() == X509Version::V1 && root.issuer() == root.subject());
        let may_sign = root.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        is_authority
            && may_sign
            && !constrains_names(root)
            && root.subject().as_raw() == certificate.issuer().as_raw()
            && has_signed(
                root,
                self.algorithms.all,
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
            )
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        self.check_issuer(trust, der, intermediates, now).map_err(|error| {
            match [der].into_iter().chain(intermediates).any(|issued| has_unsupported_pss(issued, trust, intermediates))
            {
                true => CertificateError::Other(OtherError(Arc::new(UnsupportedPss))).into(),
                false => error,
            }
        })?;
        if self.checks_name {
            // Constraints are checked for alternative names only, so a common name would get past them.
            let is_free = |issuer: &CertificateDer<'_>| parse(issuer).is_ok_and(|issuer| !constrains_names(&issuer));
            if trust.own.is_empty() || !trust.own.iter().chain(intermediates).all(is_free) {
                verify_server_name(&ParsedCertificate::try_from(der)?, name)?;
            } else if !host_name::is_named(&parse(der)?, &name.to_str()) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = algorithms.map(|(_, algorithms)| *algorithms).unwrap_or_default();
        if has_signed(&parse(der)?, algorithms, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &parse(der)?.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > validity.not_after.timestamp() { Err(CertificateError::Expired.into()) } else { Ok(()) }
}

/// Whether a certificate has a signature of RSA-PSS that OpenSSL verifies, and the TLS library does not.
fn has_unsupported_pss(der: &CertificateDer<'_>, trust: &Trust, intermediates: &[CertificateDer<'_>]) -> bool {
    let Ok(issued) = parse(der) else { return false };
    let Ok(SignatureAlgorithm::RSASSA_PSS(pss)) = SignatureAlgorithm::try_from(&issued.signature_algorithm) else {
        return false;
    };
    let hashes = [(OID_NIST_HASH_SHA256, 32), (OID_NIST_HASH_SHA384, 48), (OID_NIST_HASH_SHA512, 64)];
    let mut issuers = trust.own.iter().chain(intermediates).filter_map(|issuer| parse(issuer).ok());
    !hashes.iter().any(|(hash, bytes)| pss.hash_algorithm_oid() == hash && pss.salt_length() == *bytes)
        || issuers
            .any(|it| it.subject() == issued.issuer() && it.public_key().algorithm.algorithm == OID_PKCS1_RSASSAPSS)
}

fn constrains_names(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

/// Whether the key of `signer` has signed `message` by one of the algorithms.
fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}
