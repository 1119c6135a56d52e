//! The accept loop of the public port: plain TCP, HTTP/1.1 with upgrades, one task for each connection.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Edge;
use super::body;
use super::client::ClientConnection;
use super::paths::tidy_path;
use super::refuse::Rejecter;
use crate::observe::metrics::count;
use crate::runtime::backoff::Backoff;
use crate::security::address::AddressKey;
use crate::security::proxy_protocol;

/// Longest head of a request, in bytes.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// Interval at which the admission limits forget idle addresses.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Backoff between failed accepts, for example if too many files are open.
const ACCEPT_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Most connections that are accepted after the port was told to stop. Linux lets no more wait by default.
const MAX_BACKLOG: usize = 4096;

/// How long a new connection may take to send its first request although the port was told to stop.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts connections and serves `router` on them until `stop` is cancelled.
///
/// Then the connections that wait in the backlog are accepted, because their clients take them for open, and the port
/// closes. HTTP connections end after their current request, or their first one. WebSockets go on until they are closed
/// through their outboxes or the supervisor stops.
///
/// # Errors
/// None: an error concerns one connection only, or accepting is retried.
pub async fn run(edge: Edge, listener: TcpListener, router: Router, stop: CancellationToken) -> Result<(), Infallible> {
    let _token = edge.inner.http.token();
    let rejecter = Rejecter::new(router.clone());
    let mut backoff = Backoff::new(ACCEPT_BACKOFF.0, ACCEPT_BACKOFF.1);
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            due = sweep.tick() => {
                edge.admission.sweep();
                edge.metrics.refusals.log_rest(due.into_std());
                edge.metrics.refusal_log.log_rest(due.into_std());
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, address)) => {
                backoff.reset();
                admit(&edge, &rejecter, stream, address, &router, &stop);
            }
            Err(error) if is_of_one_connection(&error) => {}
            Err(error) => {
                count(&edge.metrics.edge.refused, "accept_error");
                if let Some(left_out) = edge.inner.warnings.lock().pass("accept", Instant::now().into_std()) {
                    tracing::warn!(
                        %error, left_out,
                        "cannot accept connections: if too many files are open, raise their limit (ulimit -n, \
                         LimitNOFILE=), or lower RELAY_MAX_CONNECTIONS"
                    );
                }
                tokio::select! {
                    () = stop.cancelled() => break,
                    () = tokio::time::sleep(backoff.next(rand::random())) => {}
                }
            }
        }
    }
    let admit = |stream, address| admit(&edge, &rejecter, stream, address, &router, &stop);
    if let Err(error) = accept_backlog(listener, MAX_BACKLOG, admit) {
        tracing::warn!(%error, "cannot accept the last connections of a port that closes: their clients see a reset");
    }
    Ok(())
}

/// Passes the connections that wait in the backlog to `admit`, at most `max` of them, and closes the port.
fn accept_backlog(listener: TcpListener, max: usize, admit: impl Fn(TcpStream, SocketAddr)) -> io::Result<()> {
    // Tokio's listener may not have noticed yet that connections wait.
    let listener = listener.into_std()?;
    for _ in 0..max {
        match listener.accept() {
            Ok((stream, address)) => {
                stream.set_nonblocking(true)?;
                admit(TcpStream::from_std(stream)?, address);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) if is_of_one_connection(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns whether an error of accept concerns only the connection that it would have returned.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

fn admit(
    edge: &Edge,
    rejecter: &Rejecter,
    stream: TcpStream,
    address: SocketAddr,
    router: &Router,
    stop: &CancellationToken,
) {
    edge.metrics.edge.accepted.inc();
    let proxy = edge.proxies.contains(address.ip());
    let key = (!proxy).then(|| AddressKey::from(address.ip()));
    match edge.admission.connection(key) {
        Err(refusal) => rejecter.reject(edge, stream, address, refusal),
        Ok(permit) => {
            set_socket_options(&stream, edge.settings.write_timeout);
            let client = ClientConnection::new(address, permit, &edge.metrics);
            let (shared, rejecter, router, stop) = (edge.clone(), rejecter.clone(), router.clone(), stop.clone());
            let token = edge.inner.http.token();
            edge.supervisor.spawn_quiet(async move {
                let _token = token;
                let client = if proxy {
                    read_proxy_header(&shared, &rejecter, stream, client).await
                } else {
                    Some((stream, client))
                };
                if let Some((stream, client)) = client {
                    serve(shared, stream, client, router, stop).await;
                }
            });
        }
    }
}

/// Sets socket options. The connection is served without them if they cannot be set.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
fn set_socket_options(stream: &TcpStream, write_timeout: Duration) {
    // Without TCP_NODELAY, a small frame waits up to 40 ms for the acknowledgment of the one before.
    let outcome = stream.set_nodelay(true);
    // Frees connections whose client is gone or reads nothing, also while they speak HTTP.
    #[cfg(target_os = "linux")]
    let outcome = outcome.and(socket2::SockRef::from(stream).set_tcp_user_timeout(Some(write_timeout)));
    if let Err(error) = outcome {
        tracing::debug!(%error, "cannot set socket options");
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
    let reading = Box::pin(proxy_protocol::client(&mut stream, edge.settings.handshake_timeout));
    match reading.await {
        Ok(None) => Some((stream, connection)),
        Ok(Some(client)) => {
            // Clients of another trusted proxy are counted once their requests name them.
            let is_proxy = edge.proxies.contains(client.ip());
            let permit = (!is_proxy).then(|| edge.admission.proxied_client(AddressKey::from(client.ip())));
            match permit.transpose() {
                Ok(permit) => Some((stream, connection.with_client(client, permit))),
                Err(refusal) => {
                    rejecter.reject(edge, stream, client, refusal);
                    None
                }
            }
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
async fn serve(edge: Edge, stream: TcpStream, client: ClientConnection, router: Router, stop: CancellationToken) {
    let opened = Instant::now();
    let (has_request, address) = (AtomicBool::new(false), client.address().ip());
    let service = service_fn(|mut request: Request<Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        if let Some(uri) = tidy_path(&request) {
            *request.uri_mut() = uri;
        }
        request.extensions_mut().insert(client.clone());
        body::respond(request, router.clone(), edge.settings.handshake_timeout)
    });
    let connection = http1::Builder::new()
        .max_buf_size(MAX_HEAD_BYTES)
        .timer(TokioTimer::new())
        .header_read_timeout(keep_alive(&edge, address))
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use socket2::SockRef;

    use super::*;

    #[tokio::test]
    async fn a_port_that_closes_accepts_no_more_connections_than_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _clients = [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        // A blocking accept also waits for connections that the kernel has yet to queue.
        SockRef::from(&listener).set_nonblocking(false).unwrap();
        let accepted = Cell::new(0);
        let count = |_, _| {
            accepted.set(accepted.get() + 1);
            assert!(accepted.get() <= 2, "the limit is passed");
        };
        accept_backlog(listener, 2, count).unwrap();
        assert_eq!(accepted.get(), 2);
    }
}
