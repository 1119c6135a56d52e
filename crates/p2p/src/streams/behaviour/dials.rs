//! Limits the connections that this relay opens. It dials only for AutoNAT, to tell peers whether they can be reached.

use std::collections::HashMap;
use std::sync::Arc;

use libp2p::Multiaddr;
use libp2p::swarm::ConnectionId;

use crate::ip::ip_of;
use crate::refusal::ConnectionRefusal;
use crate::streams::Connection;
use waystation_domain::address::{AddressKey, is_global};

/// Maximum number of connections that this relay is opening.
const MAX_DIALS: usize = 64;

/// Maximum number of these to one address. Each may take until its time-out if a firewall drops the packets.
const MAX_ADDRESS_DIALS: usize = 8;

/// The connections that this relay is opening, and the addresses that they lead to.
#[derive(Default)]
pub struct Dials(HashMap<ConnectionId, AddressKey>);

impl Dials {
    /// Adds a dial of the peer with these `connections`. The relay dials only an IP address that the peer is connected
    /// from, and only if that is public: others must not use it to reach machines in its own network.
    pub fn add(
        &mut self,
        id: ConnectionId,
        connections: &[Arc<Connection>],
        addresses: &[Multiaddr],
    ) -> Result<(), ConnectionRefusal> {
        if self.0.len() >= MAX_DIALS {
            return Err(ConnectionRefusal::Dials);
        }
        let origins: Option<Vec<_>> = addresses.iter().map(|address| origin(connections, address)).collect();
        let origin = origins.and_then(|origins| origins.first().copied()).ok_or(ConnectionRefusal::DialElsewhere)?;
        if self.0.values().filter(|dialled| **dialled == origin).count() >= MAX_ADDRESS_DIALS {
            return Err(ConnectionRefusal::Dials);
        }
        self.0.insert(id, origin);
        Ok(())
    }

    /// Removes a dial that has succeeded or failed.
    pub fn remove(&mut self, id: ConnectionId) {
        self.0.remove(&id);
    }
}

/// The public address that a dial leads to, if one of these connections comes from there.
fn origin(connections: &[Arc<Connection>], address: &Multiaddr) -> Option<AddressKey> {
    let origin = ip_of(address).filter(|ip| is_global(*ip)).map(AddressKey::from)?;
    connections.iter().any(|connection| connection.address == Some(origin)).then_some(origin)
}

#[cfg(test)]
mod tests {
    use libp2p::core::UpgradeInfo;
    use libp2p::swarm::ConnectionHandler;

    use super::super::tests::behaviour;
    use super::super::*;
    use super::*;
    use crate::streams::KeepAlive;

    /// Connects a peer from `remote`.
    fn connect(behaviour: &mut Behaviour, id: usize, remote: &str) -> (PeerId, Handler) {
        let (peer, id) = (PeerId::random(), ConnectionId::new_unchecked(id));
        let (local, remote) = ("/ip4/192.0.2.1/tcp/4001".parse().unwrap(), remote.parse().unwrap());
        let handler = behaviour.handle_established_inbound_connection(id, peer, &local, &remote).unwrap();
        behaviour.services.connected(behaviour.connection(id).unwrap());
        (peer, handler)
    }

    /// Whether the relay may dial this address to tell `peer` that it can be reached there. Nothing is dialled.
    fn may_dial(behaviour: &mut Behaviour, id: usize, peer: PeerId, address: &str) -> bool {
        let (id, address) = (ConnectionId::new_unchecked(id), address.parse().unwrap());
        behaviour.handle_pending_outbound_connection(id, Some(peer), &[address], Endpoint::Dialer).is_ok()
    }

    #[test]
    fn a_peer_is_dialled_only_at_the_public_address_that_it_is_connected_from() {
        let mut behaviour = behaviour();
        let (peer, _handler) = connect(&mut behaviour, 1, "/ip4/8.8.8.8/tcp/50000");
        let (inside, _handler) = connect(&mut behaviour, 2, "/ip4/10.0.0.2/tcp/50000");
        assert!(may_dial(&mut behaviour, 3, peer, "/ip4/8.8.8.8/tcp/4001"));
        assert!(!may_dial(&mut behaviour, 4, inside, "/ip4/10.0.0.2/tcp/4001"));
        for elsewhere in [
            "/ip4/8.8.4.4/tcp/4001",
            "/ip4/10.0.0.1/tcp/4001",
            "/dns4/a.example/tcp/4001",
            // libp2p dials the last IP address.
            "/ip4/8.8.8.8/ip4/10.0.0.1/tcp/4001",
            "/ip4/8.8.8.8/tcp/4001/ip4/10.0.0.1/tcp/4001",
            "/ip4/8.8.8.8/ip6/::1/tcp/4001/ws",
        ] {
            assert!(!may_dial(&mut behaviour, 4, peer, elsewhere), "{elsewhere}");
        }
    }

    #[test]
    fn a_peer_leaves_dials_for_those_at_other_addresses() {
        let mut behaviour = behaviour();
        let (greedy, _handler) = connect(&mut behaviour, 1, "/ip4/8.8.8.8/tcp/50000");
        let (other, _handler) = connect(&mut behaviour, 2, "/ip4/8.8.4.4/tcp/50000");
        let allowed: Vec<_> =
            (10..200).filter(|id| may_dial(&mut behaviour, *id, greedy, "/ip4/8.8.8.8/tcp/4001")).collect();
        assert_eq!(allowed.len(), MAX_ADDRESS_DIALS);
        assert!(may_dial(&mut behaviour, 200, other, "/ip4/8.8.4.4/tcp/4001"));
        behaviour.remove(ConnectionId::new_unchecked(allowed[0]));
        assert!(may_dial(&mut behaviour, 201, greedy, "/ip4/8.8.8.8/tcp/4001"), "a dial has ended");
        behaviour.services.disconnected(behaviour.connection(ConnectionId::new_unchecked(2)).unwrap());
        assert!(!may_dial(&mut behaviour, 202, other, "/ip4/8.8.4.4/tcp/4001"), "it has disconnected");
    }

    #[test]
    fn a_connection_that_the_relay_opened_serves_its_peer_and_is_kept_while_that_uses_it() {
        let mut behaviour = behaviour();
        let (peer, opened) = connect(&mut behaviour, 1, "/ip4/8.8.8.8/tcp/50000");
        let (id, remote) = (ConnectionId::new_unchecked(2), "/ip4/8.8.8.8/tcp/4001".parse().unwrap());
        let dialled = behaviour
            .handle_established_outbound_connection(id, peer, &remote, Endpoint::Dialer, PortUse::New)
            .unwrap();
        let protocols = |handler: &Handler| handler.listen_protocol().upgrade().protocol_info().collect::<Vec<_>>();
        assert_eq!(protocols(&dialled), protocols(&opened));
        assert!(opened.connection_keep_alive() && !dialled.connection_keep_alive());
        let request = KeepAlive::new(behaviour.connection(id).unwrap());
        assert!(dialled.connection_keep_alive());
        drop(request);
        assert!(!dialled.connection_keep_alive());
        let expires = time::monotonic().plus(Duration::from_secs(7200));
        behaviour.connection(id).unwrap().record_registration(expires);
        assert!(dialled.connection_keep_alive(), "the peer will renew its registration");
    }
}
