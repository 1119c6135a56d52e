//! Opens and closes a client's WebSocket to a relay, over TCP or TLS.

use std::convert::Infallible;
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use futures::StreamExt;
use http::HeaderValue;
use http::header::{AUTHORIZATION, USER_AGENT};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::arrivals::{BusyAt, Watched};
use super::error::ClientError;
use super::url::RelayUrl;
use waystation_domain::causes::with_causes;
use waystation_outbound::{ATTEMPT_DELAY, Order, Outbound, last_known, look_up, race};

/// Timeout for opening a connection, and again for the answer to its handshake or registration.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// How long one address of a name may take to open a WebSocket before the next is tried beside it. The kernel of a node
/// that hangs still accepts connections.
const OPEN_DELAY: Duration = Duration::from_secs(3);

/// Frames are collected until they are flushed or exceed this size, so that short ones share a write.
const WRITE_BYTES: usize = 32 * 1024;

/// The limit of an incoming message, and of the bytes that wait for a relay that does not read, such as the answers to
/// its pings. The largest blob that a relay stores fits, with its JSON.
const MAX_BUFFER_BYTES: usize = 17 << 20;

/// Timeout for the relay's half of the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How to open a connection.
#[derive(Debug, Clone, Copy)]
pub struct ConnectOptions {
    /// The local address to connect from; `None` lets the system choose.
    pub source: Option<IpAddr>,
    /// Size of the read buffer, allocated for the lifetime of the connection.
    pub read_buffer_bytes: usize,
}

impl ConnectOptions {
    /// For a connection with much traffic: the buffer holds several messages.
    pub const BUSY: Self = Self { source: None, read_buffer_bytes: 16 * 1024 };
    /// For a connection that may carry files, which are read in steps of the buffer's size.
    pub const BULK: Self = Self { source: None, read_buffer_bytes: 128 * 1024 };
    /// For a connection that receives only short answers, one at a time. The buffer is small because it is cleared
    /// before every read.
    pub const ANSWERED: Self = Self { source: None, read_buffer_bytes: 1024 };
    /// For one of very many connections: the buffer uses little memory.
    pub const IDLE: Self = Self { source: None, read_buffer_bytes: 2 * 1024 };
}

/// Everything beyond the URL that a client needs to get into a relay.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The certificate authorities and the proxy for `wss://` URLs, unless they are the public ones and none.
    pub(super) outbound: Option<Outbound>,
    /// The value of the header `Authorization`, for a relay that requires a token.
    pub(super) authorization: Option<HeaderValue>,
    /// Shared by the connections that one client has at a time.
    pub(super) busy_at: Option<BusyAt>,
}

/// Trusts the public authorities and the machine's, and has no proxy.
static PUBLIC: LazyLock<Outbound> =
    LazyLock::new(|| Outbound::direct(waystation_outbound::public_roots(&waystation_platform::process_environment())));

/// A TCP connection, with or without TLS.
pub trait Transport: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Transport for T {}

/// A client's side of a WebSocket.
pub type WebSocket = WebSocketStream<Watched>;

/// Connects to the relay at `url`, and opens a WebSocket to `websocket_url`, which is one of that relay's routes.
pub async fn open(
    url: &RelayUrl,
    websocket_url: &str,
    options: ConnectOptions,
    access: &Access,
) -> Result<WebSocket, ClientError> {
    let authority = url.authority();
    // A refusal is an answer too, so it ends the race.
    let attempt = |place| async move {
        Ok::<_, Infallible>(open_in(Order::From(place), url, websocket_url, options, access).await)
    };
    in_time(OPEN_TIMEOUT, async {
        let Ok(opened) = race(OPEN_DELAY, || last_known(&authority).len(), attempt).await;
        opened
    })
    .await
}

async fn open_in(
    order: Order,
    url: &RelayUrl,
    websocket_url: &str,
    options: ConnectOptions,
    access: &Access,
) -> Result<WebSocket, ClientError> {
    let config = WebSocketConfig::default()
        .read_buffer_size(options.read_buffer_bytes)
        .write_buffer_size(WRITE_BYTES)
        .max_write_buffer_size(MAX_BUFFER_BYTES)
        .max_message_size(Some(MAX_BUFFER_BYTES));
    let mut request = websocket_url.into_client_request()?;
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(waystation_outbound::USER_AGENT));
    request.headers_mut().extend(access.authorization.clone().map(|value| (AUTHORIZATION, value)));
    let transport: Box<dyn Transport> = if url.is_tls() {
        let outbound = access.outbound.as_ref().unwrap_or_else(|| &PUBLIC);
        let connected = outbound.connect_tls(&url.authority(), order, OPEN_TIMEOUT).await;
        Box::new(connected.map_err(|error| ClientError::Tls(with_causes(&*error)))?)
    } else {
        Box::new(connect_tcp(&url.authority(), order, options.source).await?)
    };
    Ok(client_async_with_config(request, Watched::new(transport, access.busy_at.clone()), Some(config)).await?.0)
}

async fn connect_tcp(authority: &str, order: Order, source: Option<IpAddr>) -> Result<TcpStream, ClientError> {
    let found = look_up(authority).await.map_err(|cause| ClientError::Resolve { authority: authority.into(), cause });
    let mut addresses = order.arrange(found?);
    // A source address reaches only its own family, and the first error is the one that is reported.
    addresses.sort_by_key(|address| source.is_some_and(|source| source.is_ipv4() != address.is_ipv4()));
    race(ATTEMPT_DELAY, || addresses.len(), |place| connect_address(addresses[place], source)).await
}

async fn connect_address(address: SocketAddr, source: Option<IpAddr>) -> Result<TcpStream, ClientError> {
    let failed = |cause| ClientError::Connect { address, cause };
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }.map_err(failed)?;
    if let Some(own) = source {
        socket.bind((own, 0).into()).map_err(|cause| ClientError::Bind { address: own, cause })?;
    }
    let stream = socket.connect(address).await.map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    Ok(stream)
}

/// Closes the WebSocket, and waits a second at most for the relay to close its side.
pub async fn close(mut socket: WebSocket) {
    let farewell = async {
        if socket.close(None).await.is_ok() {
            while let Some(Ok(_)) = socket.next().await {}
        }
    };
    // If the relay does not close its side in time, dropping the socket ends the connection.
    let _ = timeout(CLOSE_TIMEOUT, farewell).await;
}

/// Runs `work`, and fails with [`ClientError::TimedOut`] if it takes longer than `limit`.
pub async fn in_time<T>(limit: Duration, work: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    timeout(limit, work).await.unwrap_or(Err(ClientError::TimedOut { seconds: limit.as_secs() }))
}
