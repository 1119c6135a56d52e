//! Connections to federated clusters.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{StatusCode, Uri};
use tokio::net::TcpStream;
use tokio::time;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::util::BoxService;
use tower::{ServiceExt, service_fn};

use super::transport::{Io, Transport};
use super::{Inner, tunnel};
use waystation_cluster::links::accept::TLS_TIMEOUT;
use waystation_cluster::links::stream::Origin;
use waystation_config::PeerUrl;
use waystation_domain::causes::with_causes;
use waystation_runtime::simulator::{self, Port};
use waystation_security::federation_tls::{PresentedCertificates, handshake_error_label};

/// Time-out for TCP connections. A host that is down does not answer them, and has to be called again when it is back.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);

/// Pings within the time-out after which a silent cluster counts as dead.
pub const PINGS_PER_TIMEOUT: u32 = 3;

/// The HTTP/2 windows of a call and of a connection. At 100 Mbit/s and 300 ms, 3.75 MB are in flight, and a window may
/// be renewed only when half of it is used.
pub const STREAM_WINDOW: u32 = 8 << 20;
pub const CONNECTION_WINDOW: u32 = STREAM_WINDOW;

/// How a connection to a URL is made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Route {
    /// Whether the URL is a client port, which is reached through a WebSocket tunnel, and not a federation port.
    pub by_websocket: bool,
    /// Whether the connection goes through `HTTPS_PROXY`.
    pub by_proxy: bool,
}

/// A URL with the route by which it is reached.
#[derive(Debug, Clone)]
pub struct Address {
    pub url: PeerUrl,
    pub route: Route,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("no connection: {0}")]
    Tcp(String),
    #[error("no connection: {0}")]
    Tls(io::Error),
    #[error("no WebSocket: {0}")]
    NoWebSocket(io::Error),
    #[error(
        "this is a client port that accepts no clusters (404): set RELAY_FEDERATION_WEBSOCKET=true there, or list its \
         federation port"
    )]
    NotServed,
    #[error("the request for a WebSocket was answered with {0}")]
    Http(StatusCode),
}

impl ConnectError {
    /// Counts a refusal if this node has rejected the other side's certificate, and ignores all other errors.
    pub fn count(&self, inner: &Inner) {
        let Self::Tls(error) = self else { return };
        let reason = handshake_error_label(error);
        if !matches!(reason, "tls" | "timeout") {
            inner.refuse(reason, &error.to_string());
        }
    }
}

pub fn endpoint(timeout: Duration) -> Endpoint {
    // The URI is never resolved: the connector has the address.
    Endpoint::from_static("http://peer.waystation.internal")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // Data that arrives for circuits that have ended counts towards this limit for as long as the connection lives.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(timeout / PINGS_PER_TIMEOUT)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true)
}

/// Wraps a channel so that it is dropped as soon as it has accepted one call. The call keeps the connection open.
///
/// If a connection closes just while hyper queues a call, the call fails only when its channel is dropped. A load
/// balancer without a backend closes connections at that very moment, so the call would otherwise hang until its
/// timeout.
pub fn for_one_call(channel: Channel) -> BoxService<http::Request<Body>, http::Response<Body>, Status> {
    let mut unused = Some(channel);
    BoxService::new(service_fn(move |request| {
        let call = unused.take().map(|channel| channel.oneshot(request));
        async move {
            let call = call.ok_or_else(|| Status::internal("the channel has had its call"))?;
            call.await.map_err(|error| Status::from_error(Box::new(error)))
        }
    }))
}

pub async fn connect(inner: &Inner, Address { url, route }: &Address) -> Result<Transport, ConnectError> {
    if let Some(simulator) = simulator::installed() {
        let connecting = time::timeout(TCP_TIMEOUT, simulator.connect(url.host(), Port::Regions));
        let tcp = connecting.await.unwrap_or_else(|late| Err(late.into()));
        let tcp = tcp.map_err(|error| ConnectError::Tcp(error.to_string()))?;
        let origin = Origin { address: Some(tcp.peer()), ..Origin::default() };
        return secure(inner, url, tcp, origin).await.map_err(ConnectError::Tls);
    }
    let (uri, mut outbound, mut origin) = (uri_of(url), inner.settings.outbound.clone(), Origin::default());
    outbound.proxy.take_if(|_| !route.by_proxy);
    let mut prepare = |tcp: &TcpStream| {
        inner.use_bbr(tcp);
        origin.address = tcp.peer_addr().ok().map(|address| address.ip());
    };
    let connecting = outbound.connect_to_cluster(uri.clone(), !route.by_websocket, TCP_TIMEOUT, &mut prepare);
    let connected = time::timeout(TCP_TIMEOUT + TLS_TIMEOUT, Box::pin(connecting)).await;
    let socket = connected
        .unwrap_or_else(|late| Err(late.into()))
        .map_err(|error| ConnectError::Tcp(outbound.explain(&uri, &with_causes(&*error))))?;
    let secured = match route.by_websocket {
        false => secure(inner, url, socket, origin).await,
        true => secure(inner, url, Box::pin(tunnel::open(inner, url, socket)).await?, origin).await,
    };
    secured.map_err(ConnectError::Tls)
}

/// The URL as the outgoing client takes it. It was parsed from such a one, so this cannot fail.
pub fn uri_of(url: &PeerUrl) -> Uri {
    url.to_string().parse().unwrap_or_default()
}

impl Inner {
    /// Asks for BBR on an open connection, because before that the congestion control of a route would override it.
    pub(super) fn use_bbr(&self, tcp: &TcpStream) {
        let Err(error) = waystation_platform::use_bbr(tcp) else { return };
        let is_local = tcp.peer_addr().is_ok_and(|peer| peer.ip().is_loopback());
        if !is_local && !self.lacks_bbr.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %error,
                "the kernel refuses BBR, so packet loss slows the links to other regions: on the host, load the module \
                 tcp_bbr and add bbr to the sysctl net.ipv4.tcp_allowed_congestion_control"
            );
        }
    }
}

/// Performs the mutual TLS handshake, unless federation runs without authentication.
async fn secure(inner: &Inner, url: &PeerUrl, bytes: impl Io, origin: Origin) -> io::Result<Transport> {
    let Some((tls, name)) = inner.settings.auth.client(url.host()) else {
        return Ok(Transport::new(bytes, origin, None));
    };
    // The called node would not wait longer either. If it hangs, the next attempt may reach another node.
    let timeout = TLS_TIMEOUT.min(inner.settings.config.peer_timeout);
    let stream = time::timeout(timeout, tokio_rustls::TlsConnector::from(tls).connect(name, bytes)).await??;
    let shown = PresentedCertificates::of(stream.get_ref().1);
    Ok(Transport::new(stream, Origin { shown, ..origin }, None))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use hyper_util::rt::TokioIo;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::ClusterAuth;
    use crate::drain::tests::federation_with;
    use waystation_config::{Config, FederationConfig};
    use waystation_observe::metrics::Metrics;
    use waystation_security::cluster_secret::ClusterSecret;
    use waystation_security::tls::ClusterTls;

    #[tokio::test]
    async fn a_node_that_hangs_is_not_waited_for_though_it_accepts_connections() {
        let secret = ClusterSecret::from_text(b"a secret of all clusters").unwrap();
        let tls = ClusterTls::new(&secret, &"federation".parse().unwrap(), &"us-1".parse().unwrap()).unwrap();
        let settings = Config::from_pairs([]).unwrap().federation;
        let config = FederationConfig { peer_timeout: Duration::from_millis(1), ..settings };
        let federation = federation_with(ClusterAuth::Secret(tls), config, &Metrics::new());
        let hung = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let url = PeerUrl::parse(&format!("https://{}", hung.local_addr().unwrap())).unwrap();
        let address = Address { url, route: Route::default() };
        let connected = time::timeout(Duration::from_secs(30), connect(&federation.inner, &address)).await.unwrap();
        assert!(matches!(connected, Err(ConnectError::Tls(error)) if error.kind() == io::ErrorKind::TimedOut));
    }

    #[tokio::test]
    async fn a_channel_for_one_call_is_dropped_while_the_call_waits() {
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = silent.local_addr().unwrap();
        let (alive, dropped) = tokio::sync::oneshot::channel::<()>();
        // The channel owns its connector.
        let connector = service_fn(move |_: Uri| {
            let _alive = &alive;
            async move { TcpStream::connect(address).await.map(TokioIo::new) }
        });
        let channel = endpoint(Duration::from_secs(3600)).connect_with_connector(connector).await.unwrap();
        let mut service = for_one_call(channel);
        let call = tower::Service::call(&mut service, http::Request::new(Body::empty()));
        tokio::select! {
            _ = call => panic!("the call has ended"),
            dropped = time::timeout(Duration::from_secs(30), dropped) => assert!(dropped.is_ok()),
        }
    }

    #[tokio::test]
    async fn a_connection_outlives_any_number_of_reset_calls() {
        // Frame types and a flag of HTTP/2 (RFC 9113, section 6).
        const HEADERS: u8 = 1;
        const SETTINGS: u8 = 4;
        const END_HEADERS: u8 = 4;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connector = service_fn(move |_: Uri| async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true).map(|()| TokioIo::new(stream))
        });
        let channel = endpoint(Duration::from_secs(60)).connect_with_connector_lazy(connector);
        let calling = async {
            // By default, 1024 would be the limit.
            for _ in 0..1100 {
                channel.clone().oneshot(http::Request::new(Body::empty())).await.unwrap_err();
            }
        };
        let answering = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; 24]).await.unwrap();
            stream.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
            let mut frame = [0; 9];
            while stream.read_exact(&mut frame).await.is_ok() {
                let [a, b, c, kind, ..] = frame;
                stream.read_exact(&mut vec![0; u32::from_be_bytes([0, a, b, c]) as usize]).await.unwrap();
                if kind == HEADERS {
                    // The caller has to reset a call whose response has no status.
                    frame[..5].copy_from_slice(&[0, 0, 0, HEADERS, END_HEADERS]);
                    stream.write_all(&frame).await.unwrap();
                }
            }
        };
        tokio::select! {
            () = calling => {}
            () = answering => panic!("the connection has ended"),
        }
    }
}
