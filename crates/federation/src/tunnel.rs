//! Tunnels a connection between clusters through a WebSocket at the client port, so that federation needs no port of
//! its own and works behind HTTP proxies.
//!
//! The WebSocket only replaces TCP. The mutual TLS of the federation runs inside it, so a proxy can neither read the
//! traffic nor pose as a cluster.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::USER_AGENT;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_tungstenite::tungstenite::{self, client::IntoClientRequest};
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use super::connection::ConnectError;
use super::transport::{Io, Transport};
use super::{Federation, Inner};
use waystation_cluster::links::accept::{TLS_TIMEOUT, quota_exceeded};
use waystation_cluster::links::stream::Origin;
use waystation_cluster::quota::{Limits, Permits, Tenant};
use waystation_config::PeerUrl;
use waystation_runtime::listener::tcp_of;
use waystation_runtime::websocket::WebSocket;
use waystation_security::federation_tls::{PresentedCertificates, handshake_error_label};

/// Limits on the WebSockets whose callers have yet to authenticate, per address and in total. Each may buffer one
/// message of 256 KiB.
const HANDSHAKES: Limits = Limits { tenant: 32, all: 256 };

/// The WebSockets that other clusters open to this node.
pub struct Tunnels {
    /// Whether this node lists another cluster by its client port, and so expects to be called the same way.
    are_expected: AtomicBool,
    handshakes: Permits,
    opened: mpsc::Sender<Transport>,
    /// The receiver of authenticated connections. The gRPC server takes it when it starts.
    pub incoming: Mutex<Option<mpsc::Receiver<Transport>>>,
}

impl Default for Tunnels {
    fn default() -> Self {
        let (opened, incoming) = mpsc::channel(1);
        let handshakes = Permits::new(HANDSHAKES);
        Self { are_expected: AtomicBool::new(false), handshakes, opened, incoming: Mutex::new(Some(incoming)) }
    }
}

impl Tunnels {
    /// Records that this node lists another cluster by its client port.
    pub fn expect_callers(&self) {
        self.are_expected.store(true, Ordering::Relaxed);
    }
}

impl Federation {
    /// Whether the client port accepts other clusters. It never does without authentication.
    #[must_use]
    pub fn accepts_websockets(&self) -> bool {
        let Inner { settings, tunnels, .. } = &*self.inner;
        let is_wanted = settings.config.websocket.unwrap_or_else(|| tunnels.are_expected.load(Ordering::Relaxed));
        is_wanted && settings.auth.server().is_some()
    }

    /// Authenticates the caller on a WebSocket, and passes the connection to the gRPC server.
    pub async fn accept_websocket(&self, socket: WebSocket, from: IpAddr) {
        if let Err(error) = accept(&self.inner, socket, from).await {
            // Anybody can reach the client port, so a refusal here is counted and logged, but not raised as a problem.
            self.inner.refuse(handshake_error_label(&error), &format!("{error} (WebSocket from {from})"));
        }
    }
}

async fn accept(inner: &Inner, socket: WebSocket, from: IpAddr) -> io::Result<()> {
    let tls = inner.settings.auth.server().ok_or(io::ErrorKind::PermissionDenied)?;
    let _handshake = inner.tunnels.handshakes.take(&Tenant::at(from), 1).ok_or_else(quota_exceeded)?;
    let stream = timeout(TLS_TIMEOUT, TlsAcceptor::from(tls).accept(socket.compat())).await??;
    let origin = Origin { shown: PresentedCertificates::of(stream.get_ref().1), address: Some(from) };
    let tenant = inner.settings.auth.tenant(origin.address, &origin.shown);
    let permit = inner.inbound.connections.take(&tenant, 1).ok_or_else(quota_exceeded)?;
    inner.use_bbr(tcp_of(stream.get_ref().0.get_ref().socket()));
    let mut transport = Transport::new(stream, origin, Some(permit));
    transport.info.is_tunnelled = true;
    // Sending fails only when the server has stopped.
    drop(inner.tunnels.opened.send(transport).await);
    Ok(())
}

/// Opens a WebSocket on a connection to the client port of a cluster.
pub async fn open<S: Io>(inner: &Inner, url: &PeerUrl, socket: S) -> Result<Compat<WebSocket<S>>, ConnectError> {
    let opened = timeout(TLS_TIMEOUT, handshake(url, socket)).await;
    let opened = opened.map_err(|late| ConnectError::NoWebSocket(late.into()))?.map_err(|error| match error {
        tungstenite::Error::Http(response) if response.status() == StatusCode::NOT_FOUND => ConnectError::NotServed,
        tungstenite::Error::Http(response) => ConnectError::Http(response.status()),
        tungstenite::Error::Io(error) => ConnectError::NoWebSocket(error),
        other => ConnectError::NoWebSocket(io::Error::other(other)),
    });
    // If two clusters list each other's client ports, the first to call gets 404, but must accept the call back.
    if matches!(opened, Ok(_) | Err(ConnectError::NotServed)) {
        inner.tunnels.expect_callers();
    }
    Ok(opened?.compat())
}

async fn handshake<S: Io>(url: &PeerUrl, socket: S) -> Result<WebSocket<S>, tungstenite::Error> {
    let mut request = url.websocket().into_client_request()?;
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(waystation_outbound::USER_AGENT));
    WebSocket::connect(request, socket).await
}
