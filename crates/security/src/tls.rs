//! Mutual TLS 1.3 between the nodes of a cluster, without certificates that the operator has to manage.
//!
//! The cluster's secret gives all nodes the same certificate authority: its key and subject are derived from it, and a
//! verifier checks nothing else of a root. Each node signs a certificate for a key that it generates at start and never
//! stores. Both sides require a certificate from that authority, so only machines that know the secret can connect. Any
//! of them can claim any node id: the secret is the credential, and the id is only an address. Certificates made with a
//! secondary secret are accepted too, as long as it is configured.

use std::sync::Arc;

use aws_lc_rs::signature::Ed25519KeyPair;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ED25519, date_time_ymd,
};
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::CryptoProvider;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use super::cluster_secret::{ClusterSecret, SecretError};
use super::federation_tls::{PresentedCertificates, client, server};
use waystation_domain::ids::{ClusterId, NodeId};

/// The name in each node's certificate, for connecting to any node.
pub const ANY_NODE: &str = "node.waystation.internal";

/// Why TLS between nodes cannot be configured. None of these errors depends on the operator's settings.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// No key for the authority could be derived.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The derived seed is no valid key.
    #[error("the key of the node authority was refused ({0}): report this as a bug")]
    Authority(String),
    /// A certificate could not be made.
    #[error("a node certificate could not be made: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The TLS library rejected the configuration.
    #[error("TLS between nodes could not be set up: {0}")]
    Setup(String),
}

/// The TLS configuration between the nodes of one cluster, for both directions.
#[derive(Debug, Clone)]
pub struct ClusterTls {
    /// For connections from other nodes.
    pub server: Arc<ServerConfig>,
    /// For connections to them, with the server name [`ClusterTls::any_node`] or [`ClusterTls::server_name`].
    pub client: Arc<ClientConfig>,
    /// Verifies certificates of the first secret only; `None` without a secondary secret.
    first: Option<Arc<dyn ClientCertVerifier>>,
}

impl ClusterTls {
    /// Creates a certificate for `node`, signed by the authority of `secret` and `cluster`.
    ///
    /// # Errors
    /// [`TlsError`], if the cryptographic libraries fail.
    pub fn new(secret: &ClusterSecret, cluster: &ClusterId, node: &NodeId) -> Result<Self, TlsError> {
        let authority = authority(secret, cluster)?;
        let key = KeyPair::generate()?;
        let chain = vec![leaf(node)?.signed_by(&key, &authority)?.der().clone()];
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).map_err(setup)?;
        let mut first = None;
        if let Some(secondary) = secret.secondary() {
            first = Some(verifier(&provider, &Arc::new(roots.clone()))?);
            roots.add(self::authority(secondary, cluster)?.der().clone()).map_err(setup)?;
        }
        let roots = Arc::new(roots);
        let server = server(&provider, verifier(&provider, &roots)?, chain.clone(), key.clone_key()).map_err(setup)?;
        let nodes = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build().map_err(setup)?;
        let client = client(&provider, nodes, chain, key).map_err(setup)?;
        Ok(Self { server: Arc::new(server), client: Arc::new(client), first })
    }

    /// Returns whether the other side of a connection, with these certificates, was accepted by the secondary secret.
    #[must_use]
    pub fn is_by_secondary(&self, shown: &PresentedCertificates) -> bool {
        let is_by_first = |first: &Arc<dyn ClientCertVerifier>| {
            shown.leaf().is_some_and(|leaf| first.verify_client_cert(leaf, &[], UnixTime::now()).is_ok())
        };
        self.first.as_ref().is_some_and(|first| !is_by_first(first))
    }

    /// Returns the server name that all nodes accept.
    ///
    /// # Errors
    /// [`TlsError::Setup`], never for this constant.
    pub fn any_node() -> Result<ServerName<'static>, TlsError> {
        ServerName::try_from(ANY_NODE).map_err(setup)
    }

    /// Returns the server name that only `node` accepts.
    ///
    /// # Errors
    /// [`TlsError::Setup`], if the name is too long for DNS; a valid [`NodeId`] never is.
    pub fn server_name(node: &NodeId) -> Result<ServerName<'static>, TlsError> {
        ServerName::try_from(dns_name(node)).map_err(setup)
    }
}

fn setup(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup(error.to_string())
}

/// Returns the authority that all nodes share. Only its key and subject matter, see RFC 5280, section 6.1.1 (d).
fn authority(secret: &ClusterSecret, cluster: &ClusterId) -> Result<CertifiedIssuer<'static, KeyPair>, TlsError> {
    let refused = |error: &dyn std::fmt::Display| TlsError::Authority(error.to_string());
    let pair = Ed25519KeyPair::from_seed_unchecked(&secret.authority_seed(cluster)?).map_err(|e| refused(&e))?;
    let pkcs8 = pair.to_pkcs8().map_err(|e| refused(&e))?;
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8.as_ref()), &PKCS_ED25519)?;
    let mut params = params(&format!("waystation cluster {cluster}"), Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(CertifiedIssuer::self_signed(params, key)?)
}

fn leaf(node: &NodeId) -> Result<CertificateParams, TlsError> {
    let mut params = params(node.as_str(), vec![ANY_NODE.to_owned(), dns_name(node)])?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// The validity is long: the key of a node's certificate is lost with its process, so an expiry would only cause
/// failures when a clock is wrong.
fn params(common_name: &str, alternative_names: Vec<String>) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(alternative_names)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(2200, 1, 1);
    Ok(params)
}

/// Returns a node id as a DNS name. It is hexadecimal, because ids may differ only in case and have characters that DNS
/// does not allow. Labels have 62 characters, because 63 is the limit (RFC 1035, section 2.3.4).
fn dns_name(node: &NodeId) -> String {
    let mut name = String::new();
    for part in node.as_str().as_bytes().chunks(31) {
        name.push_str(&hex::encode(part));
        name.push('.');
    }
    name + ANY_NODE
}

fn verifier(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build().map_err(setup)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pem::ALPN;
    use std::io;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    /// Returns the TLS configuration of a node that knows only the operator's text, as on a separate machine.
    fn node(secret: &[u8], cluster: &str, node: &str) -> ClusterTls {
        with_secret(&ClusterSecret::from_text(secret).unwrap(), cluster, node)
    }

    fn with_secret(secret: &ClusterSecret, cluster: &str, node: &str) -> ClusterTls {
        ClusterTls::new(secret, &cluster.parse().unwrap(), &node.parse().unwrap()).unwrap()
    }

    /// Connects and sends one byte each way. This is needed because a TLS 1.3 client may finish its handshake before
    /// the server has checked its certificate.
    async fn meet(server: &ClusterTls, client: &ClusterTls, name: ServerName<'static>) -> [io::Result<()>; 2] {
        let (client_end, server_end) = tokio::io::duplex(16 * 1024);
        let accept = async {
            let mut stream = TlsAcceptor::from(server.server.clone()).accept(server_end).await?;
            assert_eq!(stream.get_ref().1.alpn_protocol(), Some(ALPN));
            let byte = stream.read_u8().await?;
            stream.write_u8(byte).await?;
            stream.shutdown().await
        };
        let connect = async {
            let mut stream = TlsConnector::from(client.client.clone()).connect(name, client_end).await?;
            stream.write_u8(7).await?;
            assert_eq!(stream.read_u8().await?, 7);
            Ok(())
        };
        <[_; 2]>::from(tokio::join!(accept, connect))
    }

    const SECRET: &[u8] = b"correct horse battery staple";

    #[tokio::test]
    async fn nodes_with_one_secret_connect() {
        let (a, b) = (node(SECRET, "c", "a"), node(SECRET, "c", "b"));
        for (server, client) in [(&a, &b), (&b, &a)] {
            let ends = meet(server, client, ClusterTls::any_node().unwrap()).await;
            assert!(ends.iter().all(Result::is_ok), "{ends:?}");
        }
    }

    #[tokio::test]
    async fn another_secret_or_cluster_fails_on_both_sides() {
        let home = node(SECRET, "c", "a");
        for stranger in [node(b"another secret entirely", "c", "b"), node(SECRET, "d", "b")] {
            let ends = meet(&home, &stranger, ClusterTls::any_node().unwrap()).await;
            assert!(ends.iter().all(Result::is_err), "{ends:?}");
        }
    }

    #[tokio::test]
    async fn nodes_connect_at_each_step_of_a_rotation_and_the_removed_secret_is_refused() {
        let new: &[u8] = b"another secret entirely";
        let only = |secret: &[u8]| ClusterSecret::from_text(secret).unwrap();
        let steps = [
            only(SECRET),
            only(SECRET).with_secondary(new).unwrap(),
            only(new).with_secondary(SECRET).unwrap(),
            only(new),
        ];
        let nodes = steps.each_ref().map(|secret| with_secret(secret, "c", "a"));
        for (server, one) in nodes.iter().enumerate() {
            for (client, other) in nodes.iter().enumerate() {
                let ends = meet(one, other, ClusterTls::any_node().unwrap()).await;
                let are_neighbours = server.abs_diff(client) <= 1;
                assert_eq!(ends.iter().all(Result::is_ok), are_neighbours, "steps {server} and {client}: {ends:?}");
            }
        }
    }

    #[tokio::test]
    async fn the_server_turns_away_a_client_without_a_certificate_of_the_cluster() {
        let (home, stranger) = (node(SECRET, "c", "a"), node(b"another secret entirely", "c", "b"));
        // The client trusts the cluster's authority, so only the server can reject the connection.
        let mut trusting = ClientConfig::clone(&home.client);
        trusting.client_auth_cert_resolver = stranger.client.client_auth_cert_resolver.clone();
        let trusting = ClusterTls { client: Arc::new(trusting), ..stranger };
        let ends = meet(&home, &trusting, ClusterTls::any_node().unwrap()).await;
        assert!(ends.iter().all(Result::is_err), "{ends:?}");
    }

    #[tokio::test]
    async fn a_node_cannot_impersonate_another() {
        let long = "N".repeat(64);
        let (a, b) = (node(SECRET, "c", &long), node(SECRET, "c", "b"));
        let right = meet(&a, &b, ClusterTls::server_name(&long.parse().unwrap()).unwrap()).await;
        assert!(right.iter().all(Result::is_ok), "{right:?}");
        let wrong = meet(&a, &b, ClusterTls::server_name(&"n".repeat(64).parse().unwrap()).unwrap()).await;
        assert!(wrong.iter().all(Result::is_err), "{wrong:?}");
    }
}
