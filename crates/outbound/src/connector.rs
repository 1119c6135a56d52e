//! Opens the connection for a URL: directly, or as a tunnel through the proxy (RFC 9110, section 9.3.6).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::uri::Scheme;
use http::{StatusCode, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tower::{BoxError, Service, ServiceExt, service_fn};

use super::proxy::Proxy;
use super::race::{Order, connect_any, race};
use super::resolver::Resolver;

/// Most addresses of one host to which a tunnel through the proxy is attempted.
const MAX_TUNNELS: usize = 4;

/// The head start of a tunnel to one address. It includes the connection to the proxy.
const TUNNEL_DELAY: Duration = Duration::from_secs(1);

/// Longest head of a proxy's answer, in bytes.
const MAX_HEAD_BYTES: usize = 8192;

/// A TCP connection, with TLS if it leads to an `https` proxy.
type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// The stream that carries `stream`, whether or not that has TLS.
pub fn beneath<T>(stream: &MaybeHttpsStream<T>) -> &T {
    match stream {
        MaybeHttpsStream::Http(plain) => plain,
        MaybeHttpsStream::Https(tls) => tls.inner().get_ref().0.inner(),
    }
}

/// Returns a connector for a gRPC channel to a URL of the operator. It uses no proxy, and leaves TLS and the time-out
/// to the channel.
#[must_use]
pub fn tcp_connector() -> impl Service<Uri, Response = TokioIo<TcpStream>, Error = BoxError, Future = Connecting> + Send
{
    service_fn(|url| tcp(Resolver::unrestricted(Order::RandomInFamily), url, Duration::MAX))
}

type Connecting = BoxFuture<'static, Result<TokioIo<TcpStream>, BoxError>>;

/// Connects to the host of `url`. The time-out begins once its addresses are known.
fn tcp(resolver: Resolver, url: Uri, timeout: Duration) -> Connecting {
    Box::pin(async move {
        let port = url.port_u16().unwrap_or(if url.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 });
        let addresses = resolver.resolve(url.host().unwrap_or_default(), port).await?;
        let connected = tokio::time::timeout(timeout, connect_any(&addresses)).await;
        Ok(TokioIo::new(connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the host does not answer"))??))
    })
}

/// Connects to the addresses that its resolver allows.
#[derive(Clone)]
pub struct Connector {
    pub(super) resolver: Resolver,
    pub(super) proxy: Option<Arc<Proxy>>,
    pub(super) tls: Arc<ClientConfig>,
    pub(super) timeout: Duration,
}

impl Connector {
    /// This connector, with TLS for `https` URLs.
    pub(super) fn secured(&self) -> HttpsConnector<Self> {
        self.with_tls(self.clone())
    }

    fn with_tls<C>(&self, inner: C) -> HttpsConnector<C> {
        let builder = HttpsConnectorBuilder::new().with_tls_config((*self.tls).clone());
        builder.https_or_http().enable_http1().wrap_connector(inner)
    }

    /// Connects through the proxy if it applies to `url`, and otherwise directly. If the proxy fails, the allowed
    /// private addresses of the host are tried directly.
    async fn connect(self, url: Uri) -> Result<Stream, BoxError> {
        let Some(proxy) = self.proxy.as_deref().filter(|proxy| proxy.carries(&url)) else {
            return self.directly(self.resolver.clone(), url).await;
        };
        // A proxy often cannot reach the operator's own servers, so a third of the time is kept for a direct attempt.
        let error = match tokio::time::timeout(self.timeout * 2 / 3, self.through(proxy, &url)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => "the proxy does not open a tunnel in time".into(),
        };
        self.directly(self.resolver.only_private(), url).await.map_err(|_| error)
    }

    async fn directly(&self, resolver: Resolver, url: Uri) -> Result<Stream, BoxError> {
        Ok(MaybeHttpsStream::Http(tcp(resolver, url, self.timeout).await?))
    }

    /// Opens a `CONNECT` tunnel through the proxy.
    async fn through(&self, proxy: &Proxy, url: &Uri) -> Result<Stream, BoxError> {
        let (host, port) = (url.host().unwrap_or_default(), url.port_u16().unwrap_or(443));
        if self.resolver.trusts(host) {
            return self.tunnel(proxy, &format!("{host}:{port}")).await;
        }
        // Give the proxy checked addresses and not the name, which it might resolve to a private address.
        let mut addresses = self.resolver.resolve(host, port).await?;
        addresses.truncate(MAX_TUNNELS);
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let targets: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        race(TUNNEL_DELAY, || targets.len(), |place| self.tunnel(proxy, &targets[place])).await
    }

    fn reach(&self, proxy: &Proxy) -> BoxFuture<'static, Result<Stream, BoxError>> {
        let timeout = self.timeout;
        let direct = service_fn(move |url| tcp(Resolver::unrestricted(Order::RandomInFamily), url, timeout));
        Box::pin(self.with_tls(direct).oneshot(proxy.uri.clone()))
    }

    /// Asks for one tunnel. hyper-util's `Tunnel` would hide the status of a refusal.
    async fn tunnel(&self, proxy: &Proxy, target: &str) -> Result<Stream, BoxError> {
        let mut stream = TokioIo::new(self.reach(proxy).await?);
        let login = proxy.authorization.iter().flat_map(|value| value.to_str());
        let login: String = login.flat_map(|value| ["Proxy-Authorization: ", value, "\r\n"]).collect();
        stream.write_all(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n").as_bytes()).await?;
        stream.flush().await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < MAX_HEAD_BYTES {
            head.push(stream.read_u8().await?);
        }
        match head.strip_prefix(b"HTTP/1.").and_then(|rest| StatusCode::from_bytes(rest.get(2..5)?).ok()) {
            Some(status) if !status.is_success() => Err(format!("the proxy answers {status}").into()),
            Some(_) if head.len() < MAX_HEAD_BYTES => Ok(stream.into_inner()),
            _ => Err("the proxy's answer is too long, or not HTTP".into()),
        }
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}
