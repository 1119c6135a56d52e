//! Accepts connections on the admin port, over TLS if it is configured.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::maybe_done;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use super::auth::Connection;
use super::idle::{Activity, Connections, KEPT_CONNECTIONS};
use waystation_observe::metrics::Counted;
use waystation_observe::metrics::{Metrics, count};
use waystation_platform::time::now;
use waystation_runtime::listener::{Listener, Slot, Socket, secure};
use waystation_runtime::supervisor::Supervisor;
use waystation_security::certificate::{expiry, names};
use waystation_security::reload::Reloaded;

/// Most open connections, including those in their TLS handshake.
pub const MAX_CONNECTIONS: usize = KEPT_CONNECTIONS + 16;

/// Time-out for a TLS handshake, and then for the client's first bytes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Length of the text with which a client begins HTTP/2 (RFC 9113, section 3.4). From then on, pings find dead clients.
const PREFACE_BYTES: usize = 24;

/// How often the expiry of a client's certificate is compared with the wall clock, which may be set.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An accepted connection.
pub struct Stream {
    socket: Socket,
    connection: Connection,
    preface: Option<Preface>,
    expired: Option<Expired>,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Counts the connection in the metrics, and holds its slot.
    _counted: (Counted, Slot),
}

/// Completes when the client's certificate expires, and may be polled after that.
type Expired = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The start of a connection, until the client has sent all of it.
struct Preface {
    missing: usize,
    timeout: Pin<Box<Sleep>>,
}

/// Accepts connections until the node stops, each with the certificate that is current then. Beyond
/// [`MAX_CONNECTIONS`], they wait to be accepted. A client that is silent for `timeout` at the start is cut.
/// With `checks_users`, the system is asked which user has opened each connection.
pub fn incoming(
    listener: TcpListener,
    tls: Option<Reloaded<ServerConfig>>,
    checks_users: bool,
    connections: Arc<Connections>,
    metrics: Arc<Metrics>,
    supervisor: &Supervisor,
    timeout: Duration,
) -> ReceiverStream<io::Result<Stream>> {
    let listener = Listener::new(listener, "cannot accept connections on the admin port");
    listener.incoming("operators' connections", supervisor, MAX_CONNECTIONS, move |tcp, address, slot| {
        let counted = (Counted::new(&metrics.admin.connections), slot);
        let (metrics, connections) = (metrics.clone(), connections.clone());
        let tls = tls.as_ref().map(Reloaded::current);
        async move {
            let is_own_user = checks_users && is_from_own_user(&tcp, address).await;
            match secure(tcp, tls, timeout).await {
                Ok(socket) => Some(Stream::new(socket, address, is_own_user, connections.add(), timeout, counted)),
                Err(error) => {
                    count(&metrics.admin.refused, "tls");
                    tracing::debug!(%address, %error, "rejected a connection on the admin port");
                    None
                }
            }
        }
    })
}

async fn is_from_own_user(tcp: &TcpStream, client: SocketAddr) -> bool {
    let Ok(server) = tcp.local_addr() else { return false };
    // A disk that hangs can hold all of Tokio's threads for blocking calls, and the operator needs this port most then.
    let (answer, answered) = tokio::sync::oneshot::channel();
    let ask = move || answer.send(waystation_platform::is_from_own_user(client, server));
    std::thread::Builder::new().name("admin caller".to_owned()).spawn(ask).is_ok() && answered.await.unwrap_or(false)
}

impl Stream {
    fn new(
        socket: Socket,
        address: SocketAddr,
        is_own_user: bool,
        activity: Arc<Activity>,
        timeout: Duration,
        counted: (Counted, Slot),
    ) -> Self {
        let certificate = match &socket {
            Either::Left(_) => None,
            Either::Right(tls) => tls.get_ref().1.peer_certificates().and_then(|chain| chain.first()),
        };
        Self {
            evicted: Box::pin(activity.evicted.clone().cancelled_owned()),
            connection: Connection {
                address,
                is_own_user,
                certificate: certificate.map(|leaf| names(leaf).into()),
                activity,
            },
            preface: Some(Preface { missing: PREFACE_BYTES, timeout: Box::pin(tokio::time::sleep(timeout)) }),
            expired: certificate.and_then(|leaf| expired(leaf, address)),
            socket,
            _counted: counted,
        }
    }
}

/// Returns a future that ends when the certificate expires, or `None` if its expiry cannot be read.
fn expired(certificate: &[u8], address: SocketAddr) -> Option<Expired> {
    let expiry = expiry(certificate)?;
    Some(Box::pin(maybe_done(async move {
        while expiry > now() {
            tokio::time::sleep(expiry.since(now()).min(EXPIRY_CHECK_INTERVAL)).await;
        }
        tracing::info!(%address, "closing a connection to the admin port: the client's certificate has expired");
    })))
}

impl Connected for Stream {
    type ConnectInfo = Connection;

    fn connect_info(&self) -> Connection {
        self.connection.clone()
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.expired.as_mut().is_some_and(|expired| expired.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, "the certificate has expired")));
        }
        if self.evicted.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.socket).poll_read(cx, buf);
        if let Some(preface) = &mut self.preface {
            preface.missing = preface.missing.saturating_sub(buf.filled().len() - before);
            if preface.missing == 0 {
                self.preface = None;
            } else if read.is_pending() && preface.timeout.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, HandshakeKind, RootCertStore, SupportedProtocolVersion};
    use rustls_pki_types::{PrivateKeyDer, ServerName};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_rustls::{TlsConnector, client};
    use tokio_stream::StreamExt;
    use tonic::transport::{Endpoint, Server};
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;
    use waystation_security::pem;
    use waystation_testing::clock::{Hold, STEP, pass, until};

    /// The port over TLS, and a client. Both have the same certificate, which is also the only authority.
    struct Tls {
        address: SocketAddr,
        accepted: ReceiverStream<io::Result<Stream>>,
        connector: TlsConnector,
    }

    impl Tls {
        async fn start(version: &'static SupportedProtocolVersion) -> Self {
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(vec!["relay".to_owned()]).unwrap().self_signed(&key).unwrap();
            let folder = tempfile::tempdir().unwrap();
            let files = [("cert", certificate.pem()), ("key", key.serialize_pem()), ("ca", certificate.pem())];
            let files = files.map(|(name, text)| {
                let path = folder.path().join(name);
                std::fs::write(&path, text).unwrap();
                path
            });
            let config = Reloaded::new("certificates", files.to_vec(), pem::server).unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let accepted = incoming(
                listener,
                Some(config),
                false,
                Arc::default(),
                Metrics::new(),
                &Supervisor::new(),
                Duration::from_secs(60),
            );

            let mut roots = RootCertStore::empty();
            roots.add(certificate.der().clone()).unwrap();
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
            let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
            let client = builder
                .with_root_certificates(roots)
                .with_client_auth_cert(vec![certificate.der().clone()], key)
                .unwrap();
            Self { address, accepted, connector: Arc::new(client).into() }
        }

        /// Returns both ends of a new connection.
        async fn connect(&mut self) -> (client::TlsStream<TcpStream>, Stream) {
            let tcp = TcpStream::connect(self.address).await.unwrap();
            let client = self.connector.connect(ServerName::try_from("relay").unwrap(), tcp).await.unwrap();
            (client, self.accepted.next().await.unwrap().unwrap())
        }
    }

    #[tokio::test]
    async fn an_idle_connection_ends_when_the_certificate_of_its_client_expires() {
        let (mut client, mut accepted) = Tls::start(&TLS13).await.connect().await;
        client.write_all(b"x").await.unwrap();
        assert_eq!(accepted.read(&mut [0; 9]).await.unwrap(), 1);
        assert!(accepted.expired.is_some());

        let mut soon = CertificateParams::new(Vec::new()).unwrap();
        soon.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(now().0 / 1000 + 1);
        let soon = soon.self_signed(&KeyPair::generate().unwrap()).unwrap();
        accepted.expired = expired(soon.der(), accepted.connection.address);
        for _ in 0..2 {
            let ended = accepted.read(&mut [0; 9]).await.unwrap_err();
            assert_eq!(ended.kind(), io::ErrorKind::PermissionDenied);
        }
    }

    #[tokio::test]
    async fn no_connection_resumes_an_earlier_tls_session() {
        for version in [&TLS12, &TLS13] {
            let mut tls = Tls::start(version).await;
            for _ in 0..2 {
                let (mut client, mut accepted) = tls.connect().await;
                // A ticket that resumes the session would come before the first data.
                accepted.write_all(b"x").await.unwrap();
                assert_eq!(client.read(&mut [0; 9]).await.unwrap(), 1);
                assert_eq!(client.get_ref().1.handshake_kind(), Some(HandshakeKind::Full), "{version:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connections_do_not_keep_operators_out() {
        let (_hold, metrics) = (Hold::at_most(Duration::from_secs(60)), Metrics::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accepted =
            incoming(listener, None, false, Arc::default(), metrics.clone(), &Supervisor::new(), HANDSHAKE_TIMEOUT);
        let (_, health) = tonic_health::server::health_reporter();
        tokio::spawn(Server::builder().add_service(health).serve_with_incoming(accepted));

        let mut silent = Vec::new();
        for _ in 0..MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let is_full = || metrics.admin.connections.get() == MAX_CONNECTIONS as i64;
        until(is_full).await;
        let call = async {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
            let mut client = HealthClient::new(endpoint.connect().await.unwrap());
            client.check(HealthCheckRequest::default()).await.unwrap();
        };
        let call = tokio::time::timeout(2 * HANDSHAKE_TIMEOUT, call);
        let expiry = async {
            pass(HANDSHAKE_TIMEOUT - STEP).await;
            assert!(is_full(), "a connection was closed before its time-out");
            pass(Duration::from_secs(1)).await;
            assert!(!is_full());
        };
        tokio::join!(call, expiry).0.expect("the port is full");
    }
}
