//! The reservations of peers at this node. Each lasts as long as its connection, even beyond the expiry
//! that its peer was told, because py-libp2p renews only reservations that come with a limit.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;

use crate::streams::{Connection, KeepAlive};
use waystation_config::P2pConfig;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::key_counts::KeyCounts;

use super::refusal::ReservationRefusal;

/// A reservation that was granted or renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Granted {
    pub expires: Millis,
    /// False if it renews the reservation of the same connection.
    pub is_new: bool,
}

/// The reservations of one node. The caller passes in the time of the monotonic clock.
#[derive(Debug, Default)]
pub struct Reservations {
    max_peers: usize,
    max_per_address: usize,
    lifetime: Duration,
    peers: HashMap<PeerId, Vec<Reservation>>,
    /// Permits of a quota would make each reservation larger, and most peers that have one are idle.
    per_address: KeyCounts<AddressKey>,
}

/// A reservation on one connection. A peer may have several; circuits use its newest connection.
#[derive(Debug)]
struct Reservation {
    connection: Arc<Connection>,
    address: Option<AddressKey>,
    expires: Millis,
    _keep_alive: KeepAlive,
}

impl Reservations {
    #[must_use]
    pub fn new(config: &P2pConfig) -> Self {
        Self {
            max_peers: config.max_reservations,
            max_per_address: config.address_max_reservations,
            lifetime: config.reservation_life,
            ..Self::default()
        }
    }

    pub fn set_limits(&mut self, config: &P2pConfig) {
        (self.max_peers, self.max_per_address) = (config.max_reservations, config.address_max_reservations);
    }

    /// Grants a reservation on `connection`, or renews the one that it has. Limits apply only to peers without any
    /// reservation. `address` is the address that the reservation is charged to, if any.
    ///
    /// # Errors
    /// The limit that is reached.
    pub fn reserve(
        &mut self,
        connection: &Arc<Connection>,
        address: Option<AddressKey>,
        now: Millis,
    ) -> Result<Granted, ReservationRefusal> {
        let expires = now.plus(self.lifetime);
        let mut known = self.peers.get_mut(&connection.peer).into_iter().flatten();
        if let Some(reservation) = known.find(|reservation| reservation.connection.id == connection.id) {
            reservation.expires = expires;
            return Ok(Granted { expires, is_new: false });
        }
        if !self.peers.contains_key(&connection.peer) {
            self.check_limits(address)?;
        }
        if let Some(address) = address {
            self.per_address.add(address, 1);
        }
        let keep_alive = KeepAlive::new(connection);
        let reservation = Reservation { connection: connection.clone(), address, expires, _keep_alive: keep_alive };
        self.peers.entry(connection.peer).or_default().push(reservation);
        Ok(Granted { expires, is_new: true })
    }

    /// The connection over which a peer with a reservation is reached. One that is being closed is not used: if its
    /// peer is gone, that takes a while.
    #[must_use]
    pub fn connection_of(&self, peer: &PeerId) -> Option<Arc<Connection>> {
        let mut connections = self.peers.get(peer)?.iter().rev().map(|reservation| &reservation.connection);
        connections.find(|connection| !connection.is_closed()).cloned()
    }

    /// Whether less than half of the reservation on this connection is left. Peers renew it then.
    #[must_use]
    pub fn is_due(&self, connection: &Connection, now: Millis) -> bool {
        let mut known = self.peers.get(&connection.peer).into_iter().flatten();
        let own = known.find(|reservation| reservation.connection.id == connection.id);
        own.is_some_and(|reservation| reservation.expires.since(now) <= self.lifetime / 2)
    }

    /// Whether the peer has a reservation on this connection.
    #[must_use]
    pub fn has(&self, peer: &PeerId, connection: ConnectionId) -> bool {
        self.peers.get(peer).into_iter().flatten().any(|reservation| reservation.connection.id == connection)
    }

    /// Removes the reservation on this connection. Returns true if it was the peer's last one.
    pub fn release(&mut self, peer: &PeerId, connection: ConnectionId) -> bool {
        let Some(reservations) = self.peers.get_mut(peer) else { return false };
        let index = reservations.iter().position(|reservation| reservation.connection.id == connection);
        let Some(reservation) = index.map(|index| reservations.remove(index)) else { return false };
        let is_last = reservations.is_empty();
        if is_last {
            self.peers.remove(peer);
        }
        if let Some(address) = reservation.address {
            self.per_address.subtract(&address, 1);
        }
        is_last
    }

    #[must_use]
    pub fn peers(&self) -> usize {
        self.peers.len()
    }

    pub fn connections(&self) -> impl Iterator<Item = &Arc<Connection>> {
        self.peers.values().flatten().map(|reservation| &reservation.connection)
    }

    fn check_limits(&self, address: Option<AddressKey>) -> Result<(), ReservationRefusal> {
        if self.peers.len() >= self.max_peers {
            return Err(ReservationRefusal::Full);
        }
        let reserved = address.map_or(0, |address| self.per_address.get(&address));
        if reserved >= self.max_per_address { Err(ReservationRefusal::AddressFull) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    fn connection(peer: PeerId, id: usize, host: u8) -> Arc<Connection> {
        let remote = format!("/ip4/192.0.2.{host}/tcp/4001").parse().unwrap();
        Arc::new(Connection::inbound(peer, ConnectionId::new_unchecked(id), &remote))
    }

    fn table(max_peers: usize, max_per_address: usize) -> Reservations {
        Reservations { max_peers, max_per_address, lifetime: Duration::from_secs(1), ..Reservations::default() }
    }

    /// Reserves, and charges the connection's address.
    fn reserve(
        table: &mut Reservations,
        connection: &Arc<Connection>,
        now: Millis,
    ) -> Result<Granted, ReservationRefusal> {
        table.reserve(connection, connection.address, now)
    }

    #[test]
    fn a_peer_may_renew_its_reservation_when_the_node_is_full() {
        let mut table = table(1, 9);
        let first = connection(PeerId::random(), 1, 1);
        assert_eq!(reserve(&mut table, &first, Millis(0)), Ok(Granted { expires: Millis(1000), is_new: true }));
        assert_eq!(reserve(&mut table, &connection(PeerId::random(), 2, 2), Millis(1)), Err(ReservationRefusal::Full));
        assert_eq!(reserve(&mut table, &first, Millis(500)), Ok(Granted { expires: Millis(1500), is_new: false }));
        assert!(!table.is_due(&first, Millis(999)) && table.is_due(&first, Millis(1000)));
        let second = connection(first.peer, 3, 1);
        assert!(reserve(&mut table, &second, Millis(600)).is_ok(), "the peer has a reservation already");
    }

    #[test]
    fn reservations_of_one_address_are_limited() {
        let mut table = table(9, 1);
        let first = connection(PeerId::random(), 1, 1);
        reserve(&mut table, &first, Millis(0)).unwrap();
        assert_eq!(
            reserve(&mut table, &connection(PeerId::random(), 2, 1), Millis(0)),
            Err(ReservationRefusal::AddressFull)
        );
        assert!(reserve(&mut table, &connection(PeerId::random(), 3, 2), Millis(0)).is_ok());
        assert!(table.release(&first.peer, first.id));
        assert!(reserve(&mut table, &connection(PeerId::random(), 4, 1), Millis(0)).is_ok());
    }

    #[test]
    fn a_peer_is_reached_by_its_newest_connection() {
        let mut table = table(9, 9);
        let peer = PeerId::random();
        let (older, newer) = (connection(peer, 1, 1), connection(peer, 2, 1));
        reserve(&mut table, &older, Millis(0)).unwrap();
        reserve(&mut table, &newer, Millis(0)).unwrap();
        reserve(&mut table, &older, Millis(9)).unwrap();
        assert_eq!(table.connection_of(&peer).map(|c| c.id), Some(newer.id));
        assert!(!table.release(&peer, newer.id));
        assert_eq!(table.connection_of(&peer).map(|c| c.id), Some(older.id));
        assert!(table.release(&peer, older.id) && table.connection_of(&peer).is_none());
        assert!(!table.release(&peer, older.id), "it was released already");
    }

    #[derive(Debug, Clone)]
    enum Step {
        Reserve(usize, u64),
        Release(usize),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0usize..8, 0u64..3000).prop_map(|(who, now)| Step::Reserve(who, now)),
            (0usize..8).prop_map(Step::Release),
        ];
        proptest::collection::vec(step, 0..60)
    }

    proptest! {
        #[test]
        fn limits_hold_and_every_entry_is_removed(steps in steps()) {
            let mut table = table(3, 2);
            let peers: Vec<_> = (0..4).map(|_| PeerId::random()).collect();
            let connections: Vec<_> =
                (0..8).map(|n| connection(peers[n / 2], n, u8::try_from(n % 3).unwrap())).collect();
            let mut expires = HashMap::new();
            for step in steps {
                match step {
                    Step::Reserve(who, now) => {
                        if let Ok(granted) = reserve(&mut table, &connections[who], Millis(now)) {
                            expires.insert(who, granted.expires);
                        }
                    }
                    Step::Release(who) => {
                        let was = expires.remove(&who).is_some();
                        let others = expires.keys().any(|other| other / 2 == who / 2);
                        prop_assert_eq!(table.release(&peers[who / 2], connections[who].id), was && !others);
                    }
                }
                prop_assert_eq!(table.connections().count(), expires.len());
                prop_assert!(table.peers() <= 3);
            }
            for connection in &connections {
                table.release(&connection.peer, connection.id);
            }
            prop_assert!(table.per_address.is_empty() && table.peers.is_empty());
            prop_assert!(connections.iter().all(|connection| Arc::strong_count(connection) == 1));
        }
    }
}
