//! Mutual TLS 1.3 between clusters, with certificates that their operators provide.
//!
//! Each side requires a valid certificate from an authority that it trusts. Host names are not checked, because one
//! address may lead to many nodes, each with its own certificate. [`relay_certificate`](super::relay_certificate)
//! determines for which relay a certificate is valid. Sessions are not resumed, so each connection is checked against
//! the certificates in force when it is made.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, PeerIncompatible, RootCertStore, ServerConfig,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::pem::{ALPN, CERTIFICATE, PemFiles};
use super::relay_certificate::RelayCertificate;
use super::reload::Fault;

/// The TLS configuration between clusters, for both directions.
pub struct FederationTls {
    /// For calls from other clusters.
    pub server: Arc<ServerConfig>,
    /// For calls to other clusters, with any server name.
    pub client: Arc<ClientConfig>,
    /// Key and names of this side's certificate, if it can be read.
    pub own: Option<RelayCertificate>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<AnyHostVerifier>,
}

/// The certificates that the other side of a connection has presented, its own first; empty without TLS.
#[derive(Debug, Clone, Default)]
pub struct PresentedCertificates(Arc<[CertificateDer<'static>]>);

impl PresentedCertificates {
    /// Returns the certificates of a connection.
    #[must_use]
    pub fn of(connection: &rustls::CommonState) -> Self {
        Self(connection.peer_certificates().unwrap_or_default().into())
    }

    /// Returns the other side's own certificate.
    #[must_use]
    pub fn leaf(&self) -> Option<&CertificateDer<'static>> {
        self.0.first()
    }

    fn parts(&self) -> Result<(&CertificateDer<'static>, &[CertificateDer<'static>]), Error> {
        self.0.split_first().ok_or(Error::NoCertificatesPresented)
    }
}

impl FederationTls {
    /// Reads three files: a certificate, its key, and the authorities of other clusters' certificates.
    ///
    /// # Errors
    /// The fault, and the index of the faulty file.
    pub fn from_files(contents: &[Vec<u8>]) -> Result<Self, Fault> {
        let PemFiles { chain, key, roots } = PemFiles::read(contents)?;
        let roots = roots.unwrap_or_else(|| Arc::new(RootCertStore::empty()));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let invalid = |error: &dyn std::fmt::Display| (CERTIFICATE, error.to_string());
        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let client_verifier = client_verifier.map_err(|error| invalid(&error))?;
        let server_verifier = AnyHostVerifier { roots, algorithms: provider.signature_verification_algorithms };
        let server_verifier = Arc::new(server_verifier);
        let own = chain.first().and_then(RelayCertificate::read);
        let mut server = server(&provider, client_verifier.clone(), chain.clone(), key.clone_key())
            .map_err(|error| invalid(&error))?;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = client(&provider, server_verifier.clone(), chain, key).map_err(|error| invalid(&error))?;
        client.resumption = Resumption::disabled();
        Ok(Self { server: Arc::new(server), client: Arc::new(client), own, client_verifier, server_verifier })
    }

    /// Checks that a caller's certificates are still valid and trusted.
    ///
    /// # Errors
    /// Why they are not.
    pub fn check_client(&self, shown: &PresentedCertificates) -> Result<(), Error> {
        let (leaf, others) = shown.parts()?;
        self.client_verifier.verify_client_cert(leaf, others, UnixTime::now()).map(drop)
    }

    /// Checks that a called server's certificates are still valid and trusted.
    ///
    /// # Errors
    /// Why they are not.
    pub fn check_server(&self, shown: &PresentedCertificates) -> Result<(), Error> {
        let (leaf, others) = shown.parts()?;
        self.server_verifier.check(leaf, others, UnixTime::now())
    }
}

type Chain = Vec<CertificateDer<'static>>;
type Key = rustls_pki_types::PrivateKeyDer<'static>;

/// Configures a server for mutual TLS 1.3.
pub(super) fn server(
    provider: &Arc<CryptoProvider>,
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Chain,
    key: Key,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

/// Configures a client for mutual TLS 1.3.
pub(super) fn client(
    provider: &Arc<CryptoProvider>,
    verifier: Arc<dyn ServerCertVerifier>,
    chain: Chain,
    key: Key,
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

/// Verifies that a server's certificate is valid and from a trusted authority, for any host name.
#[derive(Debug)]
struct AnyHostVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyHostVerifier {
    fn check(&self, leaf: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &self.roots, others, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AnyHostVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(end_entity, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the metric label for a failed handshake.
#[must_use]
pub fn handshake_error_label(error: &std::io::Error) -> &'static str {
    use CertificateError::{BadSignature, Expired, ExpiredContext, NotValidYet, NotValidYetContext, UnknownIssuer};
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(Error::NoCertificatesPresented) => "no_certificate",
        Some(Error::InvalidCertificate(UnknownIssuer | BadSignature)) => "unknown_authority",
        Some(Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })) => {
            "expired"
        }
        Some(Error::InvalidCertificate(_)) => "bad_certificate",
        _ if error.kind() == std::io::ErrorKind::TimedOut => "timeout",
        _ if error.kind() == std::io::ErrorKind::QuotaExceeded => "connections",
        _ => "tls",
    }
}
