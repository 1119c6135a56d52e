//! The swarm's handler of one connection: passes on its streams, opens new ones, and runs its circuits.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::future::{Ready, ready};
use futures::stream::FuturesUnordered;
use libp2p::core::upgrade::{InboundUpgrade, ReadyUpgrade, UpgradeInfo};
use libp2p::swarm::handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound};
use libp2p::swarm::{ConnectionHandler, ConnectionHandlerEvent, SubstreamProtocol};
use libp2p::{PeerId, Stream, StreamProtocol, ping};

use super::connection::{Connection, ConnectionFuture, OpenError, Reply};
use super::pings::Pings;

/// The services that peers use. They are called by the tasks of connections, and must not block.
pub trait Services: Send + Sync + 'static {
    /// A peer has opened a stream of one of the supported protocols.
    fn inbound_stream(&self, connection: &Arc<Connection>, protocol: StreamProtocol, stream: Stream);

    /// A connection was opened.
    fn connected(&self, connection: &Arc<Connection>);

    /// A connection has ended, and its streams with it.
    fn disconnected(&self, connection: &Arc<Connection>);

    /// The connections of a peer that were opened and have not ended.
    fn connections_of(&self, peer: &PeerId) -> Vec<Arc<Connection>>;

    /// Whether the connection stays open though its peer sends nothing: the peer waits for messages, or is expected to
    /// renew a registration.
    fn keeps_open(&self, connection: &Connection) -> bool;

    /// Runs a future of a connection that has ended.
    fn spawn(&self, future: ConnectionFuture);
}

/// The handler of one connection.
pub struct Handler {
    connection: Arc<Connection>,
    protocols: Arc<[StreamProtocol]>,
    services: Arc<dyn Services>,
    futures: FuturesUnordered<ConnectionFuture>,
    pings: Pings,
}

impl Handler {
    /// Creates the handler. The peer may open streams of these protocols.
    pub fn new(connection: Arc<Connection>, protocols: Arc<[StreamProtocol]>, services: Arc<dyn Services>) -> Self {
        Self { connection, protocols, services, futures: FuturesUnordered::new(), pings: Pings::default() }
    }
}

impl Drop for Handler {
    fn drop(&mut self) {
        let not_started = self.connection.close();
        for future in std::mem::take(&mut self.futures).into_iter().chain(not_started) {
            self.services.spawn(future);
        }
    }
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = Infallible;
    type InboundProtocol = SupportedProtocols;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = Reply;

    fn listen_protocol(&self) -> SubstreamProtocol<SupportedProtocols> {
        SubstreamProtocol::new(SupportedProtocols(self.protocols.clone()), ())
    }

    /// Leaves idle connections to [`super::Behaviour::idle`]. The swarm's own idle time-out begins anew with each
    /// stream, and identify opens one every five minutes. Only a connection that this relay opened for AutoNAT, and that
    /// the peer does not use, ends by that time-out of ten seconds: it counts towards the limit of its peer.
    fn connection_keep_alive(&self) -> bool {
        self.connection.is_kept()
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<Self::OutboundProtocol, Reply, Infallible>> {
        // Skips streams whose caller has stopped waiting.
        while let Some((protocol, reply)) = self.connection.next_stream(cx.waker()) {
            if !reply.is_closed() {
                let protocol = SubstreamProtocol::new(ReadyUpgrade::new(protocol), reply);
                return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
            }
        }
        self.pings.answer(cx);
        self.futures.extend(self.connection.new_futures());
        while let Poll::Ready(Some(())) = self.futures.poll_next_unpin(cx) {}
        Poll::Pending
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Self::InboundProtocol, Self::OutboundProtocol, (), Reply>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound {
                protocol: (protocol, stream), ..
            }) => {
                if protocol == ping::PROTOCOL_NAME {
                    return self.pings.add(stream);
                }
                self.services.inbound_stream(&self.connection, protocol, stream);
            }
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol, info }) => {
                // If the caller has stopped waiting, this resets the stream.
                drop(info.send(Ok(protocol)));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => {
                tracing::debug!(peer = %self.connection.peer, %error, "could not open a stream to a peer");
                drop(info.send(Err(OpenError::Refused)));
            }
            _ => {}
        }
    }
}

/// The protocols that peers may open streams for.
pub struct SupportedProtocols(Arc<[StreamProtocol]>);

impl UpgradeInfo for SupportedProtocols {
    type Info = StreamProtocol;
    type InfoIter = ProtocolIter;

    fn protocol_info(&self) -> ProtocolIter {
        ProtocolIter { all: self.0.clone(), next: 0 }
    }
}

/// Iterates over the protocols without allocating a list for each negotiation.
pub struct ProtocolIter {
    all: Arc<[StreamProtocol]>,
    next: usize,
}

impl Iterator for ProtocolIter {
    type Item = StreamProtocol;

    fn next(&mut self) -> Option<StreamProtocol> {
        let protocol = self.all.get(self.next).cloned();
        self.next += 1;
        protocol
    }
}

impl InboundUpgrade<Stream> for SupportedProtocols {
    type Output = (StreamProtocol, Stream);
    type Error = Infallible;
    type Future = Ready<Result<Self::Output, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: StreamProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use futures::FutureExt;
    use futures::task::noop_waker;
    use libp2p::swarm::ConnectionId;
    use parking_lot::Mutex;

    use super::*;

    /// Keeps the futures of connections that have ended, and the connections that are open.
    #[derive(Default)]
    pub struct Spawned(Mutex<Vec<ConnectionFuture>>, Mutex<Vec<Arc<Connection>>>);

    impl Services for Spawned {
        fn inbound_stream(&self, _: &Arc<Connection>, _: StreamProtocol, _: Stream) {}

        fn connected(&self, connection: &Arc<Connection>) {
            self.1.lock().push(connection.clone());
        }

        fn disconnected(&self, connection: &Arc<Connection>) {
            self.1.lock().retain(|open| open.id != connection.id);
        }

        fn connections_of(&self, peer: &PeerId) -> Vec<Arc<Connection>> {
            self.1.lock().iter().filter(|open| open.peer == *peer).cloned().collect()
        }

        fn keeps_open(&self, _: &Connection) -> bool {
            false
        }

        fn spawn(&self, future: ConnectionFuture) {
            self.0.lock().push(future);
        }
    }

    #[test]
    fn futures_run_in_the_task_of_their_connection_and_outlive_it() {
        let remote = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
        let connection = Arc::new(Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(1), &remote));
        let spawned = Arc::<Spawned>::default();
        let mut handler = Handler::new(connection.clone(), Arc::new([]), spawned.clone());
        let done = Arc::new(Mutex::new(0));
        let count = |done: &Arc<Mutex<i32>>| {
            let done = done.clone();
            async move { *done.lock() += 1 }.boxed()
        };
        assert!(connection.spawn(count(&done)).is_ok() && connection.spawn(futures::future::pending().boxed()).is_ok());
        assert!(handler.poll(&mut Context::from_waker(&noop_waker())).is_pending());
        assert_eq!(*done.lock(), 1, "the task of the connection has polled both");
        assert!(connection.spawn(count(&done)).is_ok());
        drop(handler);
        let left = std::mem::take(&mut *spawned.0.lock());
        let ready: Vec<_> = left.into_iter().map(FutureExt::now_or_never).collect();
        assert!(ready.len() == 2 && ready.contains(&None), "one is still pending, and one had not started");
        assert_eq!(*done.lock(), 2);
        assert!(connection.spawn(count(&done)).is_err());
    }
}
