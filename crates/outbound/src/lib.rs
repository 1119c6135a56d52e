//! The HTTP client for all external services, with the operator's proxy and certificate authorities.
//!
//! | file | content |
//! |---|---|
//! | `connector` | connects directly or through the proxy |
//! | `names` | looks up names, and outlasts a name server that fails |
//! | `proxy` | `HTTPS_PROXY` and `NO_PROXY` |
//! | `race` | tries the addresses of a name side by side |
//! | `resolver` | the addresses that a client may call |
//! | `roots`, `verifier` | the authorities and certificates that are trusted |

mod connector;
mod names;
mod proxy;
mod race;
mod resolver;
mod roots;
mod verifier;

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::{HeaderMap, Request, Uri};
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tower::{BoxError, ServiceExt};

pub use connector::tcp_connector;
use connector::{Connector, beneath};
pub use names::{last_known, look_up};
pub use proxy::Proxy;
pub use race::{ATTEMPT_DELAY, Order, connect_any, race};
pub use resolver::{Forbidden, Resolver, is_in_domain, is_loopback};
pub use roots::{MAX_BUNDLE_BYTES, add_pem_roots, add_roots, public_roots, system_roots};
use verifier::Verifier;
use waystation_domain::causes::with_causes;
use waystation_domain::clock::Millis;

/// The relay's `User-Agent`. The firewalls of some providers refuse a request without this header.
pub const USER_AGENT: &str = concat!("waystation/", env!("CARGO_PKG_VERSION"));

/// An HTTP client. Clones share its connections. It follows no redirects.
#[derive(Debug, Clone)]
pub struct OutboundClient(Client<HttpsConnector<Connector>, Full<Bytes>>);

impl OutboundClient {
    /// Sends a request. The library's own method is generic, so each crate that called it would compile hyper again.
    pub fn request(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        self.0.request(request)
    }
}

/// The operator's rules for outgoing calls.
#[derive(Debug, Clone)]
pub struct Outbound {
    /// The authorities that are trusted.
    pub roots: Arc<RootCertStore>,
    /// The proxy for `https` URLs.
    pub proxy: Option<Arc<Proxy>>,
}

impl Outbound {
    /// Returns rules with the proxy that the variables in `environment` specify, if any.
    #[must_use]
    pub fn new(roots: Arc<RootCertStore>, environment: &BTreeMap<String, OsString>) -> Self {
        Self { roots, proxy: Proxy::from_environment(environment).map(Arc::new) }
    }

    /// Returns rules without a proxy.
    #[must_use]
    pub fn direct(roots: RootCertStore) -> Self {
        Self { roots: Arc::new(roots), proxy: None }
    }

    /// Returns a client for URLs that the operator has configured, which may call any address. `connecting` is the
    /// timeout for a connection, without its TLS handshake.
    ///
    /// # Errors
    /// When the TLS library rejects its configuration, which does not depend on the operator's settings.
    pub fn client(&self, connecting: Duration) -> Result<OutboundClient, rustls::Error> {
        self.restricted_client(Resolver::unrestricted(Order::RandomInFamily), connecting)
    }

    /// Returns a client that calls only the addresses that `resolver` allows.
    ///
    /// # Errors
    /// Like [`Outbound::client`].
    pub fn restricted_client(&self, resolver: Resolver, connecting: Duration) -> Result<OutboundClient, rustls::Error> {
        let connector = self.connector(resolver, connecting)?.secured();
        Ok(OutboundClient(Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)))
    }

    /// Opens a TLS connection to `host:port`, for a protocol that the HTTP client cannot carry, such as WebSocket.
    ///
    /// # Errors
    /// When the server or the proxy cannot be reached, or the server's certificate is not trusted.
    pub async fn connect_tls(
        &self,
        authority: &str,
        order: Order,
        connecting: Duration,
    ) -> Result<impl AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + use<>, BoxError> {
        let connector = self.connector(Resolver::unrestricted(order), connecting)?.secured();
        Ok(TokioIo::new(connector.oneshot(format!("https://{authority}").parse()?).await?))
    }

    /// Connects to a node of the cluster at `url`, and passes the TCP socket to `prepare`. With `is_raw`, TLS is left
    /// to the caller. The addresses are tried in random order, so that a node that hangs does not hide the others.
    ///
    /// # Errors
    /// Like [`Outbound::connect_tls`].
    pub async fn connect_to_cluster(
        &self,
        url: Uri,
        is_raw: bool,
        connecting: Duration,
        prepare: &mut (dyn FnMut(&TcpStream) + Send),
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, BoxError> {
        let connector = self.connector(Resolver::unrestricted(Order::Random), connecting)?;
        let stream = match is_raw {
            true => MaybeHttpsStream::Http(connector.oneshot(url).await?),
            false => connector.secured().oneshot(url).await?,
        };
        prepare(beneath(beneath(&stream)).inner());
        Ok(TokioIo::new(stream))
    }

    /// Whether a call of this URL goes through the proxy.
    #[must_use]
    pub fn has_proxy_for(&self, url: &Uri) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.carries(url))
    }

    fn connector(&self, resolver: Resolver, timeout: Duration) -> Result<Connector, rustls::Error> {
        Ok(Connector { resolver, proxy: self.proxy.clone(), tls: tls(self.roots.clone())?.into(), timeout })
    }

    /// Describes a failed call for the operator, and mentions the relevant settings. The URL's path is left out,
    /// because it may be secret.
    #[must_use]
    pub fn explain(&self, url: &Uri, cause: &str) -> String {
        let proxy = self.proxy.as_deref().filter(|proxy| proxy.carries(url));
        let way = proxy.map(|proxy| format!(" through {} of HTTPS_PROXY", proxy.uri)).unwrap_or_default();
        let advice =
            if cause.contains("UnknownIssuer") { " (add its authority to RELAY_OUTBOUND_CA_FILE)" } else { "" };
        format!("cannot call {}{way}: {cause}{advice}", url.host().unwrap_or_default())
    }
}

/// Returns the TLS settings for calls to servers whose certificates come from `roots`.
fn tls(roots: Arc<RootCertStore>) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier = Arc::new(Verifier { roots, algorithms: provider.signature_verification_algorithms });
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Reads `Retry-After`, which is a number of seconds or a date (RFC 9110, section 10.2.3).
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: Millis) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?;
        Some(Millis(date.as_millisecond().try_into().ok()?).since(now))
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_refusal_of_a_proxy_is_reported_with_its_status() {
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = proxy.local_addr().unwrap().to_string();
        let outbound = Outbound::new(RootCertStore::empty().into(), &[("HTTPS_PROXY".into(), address.into())].into());
        // The direct attempt that follows fails, because this port does not listen.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (target, long) = (closed.local_addr().unwrap().to_string(), "200 ".repeat(3000));
        for (status, expected) in [("403 No", "answers 403 Forbidden"), ("407", "407 Proxy Auth"), (&long, "too long")]
        {
            let answer = async {
                let (mut stream, head) = (proxy.accept().await.unwrap().0, format!("HTTP/1.1 {status}\r\n\r\n"));
                tokio::io::copy(&mut head.as_bytes(), &mut stream).await.unwrap();
                stream
            };
            let (called, _stream) =
                tokio::join!(outbound.connect_tls(&target, Order::Random, Duration::from_secs(60)), answer);
            assert!(called.unwrap_err().to_string().contains(expected), "{expected}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let read =
            |text: &str| retry_after(&HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]), Millis(1000));
        assert_eq!(read("120"), Some(Duration::from_secs(120)));
        assert_eq!(read("Thu, 01 Jan 1970 00:01:00 GMT"), Some(Duration::from_secs(59)));
        assert_eq!(read("soon"), None);
    }
}
