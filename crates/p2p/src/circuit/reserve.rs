//! Grants reservations, announces them to the cluster, and removes them.

use std::sync::Arc;

use libp2p::identity::{Keypair, SigningError};
use libp2p::{Multiaddr, PeerId};
use prost::Message;

use crate::streams::Connection;
use waystation_domain::principal::{Liveness, Principal};
use waystation_platform::time;
use waystation_wire::p2p::circuit::Reservation;
use waystation_wire::p2p::envelope::{Envelope, signed_bytes};
use waystation_wire::p2p::voucher::{DOMAIN, PAYLOAD_TYPE, Voucher};

use super::Circuits;
use super::refusal::ReservationRefusal;
use super::reservations::Reservations;

impl Circuits {
    /// Grants a reservation, or renews it.
    pub(super) fn reserve(&self, connection: &Arc<Connection>) -> Result<Reservation, ReservationRefusal> {
        let inner = &self.inner;
        if connection.relayed {
            return Err(ReservationRefusal::Relayed);
        }
        if !self.may_reserve(&connection.peer) {
            tracing::debug!("refused a reservation for peer {}, which is not listed", connection.peer);
            return Err(ReservationRefusal::NotListed);
        }
        if self.sends_peers_away() {
            return Err(ReservationRefusal::Draining);
        }
        let address = self.charged_address(connection);
        // A renewal that is due is not counted, so that others at the address cannot cut the peer off.
        let is_due = inner.reservations.lock().is_due(connection, time::monotonic());
        if !is_due && address.is_some_and(|address| inner.requests.check(address).is_err()) {
            return Err(ReservationRefusal::AddressRate);
        }
        let addresses: Vec<_> =
            inner.addresses.of_cluster_for(&connection.remote).iter().map(Multiaddr::to_vec).collect();
        if addresses.is_empty() {
            return Err(ReservationRefusal::NoAddress);
        }
        let now = time::monotonic();
        let granted = {
            let mut reservations = inner.reservations.lock();
            // Checked under the lock. When a connection ends, it is marked as closed first, and then its reservation is
            // removed under this lock.
            if connection.is_closed() {
                return Err(ReservationRefusal::Gone);
            }
            let granted = reservations.reserve(connection, address, now)?;
            if granted.is_new {
                self.announce(&connection.peer);
            }
            self.count(&reservations);
            tracing::debug!(
                "relay reservation accepted for peer {} (total: {})",
                connection.peer,
                reservations.peers()
            );
            granted
        };
        inner.context.metrics.p2p.reservations_granted.inc();
        let expire = time::now().plus(granted.expires.since(now)).0 / 1000;
        let voucher = voucher(&inner.key, connection.peer, expire).unwrap_or_default();
        let limit = self.limits_between(&connection.peer, &connection.peer).announced();
        Ok(Reservation { expire, addresses, voucher, limit })
    }

    /// Removes the reservation of a connection that has ended.
    pub fn disconnected(&self, connection: &Connection) {
        let mut reservations = self.inner.reservations.lock();
        if reservations.release(&connection.peer, connection.id) {
            self.withdraw(&connection.peer);
        }
        self.count(&reservations);
    }

    /// Removes the reservations of peers that the list no longer has. Their open circuits go on.
    pub(super) fn remove_unlisted(&self) {
        let mut reservations = self.inner.reservations.lock();
        let unlisted = reservations.connections().filter(|connection| !self.may_reserve(&connection.peer));
        let unlisted: Vec<_> = unlisted.map(|connection| (connection.peer, connection.id)).collect();
        for (peer, connection) in unlisted {
            if reservations.release(&peer, connection) {
                self.withdraw(&peer);
            }
        }
        self.count(&reservations);
    }

    fn may_reserve(&self, peer: &PeerId) -> bool {
        self.inner.reservation_peers.allows(peer) || self.inner.trusted.contains(peer)
    }

    /// Updates the metric for the number of reservations.
    fn count(&self, reservations: &Reservations) {
        self.inner.context.metrics.p2p.reservations.set(reservations.peers() as i64);
    }

    /// Announces that this node holds the peer, with a newer epoch than every earlier announcement for it.
    fn announce(&self, peer: &PeerId) {
        let cluster = &self.inner.context.cluster;
        let principal = Principal::peer(&peer.to_base58());
        let epoch = cluster.claims.next_epoch(cluster.presence.newest_epoch(&principal));
        cluster.presence.announce(&principal, epoch, Liveness::Live);
    }

    /// Withdraws the announcement that this node holds the peer.
    fn withdraw(&self, peer: &PeerId) {
        let presence = &self.inner.context.cluster.presence;
        let principal = Principal::peer(&peer.to_base58());
        if let Some((epoch, _)) = presence.session(&principal) {
            presence.withdraw(&principal, epoch);
        }
    }
}

/// A signed envelope that proves a reservation to other peers: the relay with `key` relays for `peer` until
/// `expiration`, in seconds since 1970.
fn voucher(key: &Keypair, peer: PeerId, expiration: u64) -> Result<Vec<u8>, SigningError> {
    let relay = key.public().to_peer_id().to_bytes().into();
    let payload = Voucher { relay, peer: peer.to_bytes().into(), expiration }.encode_to_vec();
    let signature = key.sign(&signed_bytes(DOMAIN, &PAYLOAD_TYPE, &payload))?;
    let envelope = Envelope {
        public_key: key.public().encode_protobuf().into(),
        payload_type: PAYLOAD_TYPE.to_vec().into(),
        payload: payload.into(),
        signature: signature.into(),
    };
    Ok(envelope.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use libp2p::core::SignedEnvelope;
    use libp2p::swarm::ConnectionId;

    use super::*;
    use crate::addresses::tests::addresses_of;
    use crate::context::tests::context;
    use waystation_config::Config;

    #[tokio::test(start_paused = true)]
    async fn a_reservation_outlasts_its_announced_expiry_and_ends_with_its_connection() {
        let (mut config, key) = (Config::from_pairs([]).unwrap(), Keypair::generate_ed25519());
        config.p2p.reservation_life = Duration::ZERO;
        let addresses = addresses_of(key.public().to_peer_id(), &["/ip4/192.0.2.1/tcp/1"], &[]);
        let circuits = Circuits::new(&config, key, Arc::new(addresses), context());
        let (peer, id) = (PeerId::random(), ConnectionId::new_unchecked(1));
        let connection = Arc::new(Connection::inbound(peer, id, &"/ip4/192.0.2.2/tcp/1".parse().unwrap()));
        let (life, before) = (config.p2p.reservation_life, time::now());
        let expire = circuits.reserve(&connection).unwrap().expire;
        assert!((before.plus(life).0 / 1000..=time::now().plus(life).0 / 1000).contains(&expire), "{expire}");
        circuits.start();
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(circuits.usage(&connection).reserved);
        circuits.disconnected(&connection);
        assert!(!circuits.usage(&connection).reserved);
    }

    #[tokio::test]
    async fn others_at_the_address_of_a_peer_cannot_keep_it_from_renewing_its_reservation() {
        let mut config = Config::from_pairs([("RELAY_P2P_ADDRESS_RATE_LIMIT", "1")]).unwrap();
        // So the renewal is due at once.
        config.p2p.reservation_life = Duration::ZERO;
        let key = Keypair::generate_ed25519();
        let addresses = addresses_of(key.public().to_peer_id(), &["/ip4/192.0.2.1/tcp/1"], &[]);
        let circuits = Circuits::new(&config, key, Arc::new(addresses), context());
        let remote = "/ip4/192.0.2.2/tcp/1".parse().unwrap();
        let [first, second] =
            [1, 2].map(|id| Arc::new(Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(id), &remote)));
        assert!(circuits.reserve(&first).is_ok());
        assert_eq!(circuits.reserve(&second), Err(ReservationRefusal::AddressRate));
        assert!(circuits.reserve(&first).is_ok());
    }

    #[test]
    fn libp2p_verifies_the_voucher() {
        let (key, peer) = (Keypair::generate_ed25519(), PeerId::random());
        let envelope = SignedEnvelope::from_protobuf_encoding(&voucher(&key, peer, 1_795_271_152).unwrap()).unwrap();
        let (payload, signer) = envelope.payload_and_signing_key(DOMAIN.to_owned(), &PAYLOAD_TYPE).unwrap();
        assert_eq!(signer, &key.public());
        let voucher = Voucher::decode(payload).unwrap();
        assert_eq!(PeerId::from_bytes(&voucher.relay).unwrap(), key.public().to_peer_id());
        assert_eq!(PeerId::from_bytes(&voucher.peer).unwrap(), peer);
        assert_eq!(voucher.expiration, 1_795_271_152);
    }
}
