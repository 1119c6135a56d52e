//! The accept loop of every TCP port, and the TLS handshake that may follow it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;

use super::supervisor::Supervisor;
use waystation_observe::log_limiter::LogLimiter;
use waystation_platform::backoff::Backoff;

/// The first byte of a TLS handshake. No STUN or HTTP request begins with it.
pub const TLS_HANDSHAKE: u8 = 0x16;

/// A connection without or with TLS. The box keeps plain connections small.
pub type Socket<S = TcpStream> = Either<S, Box<TlsStream<S>>>;

/// A stream of bytes in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// The TLS port for clients, as the services that share it need to know it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPort {
    /// The address at which the node listens.
    pub listen: SocketAddr,
    /// The name or IP address that clients are told. A certificate that has only wildcards gives none.
    pub host: Option<String>,
    /// The port that clients are told.
    pub port: u16,
}

/// One of the connections that [`Listener::incoming`] handles at once. It is free when its last clone is dropped.
pub type Slot = Arc<OwnedSemaphorePermit>;

/// A port that accepts connections.
pub struct Listener {
    tcp: TcpListener,
    warning: &'static str,
    warnings: LogLimiter,
    on_failure: Box<dyn Fn(&io::Error) + Send + Sync>,
}

impl Listener {
    /// Wraps `tcp`. While it cannot accept, `warning` is logged once a minute.
    #[must_use]
    pub fn new(tcp: TcpListener, warning: &'static str) -> Self {
        Self { tcp, warning, warnings: LogLimiter::once_a_minute(), on_failure: Box::new(|_| ()) }
    }

    /// Calls `report` with each failure to accept.
    #[must_use]
    pub fn on_failure(self, report: impl Fn(&io::Error) + Send + Sync + 'static) -> Self {
        Self { on_failure: Box::new(report), ..self }
    }

    /// Waits for the next connection. A failure is retried with backoff: most likely the process is out of file
    /// descriptors, and other connections must close first.
    pub async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
        loop {
            match self.tcp.accept().await {
                Ok((tcp, address)) => return (without_delay(tcp), address),
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => {
                    (self.on_failure)(&error);
                    if let Some(left_out) = self.warnings.pass("accept", Instant::now()) {
                        tracing::warn!(%error, left_out, "{}", self.warning);
                    }
                    backoff.wait().await;
                }
            }
        }
    }

    /// Accepts connections in a task called `name` until the node stops, and returns them as a gRPC server takes them.
    ///
    /// Each passes `open` in a task of its own, which may shake hands, or refuse it. While `slots` connections are being
    /// opened, or have kept their [`Slot`], further ones wait in the backlog.
    pub fn incoming<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
        mut self,
        name: &'static str,
        supervisor: &Supervisor,
        slots: usize,
        open: impl Fn(TcpStream, SocketAddr, Slot) -> F + Send + 'static,
    ) -> ReceiverStream<io::Result<T>> {
        let (sender, opened) = mpsc::channel(1);
        let slots = Arc::new(Semaphore::new(slots));
        let spawner = supervisor.clone();
        supervisor.spawn_until_stopped(name, async move {
            while let Ok(slot) = slots.clone().acquire_owned().await.map(Arc::new) {
                let (tcp, address) = self.accept().await;
                let opening = open(tcp, address, slot.clone());
                let sender = sender.clone();
                spawner.spawn_quiet_until_stopped(async move {
                    if let Some(connection) = opening.await {
                        // Sending fails only when the server has stopped.
                        drop(sender.send(Ok(connection)).await);
                    }
                    drop(slot);
                });
            }
        });
        ReceiverStream::new(opened)
    }

    /// Passes the connections that wait in the backlog to `admit`, at most `max` of them, and closes the port.
    ///
    /// # Errors
    /// A failure to accept. The clients that still wait then see a reset.
    pub fn close(self, max: usize, admit: impl Fn(TcpStream, SocketAddr)) -> io::Result<()> {
        // Tokio's listener may not have noticed yet that connections wait.
        let listener = self.tcp.into_std()?;
        for _ in 0..max {
            match listener.accept() {
                Ok((tcp, address)) => {
                    tcp.set_nonblocking(true)?;
                    admit(without_delay(TcpStream::from_std(tcp)?), address);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Does the server's side of a TLS handshake if there is `tls`.
///
/// # Errors
/// The handshake has failed, or has not ended within `timeout`.
pub async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
    tcp: S,
    tls: Option<Arc<ServerConfig>>,
    timeout: Duration,
) -> io::Result<Socket<S>> {
    let Some(tls) = tls else { return Ok(Either::Left(tcp)) };
    // The box keeps the handshake out of the task that lives as long as the connection.
    let handshake = Box::pin(tokio::time::timeout(timeout, TlsAcceptor::from(tls).accept(tcp)));
    let stream = handshake.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "no handshake in time"))??;
    Ok(Either::Right(Box::new(stream.into())))
}

/// Returns the TCP connection of a socket.
#[must_use]
pub fn tcp_of(socket: &Socket) -> &TcpStream {
    match socket {
        Either::Left(tcp) => tcp,
        Either::Right(tls) => tls.get_ref().0,
    }
}

/// Without `TCP_NODELAY`, a small frame waits up to 40 ms for the acknowledgment of the one before.
fn without_delay(tcp: TcpStream) -> TcpStream {
    if let Err(error) = tcp.set_nodelay(true) {
        tracing::debug!(%error, "cannot set socket options");
    }
    tcp
}

/// Returns whether an error of accept concerns only the connection that it would have returned.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::Read;
    use std::net::Shutdown;

    use socket2::SockRef;
    use tracing::subscriber::set_default;

    use prometheus_client::metrics::counter::Counter;

    use super::*;

    async fn listener() -> Listener {
        Listener::new(TcpListener::bind("127.0.0.1:0").await.unwrap(), "cannot accept")
    }

    #[tokio::test]
    async fn repeated_failures_to_accept_are_counted_and_logged_once() {
        let failures = Counter::<u64>::default();
        let counted = failures.clone();
        let mut listener = listener().await.on_failure(move |_| _ = counted.inc());
        // Linux accepts nothing more then.
        SockRef::from(&listener.tcp).shutdown(Shutdown::Both).unwrap();
        let (mut log, writer) = io::pipe().unwrap();
        let logging = set_default(tracing_subscriber::fmt().with_writer(Arc::new(writer)).finish());
        let failed_thrice = async {
            while failures.get() < 3 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            _ = listener.accept() => panic!("a connection is accepted"),
            () = failed_thrice => {}
        }
        drop(logging);
        let mut lines = String::new();
        log.read_to_string(&mut lines).unwrap();
        assert_eq!(lines.lines().count(), 1, "{lines}");
    }

    #[tokio::test]
    async fn a_port_that_closes_accepts_no_more_connections_than_the_limit() {
        let listener = listener().await;
        let address = listener.tcp.local_addr().unwrap();
        let _clients = [(); 3].map(|()| std::net::TcpStream::connect(address).unwrap());
        // A blocking accept also waits for connections that the kernel has yet to queue.
        SockRef::from(&listener.tcp).set_nonblocking(false).unwrap();
        let accepted = Cell::new(0);
        let count = |_, _| {
            accepted.set(accepted.get() + 1);
            assert!(accepted.get() <= 2, "the limit is passed");
        };
        listener.close(2, count).unwrap();
        assert_eq!(accepted.get(), 2);
    }
}
