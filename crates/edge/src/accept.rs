//! Admits and serves connections of the client port and the TLS port: HTTP/1.1 with upgrades, one task for each.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::Edge;
use super::body;
use super::client::{ClientConnection, account_of};
use super::hangup::HttpSocket;
use super::libp2p_peers::Handover;
use super::paths::tidy_path;
use super::refusal::Refused;
use super::refuse::Rejecter;
use super::throttling::{self, HANDSHAKE_COST};
use super::tls::{self, Opened, Tls};
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::count;
use waystation_observe::work::Work;
use waystation_runtime::listener::{Listener, Socket};
use waystation_security::admission::Permit;
use waystation_security::proxy_protocol::{self, Policy, Source};

/// Longest head of a request, in bytes. A token may take half of it.
const MAX_HEAD_BYTES: usize = 32 * 1024;

/// Most connections that are accepted after the port was told to stop. Linux lets no more wait by default.
const MAX_BACKLOG: usize = 4096;

/// How long a new connection may take to send its first request although the port was told to stop.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a TLS handshake may go on after the port was told to stop.
const LAST_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// What all connections of one port share.
struct Port {
    edge: Edge,
    router: Router,
    rejecter: Rejecter,
    tls: Option<Tls>,
    stop: CancellationToken,
}

/// Accepts connections and serves `router` on them until `stop` is cancelled. With `tls` this is the TLS port.
///
/// Then the connections that wait in the backlog are accepted, because their clients take them for open, and the port
/// closes. HTTP connections end after their current request, or their first one. WebSockets go on until they are closed
/// through their outboxes or the supervisor stops.
///
/// # Errors
/// None: an error concerns one connection only, or accepting is retried.
pub fn run(
    edge: Edge,
    listener: TcpListener,
    tls: Option<Tls>,
    router: Router,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Infallible>> {
    Box::pin(async move {
        let _token = edge.inner.http.token();
        let warning = "cannot accept connections: if too many files are open, raise their limit (ulimit -n, LimitNOFILE=), \
                   or lower RELAY_MAX_CONNECTIONS";
        let metrics = edge.metrics.clone();
        let mut listener = Listener::new(listener, warning).on_failure(move |error| {
            count(&metrics.edge.refused, "accept_error");
            metrics.work.failed(Work::Connections, error);
        });
        let port = Arc::new(Port { rejecter: Rejecter::new(router.clone(), tls.is_some()), edge, router, tls, stop });
        let mut minutes = tokio::time::interval(Duration::from_secs(60));
        loop {
            tokio::select! {
                () = port.stop.cancelled() => break,
                due = minutes.tick() => port.edge.metrics.refusal_log.log_rest(due),
                (stream, address) = listener.accept() => admit(&port, stream, address),
            }
        }
        if let Err(error) = listener.close(MAX_BACKLOG, |stream, address| admit(&port, stream, address)) {
            tracing::warn!(%error, "cannot accept the last connections of a port that closes: their clients see a reset");
        }
        Ok(())
    })
}

/// Counts a connection, if the node's memory and limits allow another.
pub(crate) fn take_permit(edge: &Edge, address: Option<AddressKey>) -> Result<Permit, Refused> {
    if edge.settings.headroom.is_some_and(|headroom| !headroom.admits(edge.admission.connections())) {
        return Err(Refused::Memory);
    }
    Ok(edge.admission.connection(address)?)
}

fn admit(port: &Arc<Port>, stream: TcpStream, address: SocketAddr) {
    let edge = &port.edge;
    edge.metrics.edge.accepted.inc();
    let proxy = edge.proxies.contains(address.ip());
    let key = (!proxy).then(|| AddressKey::from(address.ip()));
    let permit = match take_permit(edge, key) {
        Ok(permit) => permit,
        Err(refusal) => {
            if refusal == Refused::Memory {
                edge.metrics.work.failed(Work::Connections, "the node's memory is nearly full");
            } else if refusal == Refused::Connections {
                edge.metrics.work.failed(Work::Connections, "the node has as many as RELAY_MAX_CONNECTIONS allows");
            }
            return port.rejecter.reject(edge, stream, address, refusal);
        }
    };
    edge.metrics.work.served(Work::Connections);
    // This frees connections whose client is gone or reads nothing, also while they speak HTTP.
    let timed = waystation_platform::set_tcp_user_timeout(&stream, edge.settings.write_timeout);
    if let Err(error) = timed.and(waystation_platform::limit_unsent(&stream)) {
        tracing::debug!(%error, "cannot set socket options");
    }
    // A port for both families shows IPv4 clients in mapped form, and TURN tells clients their address.
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let client = ClientConnection::new(&stream, address, permit, &edge.metrics);
    let token = edge.inner.http.token();
    let port = port.clone();
    edge.supervisor.spawn_quiet(async move {
        let _token = token;
        let client = match proxy {
            true => read_proxy_header(&port.edge, &port.rejecter, stream, client).await,
            false => Some((stream, client)),
        };
        let Some((stream, client)) = client else { return };
        let opened = match &port.tls {
            // The box keeps the handshake out of the task of each connection.
            Some(tls) => Box::pin(open_tls(&port, tls, stream, certain(&port.edge, address, &client))).await,
            None => Some((Either::Left(stream), None)),
        };
        if let Some((socket, libp2p)) = opened {
            serve(&port, socket, client, libp2p).await;
        }
    });
}

/// Returns the address that TURN and libp2p get for a connection from `source`. A client may have written a header that
/// was not required, and these services tell clients their address, and dial it.
fn certain(edge: &Edge, source: SocketAddr, client: &ClientConnection) -> SocketAddr {
    if edge.settings.proxy_protocol == Policy::Required || client.address() == source {
        return client.address();
    }
    if edge.inner.warnings.lock().pass("guessed header", Instant::now()).is_some() {
        tracing::info!(
            proxy = %source.ip(),
            "at the TLS port, TURN and libp2p believe no header of the PROXY protocol unless RELAY_PROXY_PROTOCOL lists \
             clients"
        );
    }
    source
}

/// Returns a connection of the TLS port if it speaks HTTP. One that speaks TURN counts towards that server's limits from
/// now on, and no longer towards those of this port.
async fn open_tls(port: &Port, tls: &Tls, stream: TcpStream, client: SocketAddr) -> Option<(Socket, Option<Handover>)> {
    // A refusal just closes the connection, because an answer would need the handshake.
    throttling::start(&port.edge, client.ip().into(), None, HANDSHAKE_COST).await.ok()?;
    let stopped = async {
        port.stop.cancelled().await;
        tokio::time::sleep(LAST_HANDSHAKE_TIMEOUT).await;
    };
    let opened = tokio::select! {
        opened = tls::open(&port.edge, tls, stream, client) => opened?,
        () = stopped => return None,
    };
    match opened {
        Opened::Http(socket, p2p) => Some((socket, p2p.map(|host| Handover { host, peer: client }))),
        Opened::Turn(socket, turn) => {
            port.edge.supervisor.spawn_quiet_until_stopped(async move { turn.serve(socket, client).await });
            None
        }
    }
}

/// Reads the header of the PROXY protocol, in which a trusted proxy names the client. Returns `None` if the connection
/// has ended.
async fn read_proxy_header(
    edge: &Edge,
    rejecter: &Rejecter,
    mut stream: TcpStream,
    connection: ClientConnection,
) -> Option<(TcpStream, ClientConnection)> {
    // Boxed so that its buffer does not enlarge the task of each connection.
    let reading =
        Box::pin(proxy_protocol::read(&mut stream, edge.settings.proxy_protocol, edge.settings.handshake_timeout));
    match reading.await.map(Source::client) {
        Ok(None) => Some((stream, connection)),
        Ok(Some(client)) => {
            // Clients of another trusted proxy are counted once their requests name them.
            let is_proxy = edge.proxies.contains(client.ip());
            let permit = (!is_proxy).then(|| edge.admission.proxied_client(AddressKey::from(client.ip())));
            match permit.transpose() {
                Ok(permit) => Some((stream, connection.with_client(client, permit))),
                Err(refusal) => {
                    rejecter.reject(edge, stream, client, refusal.into());
                    None
                }
            }
        }
        Err(error) if error.is_mismatch() => {
            edge.refuse(Refused::ProxyPolicy, connection.address().ip());
            None
        }
        Err(error) => {
            tracing::debug!(proxy = %connection.address(), %error, "connection of a proxy ended before its first request");
            None
        }
    }
}

/// Returns how long a connection from `address` may wait for its next request.
fn keep_alive(edge: &Edge, address: IpAddr) -> Duration {
    let settings = &edge.settings;
    let is_long = edge.proxies.contains(address) && edge.admission.connections() <= settings.max_proxy_keep_alives;
    if is_long { settings.proxy_keep_alive } else { settings.keep_alive }
}

/// Serves HTTP on one connection until it ends or switches to WebSocket.
async fn serve(port: &Port, stream: Socket, client: ClientConnection, libp2p: Option<Handover>) {
    let Port { edge, router, stop, .. } = port;
    let opened = Instant::now();
    let has_request = AtomicBool::new(false);
    let address = client.address().ip();
    let (stream, hangup) = HttpSocket::new(stream, edge.budget.clone());
    let service = service_fn(|mut request: Request<Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        if let Some(uri) = tidy_path(&request) {
            *request.uri_mut() = uri;
        }
        request.extensions_mut().insert(client.clone());
        request.extensions_mut().insert(hangup.clone());
        if let Some(libp2p) = &libp2p {
            request.extensions_mut().insert(libp2p.clone());
        }
        let account = account_of(edge, &request);
        let responding = body::respond(request, router.clone(), edge.settings.handshake_timeout);
        responding.map_ok(|response| body::charged(response, account))
    });
    let connection = http1::Builder::new()
        .half_close(true)
        .max_buf_size(MAX_HEAD_BYTES)
        .timer(TokioTimer::new())
        .header_read_timeout(keep_alive(edge, address))
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let silence = async {
        tokio::time::sleep(edge.settings.handshake_timeout).await;
        if has_request.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
    };
    // Hyper closes a connection without a request as soon as it is told to shut down.
    let stopped = async {
        stop.cancelled().await;
        // Tokio looks for data on all sockets meanwhile, so a request that has arrived is read, however old the
        // connection is.
        tokio::task::yield_now().await;
        let mut timeout = pin!(tokio::time::sleep_until(opened + FIRST_REQUEST_TIMEOUT));
        poll_fn(|context| match has_request.load(Ordering::Relaxed) {
            true => Poll::Ready(()),
            false => timeout.as_mut().poll(context),
        })
        .await;
    };
    let outcome = tokio::select! {
        // The connection comes first, so that it reads a request that has arrived before it is shut down.
        biased;
        outcome = connection.as_mut() => outcome,
        () = silence => return,
        () = stopped => {
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(edge.settings.drain_timeout, connection).await {
                Ok(outcome) => outcome,
                Err(_) => {
                    count(&edge.metrics.edge.refused, "drain_timeout");
                    return;
                }
            }
        }
    };
    if let Err(error) = outcome {
        if error.is_parse() && !error.is_parse_too_large() && !has_request.load(Ordering::Relaxed) {
            edge.log_other_protocol(address);
        }
        tracing::debug!(%error, "HTTP connection ended");
    }
}
