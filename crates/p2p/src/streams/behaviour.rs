//! The swarm behaviour that limits and tracks connections.

mod dials;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, StreamProtocol};

use crate::ip::ip_of;
use crate::refusal::ConnectionRefusal;
use waystation_domain::address::AddressKey;
use waystation_observe::metrics::Metrics;
use waystation_observe::refusals::Refusal as _;
use waystation_platform::memory::Headroom;
use waystation_platform::time;
use waystation_security::admission::{Admission, Connections, Permit, Refusal};
use waystation_security::blocklist::Blocklist;
use waystation_security::quota::Quota;

use super::connection::Connection;
use super::handler::{Handler, Services};
use dials::Dials;

/// Maximum number of connections in their QUIC handshake.
const MAX_HANDSHAKES: usize = 512;

/// Maximum number of these from one address.
const MAX_ADDRESS_HANDSHAKES: usize = 64;

/// Limits on connections.
pub struct ConnectionLimits {
    /// Limits of the whole relay and of each address.
    pub admission: Arc<Admission>,
    /// The check of memory.
    pub headroom: Option<Headroom>,
    /// Maximum number of connections of one peer.
    pub per_peer: usize,
    /// The blocks of operators.
    pub blocklist: Arc<Blocklist>,
    /// Counts the connections that are refused.
    pub metrics: Arc<Metrics>,
}

/// Why a connection was refused, as the swarm reports it.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this relay takes no more connections here: {}", .0.label())]
struct Refused(ConnectionRefusal);

/// Limits and tracks connections, and passes on the streams of each.
pub struct Behaviour {
    limits: ConnectionLimits,
    protocols: Arc<[StreamProtocol]>,
    services: Arc<dyn Services>,
    /// Permits of connections in their handshake over TCP. An open connection holds its own.
    permits: HashMap<ConnectionId, Permit>,
    /// Permits of connections in their QUIC handshake. Anybody can begin one with a spoofed source address, so they have
    /// a quota of their own.
    handshakes: HashMap<ConnectionId, Permit>,
    handshake_quota: Quota<Connections>,
    dials: Dials,
    connections: HashMap<ConnectionId, Arc<Connection>>,
}

impl Behaviour {
    /// Lets peers open streams of `protocols`, which `services` handle.
    pub fn new(limits: ConnectionLimits, protocols: Arc<[StreamProtocol]>, services: Arc<dyn Services>) -> Self {
        Self {
            limits,
            protocols,
            services,
            permits: HashMap::new(),
            handshakes: HashMap::new(),
            handshake_quota: Quota::default(),
            dials: Dials::default(),
            connections: HashMap::new(),
        }
    }

    /// The connection with this id, if it is open.
    #[must_use]
    pub fn connection(&self, id: ConnectionId) -> Option<&Arc<Connection>> {
        self.connections.get(&id)
    }

    /// The connections that their peers have not used for `timeout`.
    #[must_use]
    pub fn idle(&self, timeout: Duration) -> Vec<ConnectionId> {
        let now = time::monotonic();
        let idle = self.connections.values().filter(|connection| connection.is_idle(timeout, now));
        idle.filter(|connection| !self.services.keeps_open(connection)).map(|connection| connection.id).collect()
    }

    fn refuse(&self, refusal: ConnectionRefusal, address: Option<AddressKey>) -> ConnectionDenied {
        let metrics = &self.limits.metrics;
        metrics.refuse(&metrics.p2p.connections_refused, &refusal, address);
        ConnectionDenied::new(Refused(refusal))
    }

    /// Takes a permit for a connection from this address.
    fn admit(&mut self, id: ConnectionId, remote: &Multiaddr) -> Result<(), ConnectionDenied> {
        let address = ip_of(remote).map(AddressKey::from);
        if address.is_some_and(|address| self.limits.admission.request(address).is_err()) {
            return Err(self.refuse(ConnectionRefusal::AddressRate, address));
        }
        if self.limits.headroom.is_some_and(|headroom| !headroom.admits(self.limits.admission.connections())) {
            return Err(self.refuse(ConnectionRefusal::Memory, address));
        }
        let permit = self.limits.admission.connection(address).map_err(|refusal| match refusal {
            Refusal::Full => self.refuse(ConnectionRefusal::Full, address),
            Refusal::AddressFull => self.refuse(ConnectionRefusal::AddressFull, address),
        })?;
        self.permits.insert(id, permit);
        Ok(())
    }

    /// Adds a connection, unless its peer has too many.
    fn add(&mut self, connection: Connection) -> Result<Handler, ConnectionDenied> {
        if connection.is_blocked(&self.limits.blocklist) {
            return Err(self.refuse(ConnectionRefusal::Blocked, None));
        }
        if self.services.connections_of(&connection.peer).len() >= self.limits.per_peer {
            return Err(self.refuse(ConnectionRefusal::PeerFull, None));
        }
        *connection.permit.lock() = self.permits.remove(&connection.id);
        let connection = Arc::new(connection);
        self.connections.insert(connection.id, connection.clone());
        Ok(Handler::new(connection, self.protocols.clone(), self.services.clone()))
    }

    fn remove(&mut self, id: ConnectionId) {
        self.permits.remove(&id);
        self.handshakes.remove(&id);
        self.dials.remove(id);
        drop(self.connections.remove(&id).and_then(|connection| connection.permit.lock().take()));
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        if !remote.iter().any(|part| matches!(part, Protocol::Udp(_))) {
            return self.admit(id, remote);
        }
        let of_address = ip_of(remote).map(|ip| (Connections::Of(ip.into()), MAX_ADDRESS_HANDSHAKES, ()));
        let permit =
            self.handshake_quota.take(1, [(Connections::All, MAX_HANDSHAKES, ())].into_iter().chain(of_address));
        let permit = permit.map_err(|()| self.refuse(ConnectionRefusal::Handshakes, None))?;
        self.handshakes.insert(id, permit);
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        // Over QUIC, the source address is proven only now.
        if self.handshakes.remove(&id).is_some() {
            self.admit(id, remote)?;
        }
        self.add(Connection::inbound(peer, id, remote))
    }

    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        _role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        let connections = peer.map(|peer| self.services.connections_of(&peer)).unwrap_or_default();
        self.dials.add(id, &connections, addresses).map_err(|refusal| self.refuse(refusal, None))?;
        Ok(Vec::new())
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.dials.remove(id);
        // It supports all protocols, and has the same limits as others: peers send requests on any of their connections,
        // and take the protocols of the newest one for those of the relay.
        self.admit(id, remote)?;
        self.add(Connection::outbound(peer, id, remote))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(event) => {
                if let Some(connection) = self.connections.get(&event.connection_id) {
                    self.services.connected(connection);
                }
            }
            FromSwarm::ConnectionClosed(event) => {
                if let Some(connection) = self.connections.get(&event.connection_id) {
                    connection.close();
                    self.services.disconnected(connection);
                }
                self.remove(event.connection_id);
            }
            FromSwarm::ListenFailure(event) => self.remove(event.connection_id),
            FromSwarm::DialFailure(event) => self.remove(event.connection_id),
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Infallible, THandlerInEvent<Self>>> {
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::streams::handler::tests::Spawned;
    use waystation_security::admission::AdmissionLimits;

    pub fn behaviour() -> Behaviour {
        let admission = Admission::new(AdmissionLimits {
            connections: 9,
            connections_per_address: 9,
            requests_per_minute: NonZeroU32::MAX,
            tracked_addresses: 9,
        });
        let limits = ConnectionLimits {
            headroom: None,
            admission: admission.into(),
            per_peer: 9,
            blocklist: Arc::default(),
            metrics: Metrics::new(),
        };
        Behaviour::new(limits, Arc::new([StreamProtocol::new("/test")]), Arc::<Spawned>::default())
    }

    /// Whether a QUIC handshake from this host may begin.
    fn may_begin(behaviour: &mut Behaviour, id: usize, host: usize) -> bool {
        let remote = format!("/ip4/192.0.2.{host}/udp/4001/quic-v1").parse().unwrap();
        behaviour.handle_pending_inbound_connection(ConnectionId::new_unchecked(id), &remote, &remote).is_ok()
    }

    #[test]
    fn handshakes_are_limited_in_all_and_for_each_address() {
        let mut behaviour = behaviour();
        assert_eq!((0..1000).filter(|id| may_begin(&mut behaviour, *id, 1)).count(), MAX_ADDRESS_HANDSHAKES);
        assert!(may_begin(&mut behaviour, 2000, 2));
        behaviour.remove(ConnectionId::new_unchecked(0));
        assert!(may_begin(&mut behaviour, 2001, 1));
        let more = (3000..6000).filter(|id| may_begin(&mut behaviour, *id, id % 200)).count();
        assert_eq!(MAX_ADDRESS_HANDSHAKES + 1 + more, MAX_HANDSHAKES);
        (0..6000).for_each(|id| behaviour.remove(ConnectionId::new_unchecked(id)));
        assert_eq!((behaviour.handshakes.len(), behaviour.handshake_quota.used(&Connections::All)), (0, 0));
    }
}
