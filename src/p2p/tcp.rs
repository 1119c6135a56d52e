//! The TCP transport, also below WebSocket, with support for the PROXY protocol. Ends connections whose peer is silent.
//!
//! A load balancer that forwards TCP sends the client's address first, in a PROXY protocol header. From trusted proxies
//! the header is read before the swarm hears of the connection. So limits by address apply to the client, and peers are
//! told their own address instead of the proxy's.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::{self, BoxFuture, FutureExt, Ready};
use futures::stream::{FuturesUnordered, StreamExt};
use libp2p::Multiaddr;
use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportError, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::tcp::tokio::{TcpStream, Transport as TcpTransport};

use crate::observe::metrics::Metrics;
use crate::security::proxies::TrustedProxies;
use crate::security::proxy_protocol;

use super::ip::ip_of;
use super::refusal::ConnectionRefusal;
use super::streams::SILENCE_TIMEOUT;

/// Maximum number of connections whose PROXY protocol header is being read; more are refused.
const MAX_PENDING_HEADERS: usize = 1024;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

type Event = TransportEvent<Ready<io::Result<TcpStream>>, io::Error>;

/// A TCP transport that reads the PROXY protocol header of trusted proxies.
pub struct Tcp {
    inner: TcpTransport,
    proxies: TrustedProxies,
    headers: FuturesUnordered<BoxFuture<'static, io::Result<Event>>>,
    metrics: Arc<Metrics>,
}

impl Tcp {
    pub fn new(inner: TcpTransport, proxies: TrustedProxies, metrics: Arc<Metrics>) -> Self {
        Self { inner, proxies, headers: FuturesUnordered::new(), metrics }
    }

    /// Whether the connection comes from a trusted proxy, and so begins with a PROXY protocol header.
    fn is_from_proxy(&self, address: &Multiaddr) -> bool {
        ip_of(address).is_some_and(|ip| self.proxies.contains(ip))
    }
}

/// Reads the PROXY protocol header, and reports the connection with the client's address.
async fn read_header(
    listener_id: ListenerId,
    accepted: Ready<io::Result<TcpStream>>,
    local_addr: Multiaddr,
    proxy: Multiaddr,
) -> io::Result<Event> {
    let mut stream = accepted.await?;
    let client = proxy_protocol::client(&mut stream.0, HEADER_TIMEOUT).await?;
    let send_back_addr = client.map_or(proxy, |at| Multiaddr::from(at.ip()).with(Protocol::Tcp(at.port())));
    Ok(TransportEvent::Incoming { listener_id, upgrade: future::ready(Ok(stream)), local_addr, send_back_addr })
}

/// Has the kernel end the connection if the peer acknowledges nothing for [`SILENCE_TIMEOUT`]. By default that takes a
/// quarter of an hour.
fn end_if_silent(opened: io::Result<TcpStream>) -> io::Result<TcpStream> {
    #[cfg(target_os = "linux")]
    if let Ok(stream) = &opened
        && let Err(error) = socket2::SockRef::from(&stream.0).set_tcp_user_timeout(Some(SILENCE_TIMEOUT))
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
        self.inner.listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.inner.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<io::Error>> {
        Ok(self.inner.dial(address, options)?.map(end_if_silent).boxed())
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Event> {
        loop {
            match self.headers.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(event))) => return Poll::Ready(event),
                Poll::Ready(Some(Err(error))) => {
                    self.metrics.refuse(&self.metrics.p2p.connections_refused, &ConnectionRefusal::ProxyProtocol, None);
                    tracing::debug!(%error, "could not read a trusted proxy's PROXY protocol header");
                    continue;
                }
                Poll::Ready(None) | Poll::Pending => {}
            }
            let event = ready!(Pin::new(&mut self.inner).poll(context));
            match event.map_upgrade(|accepted| future::ready(end_if_silent(accepted.into_inner()))) {
                TransportEvent::Incoming { listener_id, upgrade, local_addr, send_back_addr }
                    if self.is_from_proxy(&send_back_addr) =>
                {
                    if self.headers.len() < MAX_PENDING_HEADERS {
                        self.headers.push(Box::pin(read_header(listener_id, upgrade, local_addr, send_back_addr)));
                    } else {
                        self.metrics.refuse(&self.metrics.p2p.connections_refused, &ConnectionRefusal::ProxyBusy, None);
                    }
                }
                event => return Poll::Ready(event),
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
            [(); 2].map(|()| Tcp::new(TcpTransport::default(), TrustedProxies::default(), Metrics::new()));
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
