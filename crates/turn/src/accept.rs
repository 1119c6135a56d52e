//! Accepts and admits clients over TCP and TLS. Each port serves both, and the first byte tells them apart: firewalls
//! and balancers often leave only one port, and clients of coturn are used to that.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::server::Acceptor;
use socket2::{Domain, Protocol, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::either::Either;

use waystation_domain::address::AddressKey;
use waystation_runtime::listener::{Listener, Socket, TLS_HANDSHAKE};
use waystation_runtime::supervisor::Supervisor;
use waystation_security::admission::{Permit, Refusal};
use waystation_security::proxy_protocol::{self, HeaderError};

use super::client::Transport;
use super::paced::Paced;
use super::refusal::TurnRefusal;
use super::shared::Shared;
use super::stream::serve_stream;
use super::worker::Workers;

/// Time that a client may take for its handshake and its first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections that wait to be accepted.
const BACKLOG: i32 = 1024;

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // The port can be opened although connections of an earlier process linger on it.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

pub async fn accept(workers: Arc<Workers>, listener: TcpListener, supervisor: Supervisor) {
    let mut listener = Listener::new(listener, "cannot accept a TURN client");
    loop {
        let (mut tcp, address) = listener.accept().await;
        // The clients of a proxy are counted by their own addresses, once these are known.
        let is_proxy = workers.shared.settings.proxies.contains(address.ip());
        let key = (!is_proxy).then(|| AddressKey::from(address.ip()));
        let Some(permit) = admit(&workers.shared, key, workers.shared.admission.connection(key)) else { continue };
        let workers = workers.clone();
        supervisor.spawn_quiet_until_stopped(async move {
            let _permit = permit;
            let deadline = Instant::now() + FIRST_MESSAGE_TIMEOUT;
            let opening = async {
                let shared = &workers.shared;
                let (client, permit) =
                    if is_proxy { proxied(shared, &mut tcp, address).await? } else { (address, None) };
                Some((open(shared, tcp).await?, client, permit))
            };
            if let Ok(Some((socket, client, _permit))) = timeout_at(deadline, opening).await {
                serve(&workers, socket, client, deadline).await;
            }
        });
    }
}

/// Admits and serves a client whose connection another port has accepted.
pub async fn adopt(workers: &Workers, socket: Socket, address: SocketAddr) {
    let key = Some(AddressKey::from(address.ip()));
    if let Some(_permit) = admit(&workers.shared, key, workers.shared.admission.connection(key)) {
        serve(workers, socket, address, Instant::now() + FIRST_MESSAGE_TIMEOUT).await;
    }
}

/// Returns the permit of a connection, or reports why it has none.
fn admit(shared: &Shared, key: Option<AddressKey>, admitted: Result<Permit, Refusal>) -> Option<Permit> {
    if shared.settings.headroom.is_some_and(|headroom| !headroom.admits(shared.admission.connections())) {
        shared.refuse_client(TurnRefusal::Memory, key);
        return None;
    }
    let refuse = |refusal: &Refusal| {
        let refusal = match refusal {
            Refusal::Full => TurnRefusal::Connections,
            Refusal::AddressFull => TurnRefusal::AddressConnections,
        };
        shared.refuse_client(refusal, key);
    };
    admitted.inspect_err(refuse).ok()
}

/// Reads the header of a trusted proxy, and admits the client that it names, or else the proxy itself.
async fn proxied(shared: &Shared, tcp: &mut TcpStream, proxy: SocketAddr) -> Option<(SocketAddr, Option<Permit>)> {
    let refuse = |error: &HeaderError| match error {
        HeaderError::Missing | HeaderError::Unexpected => shared.refuse(TurnRefusal::ProxyPolicy),
        HeaderError::Malformed => shared.refuse(TurnRefusal::ProxyProtocol),
        HeaderError::Connection(_) => {}
    };
    let source = proxy_protocol::read(tcp, shared.settings.proxy_protocol, FIRST_MESSAGE_TIMEOUT).await;
    let client = source.inspect_err(refuse).ok()?.client().unwrap_or(proxy);
    let key = AddressKey::from(client.ip());
    Some((client, Some(admit(shared, Some(key), shared.admission.proxied_client(key))?)))
}

/// Shakes hands if the client uses TLS. A connection that ends before its first byte is a health check, and no refusal.
async fn open(shared: &Shared, tcp: TcpStream) -> Option<Socket> {
    let mut first = [0];
    tcp.peek(&mut first).await.ok().filter(|bytes| *bytes > 0)?;
    if first != [TLS_HANDSHAKE] {
        return Some(Either::Left(tcp));
    }
    // The box keeps the handshake out of the task that lives as long as the connection.
    Box::pin(shake_hands(shared, tcp)).await.inspect_err(|refusal| shared.refuse(*refusal)).ok()
}

/// Presents the certificate of TURN, or else that of the node's TLS port.
async fn shake_hands(shared: &Shared, tcp: TcpStream) -> Result<Socket, TurnRefusal> {
    let failed = |error: io::Error| {
        tracing::debug!(%error, "the TLS handshake of a TURN client failed");
        TurnRefusal::Handshake
    };
    let start = LazyConfigAcceptor::new(Acceptor::default(), tcp).await.map_err(failed)?;
    let name = start.client_hello().server_name().map(str::to_owned);
    let tls = match (&shared.settings.config.tls, shared.node_certificates.get()) {
        (Some((_, tls)), _) => tls.current(),
        (None, Some(certificates)) => certificates(name).await.ok_or(TurnRefusal::Handshake)?,
        (None, None) => return Err(TurnRefusal::NoCertificate),
    };
    Ok(Either::Right(Box::new(start.into_stream(tls).await.map_err(failed)?.into())))
}

async fn serve(workers: &Workers, socket: Socket, address: SocketAddr, deadline: Instant) {
    let transport = match socket {
        Either::Left(_) => Transport::Tcp,
        Either::Right(_) => Transport::Tls,
    };
    // A socket for both families reports IPv4 clients in the mapped form.
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    serve_stream(workers, Paced::new(socket), address, transport, deadline).await;
}
