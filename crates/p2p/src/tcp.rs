//! The TCP transport, also below WebSocket, with support for the PROXY protocol. Ends connections whose peer is silent.
//!
//! A load balancer that forwards TCP sends the client's address first, in a PROXY protocol header. From trusted proxies
//! the header is read before the swarm hears of the connection. So limits by address apply to the client, and peers are
//! told their own address instead of the proxy's.

mod ports;

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{self, BoxFuture, Either, FutureExt, Ready};
use futures::stream::{FuturesUnordered, StreamExt};
use libp2p::Multiaddr;
use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::tcp::Config;
use libp2p::tcp::tokio::{TcpStream, Transport as TcpTransport};
use tokio::time::Instant;

use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::Metrics;
use waystation_security::proxies::TrustedProxies;
use waystation_security::proxy_protocol::{self, HeaderError, Policy, Source};

use super::ip::ip_of;
use super::refusal::ConnectionRefusal;
use super::streams::SILENCE_TIMEOUT;
use super::websocket::{self, WebSocket};
use ports::{ListenAddress, Ports};

const BACKLOG: u32 = 1024;

/// Maximum number of connections whose PROXY protocol header is being read; more are refused.
const MAX_PENDING_HEADERS: usize = 1024;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

type Event = TransportEvent<Ready<io::Result<TcpStream>>, io::Error>;

/// A TCP transport that reads the PROXY protocol header of trusted proxies. It also listens on addresses for WebSocket,
/// whose handshake is left to [`detect_websocket`].
pub struct Tcp {
    inner: TcpTransport,
    ports: Ports,
    events: VecDeque<Event>,
    proxies: TrustedProxies,
    policy: Policy,
    headers: FuturesUnordered<BoxFuture<'static, Result<(Accepted, Source), HeaderError>>>,
    warnings: LogLimiter,
    metrics: Arc<Metrics>,
}

/// A connection of which the swarm has not heard yet.
struct Accepted {
    listener_id: ListenerId,
    stream: TcpStream,
    local: Multiaddr,
    remote: Multiaddr,
}

impl Tcp {
    pub fn new(proxies: TrustedProxies, policy: Policy, metrics: Arc<Metrics>) -> Self {
        Self {
            inner: TcpTransport::new(Config::default().nodelay(true).listen_backlog(BACKLOG)),
            ports: Ports::default(),
            events: VecDeque::new(),
            proxies,
            policy,
            headers: FuturesUnordered::new(),
            warnings: LogLimiter::once_a_minute(),
            metrics,
        }
    }

    /// Queues what the swarm must hear of an event of the inner transport.
    fn handle(&mut self, event: Event) {
        match event {
            TransportEvent::NewAddress { listener_id, listen_addr } => {
                let listeners = self.ports.listeners(listener_id, &listen_addr).into_iter();
                self.events
                    .extend(listeners.map(|(listener_id, listen_addr)| Event::NewAddress { listener_id, listen_addr }));
            }
            TransportEvent::AddressExpired { listener_id, listen_addr } => {
                let listeners = self.ports.listeners(listener_id, &listen_addr).into_iter();
                self.events.extend(
                    listeners.map(|(listener_id, listen_addr)| Event::AddressExpired { listener_id, listen_addr }),
                );
            }
            TransportEvent::Incoming { listener_id, upgrade, local_addr: local, send_back_addr: remote } => {
                match set_options(upgrade.into_inner()) {
                    Ok(stream) => self.accept(Accepted { listener_id, stream, local, remote }),
                    Err(error) => self.events.push_back(Event::ListenerError { listener_id, error }),
                }
            }
            event => self.events.push_back(event),
        }
    }

    /// Reports a connection, or first reads its header if it comes from a trusted proxy.
    fn accept(&mut self, mut accepted: Accepted) {
        if !ip_of(&accepted.remote).is_some_and(|ip| self.proxies.contains(ip)) {
            return self.report(accepted);
        }
        if self.headers.len() >= MAX_PENDING_HEADERS {
            return self.refuse(ConnectionRefusal::ProxyBusy);
        }
        let policy = self.policy;
        self.headers.push(Box::pin(async move {
            let source = proxy_protocol::read(&mut accepted.stream.0, policy, HEADER_TIMEOUT).await?;
            Ok((accepted, source))
        }));
    }

    /// Reports the connection of a trusted proxy with the address of its client, or refuses it.
    fn after_header(&mut self, read: Result<(Accepted, Source), HeaderError>) {
        match read {
            Ok((accepted, Source::Client(client))) => {
                let remote = Multiaddr::from(client.ip()).with(Protocol::Tcp(client.port()));
                self.report(Accepted { remote, ..accepted });
            }
            Ok((accepted, Source::Proxy)) => self.report(accepted),
            Ok((accepted, Source::Ignored)) => {
                if let Some(left_out) = self.warnings.pass("ignored", Instant::now()) {
                    tracing::warn!(
                        proxy = %accepted.remote, left_out,
                        "ignored a PROXY protocol header on a libp2p port, so the peer counts as the proxy: if the proxy \
                         sends one on every connection, list p2p in RELAY_PROXY_PROTOCOL"
                    );
                }
                self.report(accepted);
            }
            Err(error) => {
                tracing::debug!(%error, "refused a trusted proxy's connection to a libp2p port");
                let is_mismatch = error.is_mismatch();
                self.refuse(if is_mismatch {
                    ConnectionRefusal::ProxyPolicy
                } else {
                    ConnectionRefusal::ProxyProtocol
                });
            }
        }
    }

    fn report(&mut self, Accepted { listener_id, stream, local, remote }: Accepted) {
        self.events.push_back(Event::Incoming {
            listener_id,
            upgrade: future::ready(Ok(stream)),
            local_addr: self.ports.connection_address(listener_id, local),
            send_back_addr: self.ports.connection_address(listener_id, remote),
        });
    }

    fn refuse(&self, refusal: ConnectionRefusal) {
        self.metrics.refuse(&self.metrics.p2p.connections_refused, &refusal, None);
    }
}

/// Waits for the first byte of an accepted connection, and answers the handshake if it is a WebSocket. That begins with
/// `GET`, and multistream-select with 0x13.
///
/// # Errors
/// The handshake or the connection has failed.
pub async fn detect_websocket(stream: TcpStream, metrics: &Metrics) -> io::Result<Either<TcpStream, WebSocket>> {
    let mut first = [0];
    stream.0.peek(&mut first).await?;
    if first == *b"G" {
        websocket::accept(stream.0, metrics).await.map(Either::Right)
    } else {
        Ok(Either::Left(stream))
    }
}

/// Has the kernel end the connection if the peer acknowledges nothing for [`SILENCE_TIMEOUT`]. By default that takes a
/// quarter of an hour. Also limits what the kernel keeps for a slow reader.
fn set_options(opened: io::Result<TcpStream>) -> io::Result<TcpStream> {
    if let Ok(stream) = &opened
        && let Err(error) = waystation_platform::set_tcp_user_timeout(&stream.0, SILENCE_TIMEOUT)
            .and(waystation_platform::limit_unsent(&stream.0))
    {
        tracing::debug!(%error, "cannot set socket options");
    }
    opened
}

impl Transport for Tcp {
    type Output = TcpStream;
    type Error = io::Error;
    type ListenerUpgrade = Ready<io::Result<TcpStream>>;
    type Dial = BoxFuture<'static, io::Result<TcpStream>>;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        let wanted = ListenAddress::new(&address);
        let opener = self.ports.opener_of(&wanted);
        if opener.is_none() {
            self.inner.listen_on(id, wanted.tcp.clone()).map_err(|error| match error {
                TransportError::MultiaddrNotSupported(_) => TransportError::MultiaddrNotSupported(address),
                TransportError::Other(_) => error,
            })?;
        }
        self.ports.add(id, opener.unwrap_or(id), wanted);
        Ok(())
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        Ok(self.inner.dial(address, options)?.map(set_options).boxed())
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Event> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Poll::Ready(event);
            }
            if let Poll::Ready(Some(read)) = self.headers.poll_next_unpin(context) {
                self.after_header(read);
            } else {
                let event = ready!(Pin::new(&mut self.inner).poll(context));
                self.handle(event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::Endpoint;
    use libp2p::core::transport::PortUse;

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_ends_connections_whose_peer_is_silent() {
        let [mut tcp, mut dialler] =
            [(); 2].map(|()| Tcp::new(TrustedProxies::default(), Policy::Refused, Metrics::new()));
        tcp.listen_on(ListenerId::next(), "/ip4/127.0.0.1/tcp/0".parse().unwrap()).unwrap();
        let mut next = async || future::poll_fn(|context| Pin::new(&mut tcp).poll(context)).await;
        let address = next().await.into_new_address().unwrap();
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
        let dialled = dialler.dial(address, options).unwrap().await.unwrap();
        let (accepted, _) = next().await.into_incoming().unwrap();
        for stream in [dialled, accepted.await.unwrap()] {
            let timeout = socket2::SockRef::from(&stream.0).tcp_user_timeout().unwrap();
            assert_eq!(timeout, Some(SILENCE_TIMEOUT));
        }
    }
}
