//! The transport for peers that connect to the TLS port for clients. Its HTTP server answers their WebSocket handshake,
//! and passes the connection on.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, Pending};
use libp2p::Multiaddr;
use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use tokio::sync::mpsc;

use waystation_observe::metrics::Metrics;
use waystation_runtime::listener::{Socket, TlsPort};

use super::refusal::ConnectionRefusal;
use super::websocket::WebSocket;

/// Maximum number of connections that wait for the swarm's task, as in the backlog of a port.
const MAX_WAITING: usize = 1024;

/// Returns the address at which peers reach the port, if it has a host.
pub fn public_address(port: &TlsPort) -> Option<Multiaddr> {
    let host = port.host.as_deref()?;
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    // With `/dns` the peer chooses between IPv4 and IPv6.
    Some(secure_websocket(ip.map_or_else(|_| Protocol::Dns(host.into()), Protocol::from), port.port))
}

fn secure_websocket(host: Protocol<'_>, port: u16) -> Multiaddr {
    [host, Protocol::Tcp(port), Protocol::Tls, Protocol::Ws("/".into())].into_iter().collect()
}

fn at(address: SocketAddr) -> Multiaddr {
    secure_websocket(address.ip().to_canonical().into(), address.port())
}

struct Accepted {
    socket: Socket,
    read: Bytes,
    client: SocketAddr,
}

/// Passes connections to a [`SharedPort`].
#[derive(Clone)]
pub struct Handover {
    waiting: mpsc::Sender<Accepted>,
    metrics: Arc<Metrics>,
}

impl Handover {
    /// Queues a connection for the swarm, or closes it if too many wait.
    pub fn send(&self, socket: Socket, read: Bytes, client: SocketAddr) {
        if self.waiting.try_send(Accepted { socket, read, client }).is_err() {
            self.metrics.refuse(&self.metrics.p2p.connections_refused, &ConnectionRefusal::Backlog, None);
        }
    }
}

/// A transport that neither listens nor dials. It reports the connections of its [`Handover`] as incoming ones, so the
/// limits of all other connections apply to them.
pub struct SharedPort {
    id: ListenerId,
    local: Multiaddr,
    waiting: mpsc::Receiver<Accepted>,
}

impl SharedPort {
    pub fn new(port: Option<&TlsPort>, metrics: Arc<Metrics>) -> (Self, Handover) {
        let (sender, waiting) = mpsc::channel(MAX_WAITING);
        let local = port.map_or_else(Multiaddr::empty, |port| at(port.listen));
        (Self { id: ListenerId::next(), local, waiting }, Handover { waiting: sender, metrics })
    }
}

impl Transport for SharedPort {
    type Output = WebSocket;
    type Error = io::Error;
    type ListenerUpgrade = BoxFuture<'static, io::Result<WebSocket>>;
    type Dial = Pending<io::Result<WebSocket>>;

    fn listen_on(&mut self, _: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn remove_listener(&mut self, _: ListenerId) -> bool {
        false
    }

    fn dial(&mut self, address: Multiaddr, _: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        Err(TransportError::MultiaddrNotSupported(address))
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let Poll::Ready(Some(Accepted { socket, read, client })) = self.waiting.poll_recv(context) else {
            return Poll::Pending;
        };
        Poll::Ready(TransportEvent::Incoming {
            listener_id: self.id,
            upgrade: Box::pin(async move { Ok(WebSocket::after_handshake(socket, read.into()).await) }),
            local_addr: self.local.clone(),
            send_back_addr: at(client),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_told_the_host_and_the_port_that_clients_are_told() {
        let told = |host: Option<&str>| {
            let port = TlsPort { listen: ([0, 0, 0, 0], 8443).into(), host: host.map(str::to_owned), port: 443 };
            public_address(&port).map(|address| address.to_string())
        };
        assert_eq!(told(Some("relay.example")).unwrap(), "/dns/relay.example/tcp/443/tls/ws");
        assert_eq!(told(Some("192.0.2.1")).unwrap(), "/ip4/192.0.2.1/tcp/443/tls/ws");
        assert_eq!(told(Some("2001:db8::1")).unwrap(), "/ip6/2001:db8::1/tcp/443/tls/ws");
        assert_eq!(told(None), None);
    }
}
