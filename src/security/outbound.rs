//! The HTTP client for external services, over `http` or `https`. Servers must have a certificate from an authority
//! that the operator trusts.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Uri};
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};

use super::public_resolver::PublicResolver;
use crate::domain::causes::with_causes;

/// How the relay names itself. The firewalls of some providers refuse a request without this header.
pub const USER_AGENT: &str = concat!("waystation/", env!("CARGO_PKG_VERSION"));

/// An HTTP client. Clones share its connections. It follows no redirects.
pub type OutboundClient = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// An HTTP client whose connections are tunnels through a proxy (RFC 9110, section 9.3.6).
pub type TunnelClient = Client<HttpsConnector<Tunnel<HttpsConnector<HttpConnector>>>, Full<Bytes>>;

/// An HTTP client for URLs that clients have chosen. It follows no redirects either.
pub type PublicClient = Client<HttpsConnector<HttpConnector<PublicResolver>>, Full<Bytes>>;

/// Returns a client. `connecting` is the time-out for a TCP connection, without its TLS handshake.
///
/// # Errors
/// When the TLS library rejects its configuration, which does not depend on the operator's settings.
pub fn client(roots: Arc<RootCertStore>, connecting: Duration) -> Result<OutboundClient, rustls::Error> {
    Ok(Client::builder(TokioExecutor::new()).build(with_tls(roots, tcp(HttpConnector::new(), connecting))?))
}

/// Returns a client that calls through `proxy`, to which it sends `authorization`.
///
/// # Errors
/// Like [`client`].
pub fn tunnel_client(
    roots: &Arc<RootCertStore>,
    connecting: Duration,
    proxy: Uri,
    authorization: Option<HeaderValue>,
) -> Result<TunnelClient, rustls::Error> {
    let mut tunnel = Tunnel::new(proxy, with_tls(roots.clone(), tcp(HttpConnector::new(), connecting))?);
    if let Some(authorization) = authorization {
        tunnel = tunnel.with_auth(authorization);
    }
    Ok(Client::builder(TokioExecutor::new()).build(with_tls(roots.clone(), tunnel)?))
}

/// Returns a client that calls a name only at the addresses that `resolver` allows. Its timer closes idle connections.
///
/// # Errors
/// Like [`client`].
pub fn public_client(
    roots: Arc<RootCertStore>,
    resolver: PublicResolver,
    connecting: Duration,
) -> Result<PublicClient, rustls::Error> {
    let connector = with_tls(roots, tcp(HttpConnector::new_with_resolver(resolver), connecting))?;
    Ok(Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector))
}

fn tcp<R>(mut http: HttpConnector<R>, connecting: Duration) -> HttpConnector<R> {
    http.enforce_http(false);
    http.set_nodelay(true);
    http.set_connect_timeout(Some(connecting));
    http
}

/// Returns the TLS settings for calls to servers whose certificates come from `roots`.
///
/// # Errors
/// Like [`client`].
pub fn tls(roots: Arc<RootCertStore>) -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth())
}

fn with_tls<C>(roots: Arc<RootCertStore>, connector: C) -> Result<HttpsConnector<C>, rustls::Error> {
    let tls = tls(roots)?;
    Ok(HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().wrap_connector(connector))
}

/// Why a call failed or was rejected.
#[derive(Debug)]
pub struct OutboundError {
    /// Metric label of the reason.
    pub reason: &'static str,
    /// The error and its causes, for the log.
    pub cause: String,
}

impl OutboundError {
    /// Returns a failure with this reason and error.
    #[must_use]
    pub fn new(reason: &'static str, error: &(dyn Error + 'static)) -> Self {
        Self { reason, cause: with_causes(error) }
    }
}
