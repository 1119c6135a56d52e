//! Upgrades an HTTP request to a WebSocket: the server's part of the handshake (RFC 6455, section 4.2).

use std::time::Duration;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use http::header::{
    CONNECTION, HeaderMap, HeaderName, RETRY_AFTER, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{HeaderValue, Method, StatusCode, Version};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::Edge;
use super::client::{ClientConnection, ClientInfo, account_of};
use super::errors::rate_limited;
use super::hangup::HttpSocket;
use super::libp2p_peers::{self, Handover};
use super::rate;
use super::refusal::Refused;
use super::socket::Socket;
use super::wire::Transport;
use waystation_federation::Federation;
use waystation_observe::metrics::count;
use waystation_runtime::budget::Account;
use waystation_runtime::listener;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::Protocol;
use waystation_runtime::websocket::WebSocket;
use waystation_security::admission::Admission;
use waystation_security::subject::Subject;

/// The only WebSocket version.
const VERSION_13: HeaderValue = HeaderValue::from_static("13");

/// Value of `Retry-After` for a client whose address has too many connections, in seconds.
const RETRY_AFTER_SECS: u16 = 10;

/// Why a request cannot become a WebSocket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The request asks for no upgrade, or for another protocol.
    #[error("this path speaks WebSocket only: send Upgrade: websocket")]
    NotWebSocket,
    /// A version other than 13.
    #[error("only WebSocket version 13 is spoken here")]
    Version,
    /// Not GET, or HTTP before 1.1.
    #[error("a WebSocket handshake is a GET request of HTTP/1.1")]
    Method,
    /// `Sec-WebSocket-Key` is missing or not 16 bytes of base64.
    #[error("Sec-WebSocket-Key must be 16 bytes of base64")]
    Key,
}

impl IntoResponse for HandshakeError {
    fn into_response(self) -> Response {
        let header = match self {
            Self::NotWebSocket => (UPGRADE, HeaderValue::from_static("websocket")),
            Self::Version => (SEC_WEBSOCKET_VERSION, VERSION_13),
            Self::Method | Self::Key => return (StatusCode::BAD_REQUEST, self.to_string()).into_response(),
        };
        (StatusCode::UPGRADE_REQUIRED, [header], self.to_string()).into_response()
    }
}

/// Returns the protocol of a client, which sends its messages through the outbox.
pub type BuildProtocol = Box<dyn FnOnce(ClientInfo, Outbox) -> Box<dyn Protocol> + Send>;

/// Responds to a handshake. Once the connection has switched, runs the protocol that `build` returns for it.
///
/// Charges one request to the client's address. Responds with 429 if its rate or its number of connections is used up.
pub fn upgrade(request: Request, edge: &Edge, build: BuildProtocol) -> Response {
    switch(request, edge, |pending, upgraded| pending.finish(upgraded, build))
}

/// Like [`upgrade`], for a node of another cluster. It counts as a client until it has authenticated.
pub fn upgrade_cluster(request: Request, edge: &Edge, federation: Federation) -> Response {
    switch(request, edge, |PendingUpgrade { edge, client, permits, .. }, upgraded| async move {
        let Some((stream, read)) = await_upgrade(upgraded, edge.settings.handshake_timeout).await else {
            count(&edge.metrics.edge.refused, "upgrade_failed");
            return;
        };
        let socket = WebSocket::after_handshake(stream, read.to_vec()).await;
        edge.inner.stop.run_until_cancelled(federation.accept_websocket(socket, client.address)).await;
        drop(permits);
    })
}

fn switch<F: Future<Output = ()> + Send + 'static>(
    mut request: Request,
    edge: &Edge,
    finish: impl FnOnce(PendingUpgrade, OnUpgrade) -> F,
) -> Response {
    if let Err(refused) = rate::charge(edge, &mut request, Admission::upgrade) {
        return rate_limited(refused);
    }
    let accept = match accept_key(&request) {
        Ok(accept) => accept,
        Err(error) => return error.into_response(),
    };
    let client = ClientInfo::of(edge, request.extensions(), request.headers());
    let account = account_of(edge, &request);
    let mut connection = request.extensions_mut().remove::<ClientConnection>();
    let has_subject = request.extensions().get::<Subject>().is_some();
    if has_subject {
        connection.iter_mut().for_each(ClientConnection::leave_address);
    }
    let permit = match (client.proxied && !has_subject).then(|| edge.admission.proxied_client(client.key)).transpose() {
        Ok(permit) => permit,
        Err(refusal) => {
            edge.refuse(Refused::AddressConnections, client.address);
            let retry = [(RETRY_AFTER, HeaderValue::from(RETRY_AFTER_SECS))];
            return (StatusCode::TOO_MANY_REQUESTS, retry, refusal.to_string()).into_response();
        }
    };
    let p2p = request.extensions_mut().remove::<Handover>().filter(|_| request.uri().path() == "/");
    let pending = PendingUpgrade { edge: edge.clone(), client, account, p2p, permits: Box::new((connection, permit)) };
    edge.supervisor.spawn_quiet(finish(pending, hyper::upgrade::on(&mut request)));
    switching_protocols(accept)
}

fn switching_protocols(accept: HeaderValue) -> Response {
    let headers = [
        (CONNECTION, HeaderValue::from_static("Upgrade")),
        (UPGRADE, HeaderValue::from_static("websocket")),
        (SEC_WEBSOCKET_ACCEPT, accept),
    ];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

/// A connection between the 101 response and its first frame.
struct PendingUpgrade {
    edge: Edge,
    client: ClientInfo,
    account: Account,
    p2p: Option<Handover>,
    permits: Box<dyn Send>,
}

impl PendingUpgrade {
    /// Waits until hyper releases the connection, then starts the WebSocket as a new task, so that the memory of this
    /// one is freed.
    async fn finish(self, upgraded: OnUpgrade, build: BuildProtocol) {
        let Some((mut stream, mut read)) = await_upgrade(upgraded, self.edge.settings.handshake_timeout).await else {
            count(&self.edge.metrics.edge.refused, "upgrade_failed");
            return;
        };
        if let Some(Handover { host, peer }) = &self.p2p {
            let is_peer = self.edge.inner.stop.run_until_cancelled(libp2p_peers::is_peer(&mut stream, &mut read)).await;
            if is_peer == Some(true) {
                // The limits of libp2p count the connection from here on.
                return host.accept_websocket(stream, read.freeze(), *peer);
            }
        }
        let outbox = Outbox::with_account(self.edge.settings.send_queue_bytes, self.account);
        let protocol = build(self.client, outbox.clone());
        let read = read.to_vec();
        let supervisor = self.edge.supervisor.clone();
        supervisor.spawn_unboxed(Socket::new(
            self.edge,
            self.client.address,
            Transport::Left(stream),
            read,
            outbox,
            protocol,
            self.permits,
        ));
    }
}

/// Returns the socket of an upgraded connection, with the bytes that were read beyond the request.
async fn await_upgrade(upgraded: OnUpgrade, timeout: Duration) -> Option<(listener::Socket, BytesMut)> {
    let upgraded = tokio::time::timeout(timeout, upgraded).await;
    let parts = upgraded.ok()?.ok()?.downcast::<TokioIo<HttpSocket>>().ok()?;
    Some((parts.io.into_inner().into_inner()?, BytesMut::from(&parts.read_buf[..])))
}

/// Checks the handshake and returns the value of `Sec-WebSocket-Accept` (RFC 6455, section 4.2.1).
fn accept_key<B>(request: &http::Request<B>) -> Result<HeaderValue, HandshakeError> {
    let headers = request.headers();
    if !has_token(headers, &UPGRADE, "websocket") || !has_token(headers, &CONNECTION, "upgrade") {
        return Err(HandshakeError::NotWebSocket);
    }
    if request.method() != Method::GET || request.version() < Version::HTTP_11 {
        return Err(HandshakeError::Method);
    }
    if headers.get(SEC_WEBSOCKET_VERSION) != Some(&VERSION_13) {
        return Err(HandshakeError::Version);
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or(HandshakeError::Key)?.as_bytes();
    if !STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16) {
        return Err(HandshakeError::Key);
    }
    HeaderValue::try_from(derive_accept_key(key)).map_err(|_| HandshakeError::Key)
}

fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    let mut values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.any(|value| value.split(',').any(|part| part.trim().eq_ignore_ascii_case(token)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handshake(changes: &[(HeaderName, &str)]) -> Result<HeaderValue, HandshakeError> {
        let mut headers = HeaderMap::new();
        headers.insert(UPGRADE, HeaderValue::from_static("WebSocket"));
        headers.insert(CONNECTION, HeaderValue::from_static("keep-alive, Upgrade"));
        headers.insert(SEC_WEBSOCKET_VERSION, VERSION_13);
        headers.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ=="));
        for (name, value) in changes {
            headers.insert(name, HeaderValue::from_str(value).unwrap());
        }
        let mut request = http::Request::get("/ws").body(()).unwrap();
        *request.headers_mut() = headers;
        accept_key(&request)
    }

    #[test]
    fn the_example_of_the_rfc_is_accepted() {
        assert_eq!(handshake(&[]).unwrap(), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[test]
    fn each_invalid_handshake_has_its_response() {
        let status = |changes: &[(HeaderName, &str)]| handshake(changes).unwrap_err().into_response();
        assert_eq!(status(&[(UPGRADE, "h2c")]).status(), 426);
        assert_eq!(status(&[(CONNECTION, "keep-alive")]).status(), 426);
        assert_eq!(status(&[(SEC_WEBSOCKET_KEY, "c2hvcnQ=")]).status(), 400);
        assert_eq!(status(&[(SEC_WEBSOCKET_KEY, "no base64 at all!")]).status(), 400);
        let version = status(&[(SEC_WEBSOCKET_VERSION, "8")]);
        assert_eq!(
            (version.status(), &version.headers()[SEC_WEBSOCKET_VERSION]),
            (StatusCode::UPGRADE_REQUIRED, &VERSION_13)
        );
    }
}
