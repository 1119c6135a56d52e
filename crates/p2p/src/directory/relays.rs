//! Checks through which relay a peer says that it is reached.
//!
//! Peers that search dial the addresses that they are given, and reveal their own address to whoever listens there. So
//! of the address that a peer reports, others are told only the relay, and only if that is known. Known relays are:
//!
//! - any node of the cluster. The answer then names the node that was asked, at an address of which that node is sure,
//!   because each node can connect a circuit to the peer;
//! - a relay that the operator lists, at the address that the operator gives.

use std::sync::Arc;

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use crate::addresses::Addresses;

use super::limits::MAX_RELAY_BYTES;
use super::refusal::DirectoryRefusal::{self, UnknownRelay};

#[derive(Debug)]
pub struct Relays {
    addresses: Arc<Addresses>,
    listed: Vec<(PeerId, Arc<str>)>,
}

impl Relays {
    /// The nodes of the cluster, and the relays that the operator lists.
    #[must_use]
    pub fn new(addresses: Arc<Addresses>, listed: &[Multiaddr]) -> Self {
        let listed = listed.iter().filter_map(|address| Some((relay_at(address)?, address.to_string().into())));
        Self { addresses, listed: listed.filter(|(_, text): &(_, Arc<str>)| text.len() <= MAX_RELAY_BYTES).collect() }
    }

    /// Checks the address at which `peer` says that it is reached, and returns what is stored of it: the address of a
    /// listed relay, or an empty text if any node of the cluster will do. `address` may be empty too.
    pub fn check(&self, address: &str, peer: &PeerId) -> Result<Arc<str>, DirectoryRefusal> {
        if address.trim().is_empty() {
            return Ok("".into());
        }
        let circuit: Multiaddr = address.trim().parse().map_err(|_| UnknownRelay)?;
        let relay = relay_of(&circuit, peer).ok_or(UnknownRelay)?;
        if self.addresses.is_cluster_node(&relay) {
            return Ok("".into());
        }
        self.listed.iter().find(|(listed, _)| *listed == relay).map(|(_, text)| text.clone()).ok_or(UnknownRelay)
    }

    /// The address that others are told: a circuit to `peer` through the stored relay, or an empty text if there is
    /// none.
    #[must_use]
    pub fn circuit_address(&self, relay: &str, peer: &PeerId) -> String {
        let relay = if relay.is_empty() {
            self.addresses.dial_address().map(|own| own.to_string())
        } else {
            // The relay may have been removed from the list.
            self.listed.iter().find(|(_, text)| **text == *relay).map(|(_, text)| text.to_string())
        };
        relay.map_or_else(String::new, |relay| format!("{relay}/p2p-circuit/p2p/{peer}"))
    }
}

/// The peer id in a relay's address. The address must end in the id, and contain no circuit.
#[must_use]
pub fn relay_at(address: &Multiaddr) -> Option<PeerId> {
    let mut ids = address.iter().filter(|part| matches!(part, Protocol::P2p(_) | Protocol::P2pCircuit));
    match (ids.next(), ids.next(), address.iter().last()) {
        (Some(Protocol::P2p(relay)), None, Some(Protocol::P2p(_))) if address.iter().nth(1).is_some() => Some(relay),
        _ => None,
    }
}

/// The relay in the address of a circuit. The circuit must lead to `peer`, with no other hop.
fn relay_of(circuit: &Multiaddr, peer: &PeerId) -> Option<PeerId> {
    let ids = circuit.iter().filter(|part| matches!(part, Protocol::P2p(_) | Protocol::P2pCircuit));
    let mut ends = circuit.iter().skip(circuit.iter().count().saturating_sub(3));
    match (ends.next(), ends.next(), ends.next(), ids.count()) {
        (Some(Protocol::P2p(relay)), Some(Protocol::P2pCircuit), Some(Protocol::P2p(target)), 3) if target == *peer => {
            Some(relay)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::tests::addresses_of;

    #[test]
    fn only_circuits_to_the_peer_through_known_relays_are_accepted() {
        let (me, other, listed, stranger, peer, victim) = (
            PeerId::random(),
            PeerId::random(),
            PeerId::random(),
            PeerId::random(),
            PeerId::random(),
            PeerId::random(),
        );
        let there = format!("/ip4/192.0.2.3/tcp/3/p2p/{listed}");
        let own = addresses_of(me, &["/ip4/192.0.2.1/udp/1/quic-v1", "/ip4/192.0.2.1/tcp/1"], &[other]);
        let relays = Relays::new(Arc::new(own), &[there.parse().unwrap(), "/ip4/192.0.2.4/tcp/4".parse().unwrap()]);
        let circuit = |at: &str, relay: &PeerId, to: &PeerId| format!("{at}/p2p/{relay}/p2p-circuit/p2p/{to}");
        let evil = "/ip4/198.51.100.66/tcp/1";
        for good in
            ["".to_owned(), " ".into(), circuit(evil, &me, &peer), circuit("/dns4/a.example/tcp/1", &other, &peer)]
        {
            assert_eq!(relays.check(&good, &peer).as_deref(), Ok(""), "{good}");
        }
        assert_eq!(relays.check(&circuit(evil, &listed, &peer), &peer).as_deref(), Ok(there.as_str()));
        for bad in [
            "x".into(),
            evil.into(),
            format!("{evil}/p2p/{peer}"),
            format!("{evil}/p2p/{me}"),
            format!("{evil}/p2p/{me}/p2p-circuit"),
            format!("/p2p-circuit/p2p/{peer}"),
            circuit(evil, &stranger, &peer),
            circuit(evil, &me, &victim),
            circuit(&format!("{evil}/p2p/{stranger}/p2p-circuit"), &me, &peer),
            format!("{}/p2p/{peer}", circuit(evil, &me, &peer)),
            format!("{}/ip4/198.51.100.66/tcp/1", circuit(evil, &me, &peer)),
            format!("{evil}/p2p/{stranger}/p2p/{me}/p2p-circuit/p2p/{peer}"),
        ] {
            assert_eq!(relays.check(&bad, &peer), Err(UnknownRelay), "{bad}");
        }
        assert_eq!(
            relays.circuit_address("", &peer),
            circuit("/ip4/192.0.2.1/tcp/1", &me, &peer),
            "Dusk dials TCP only"
        );
        assert_eq!(relays.circuit_address(&there, &peer), circuit("/ip4/192.0.2.3/tcp/3", &listed, &peer));
        assert_eq!(relays.circuit_address("/ip4/192.0.2.4/tcp/4", &peer), "", "not listed any more");
    }

    #[test]
    fn the_address_of_a_listed_relay_ends_in_its_id() {
        let id = PeerId::random();
        let relay = |text: String| relay_at(&text.parse().unwrap());
        assert_eq!(relay(format!("/dns4/a.example/tcp/1/p2p/{id}")), Some(id));
        for bad in [
            "/dns4/a.example/tcp/1".to_owned(),
            format!("/p2p/{id}"),
            format!("/p2p/{id}/p2p-circuit"),
            format!("/ip4/192.0.2.1/tcp/1/p2p/{id}/p2p-circuit/p2p/{id}"),
            format!("/ip4/192.0.2.1/tcp/1/p2p/{id}/tcp/1"),
        ] {
            assert_eq!(relay(bad.clone()), None, "{bad}");
        }
    }
}
