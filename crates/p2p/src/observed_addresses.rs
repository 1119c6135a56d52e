//! Learns the relay's public addresses from peers: they report the address at which they reached it. This is how a
//! relay behind NAT finds its own address.
//!
//! A single peer can lie. An address is confirmed once peers from several networks have reported it, and only a few
//! candidates are tracked. If the relay's address changes, the old one is forgotten after a while.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use waystation_domain::address::is_global;
use waystation_domain::clock::Millis;

/// Number of different networks that must report an address to confirm it.
const MIN_NETWORKS: usize = 4;

/// Maximum number of tracked addresses. A new one replaces the one that the fewest networks have reported.
const MAX_CANDIDATES: usize = 16;

/// An address that nobody has reported for this long is out of date if peers reach the relay at another one. Connected
/// peers report one every five minutes.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Addresses that peers report.
#[derive(Debug, Default)]
pub struct ObservedAddresses {
    candidates: Vec<Candidate>,
}

#[derive(Debug)]
struct Candidate {
    address: Multiaddr,
    /// The networks that reported it.
    networks: HashSet<IpNet>,
    /// When it was last reported.
    reported: Millis,
}

impl Candidate {
    fn is_confirmed(&self) -> bool {
        self.networks.len() == MIN_NETWORKS
    }

    fn is_outdated(&self, now: Millis) -> bool {
        now.since(self.reported) >= LIFETIME
    }
}

impl ObservedAddresses {
    /// Records that a peer at `from` reached the relay at `address`. Returns true if this confirms the address, or if
    /// the address replaces others. Addresses with a port on which the relay does not listen are ignored. `now` is from
    /// the monotonic clock.
    pub fn report(&mut self, address: &Multiaddr, from: IpAddr, listening: &[Multiaddr], now: Millis) -> bool {
        if !is_public(address) || !listening.iter().any(|listening| same_port(listening, address)) {
            return false;
        }
        let index = self.candidates.iter().position(|known| known.address == *address);
        let Some(at) = index.or_else(|| self.add(address, now)) else { return false };
        let candidate = &mut self.candidates[at];
        candidate.reported = now;
        let is_new = !candidate.is_confirmed() && candidate.networks.insert(network(from)) && candidate.is_confirmed();
        // An address that is not confirmed replaces none, because a single peer can lie.
        let replaces_others = candidate.is_confirmed() && self.replace_outdated(address, now);
        is_new || replaces_others
    }

    /// The confirmed addresses, the last reported first.
    pub fn confirmed(&self) -> impl Iterator<Item = &Multiaddr> {
        let mut confirmed: Vec<_> = self.candidates.iter().filter(|candidate| candidate.is_confirmed()).collect();
        confirmed.sort_by_key(|candidate| Reverse(candidate.reported));
        confirmed.into_iter().map(|candidate| &candidate.address)
    }

    /// Removes the outdated addresses with the port and the IP version of `current`. Returns whether any was confirmed.
    fn replace_outdated(&mut self, current: &Multiaddr, now: Millis) -> bool {
        let is_same_kind = |known: &Multiaddr| same_port(known, current) && is_ipv4(known) == is_ipv4(current);
        let before = self.confirmed().count();
        self.candidates.retain(|known| !known.is_outdated(now) || !is_same_kind(&known.address));
        self.confirmed().count() < before
    }

    /// Adds an address and returns its index, or `None` if all tracked addresses are confirmed and up to date.
    fn add(&mut self, address: &Multiaddr, now: Millis) -> Option<usize> {
        let new = Candidate { address: address.clone(), networks: HashSet::new(), reported: now };
        if self.candidates.len() < MAX_CANDIDATES {
            self.candidates.push(new);
            return Some(self.candidates.len() - 1);
        }
        let strength = |candidate: &Candidate| if candidate.is_outdated(now) { 0 } else { candidate.networks.len() };
        let weakest = (0..MAX_CANDIDATES).min_by_key(|at| strength(&self.candidates[*at]))?;
        if strength(&self.candidates[weakest]) == MIN_NETWORKS {
            return None;
        }
        self.candidates[weakest] = new;
        Some(weakest)
    }
}

/// Groups addresses by network: /16 for IPv4, /32 for IPv6. One subscriber seldom has addresses in four of these.
fn network(ip: IpAddr) -> IpNet {
    let ip = ip.to_canonical();
    let bits = if ip.is_ipv4() { 16 } else { 32 };
    IpNet::new(ip, bits).map_or_else(|_| ip.into(), |network| network.trunc())
}

fn same_port(one: &Multiaddr, other: &Multiaddr) -> bool {
    one.iter().skip(1).eq(other.iter().skip(1))
}

fn is_ipv4(address: &Multiaddr) -> bool {
    matches!(address.iter().next(), Some(Protocol::Ip4(_)))
}

/// Whether `address` has a public IP address and a transport, and leads through no circuit.
fn is_public(address: &Multiaddr) -> bool {
    let ip = match address.iter().next() {
        Some(Protocol::Ip4(v4)) => IpAddr::V4(v4),
        Some(Protocol::Ip6(v6)) => IpAddr::V6(v6),
        _ => return false,
    };
    let bare = !address.iter().any(|part| matches!(part, Protocol::P2pCircuit | Protocol::P2p(_)));
    bare && address.iter().count() > 1 && is_global(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Millis = Millis(0);

    fn from(network: u8) -> IpAddr {
        IpAddr::from([198, network, 100, 1])
    }

    fn address(text: &str) -> Multiaddr {
        text.parse().unwrap()
    }

    fn listening() -> [Multiaddr; 2] {
        [address("/ip4/0.0.0.0/tcp/4001"), address("/ip4/10.0.0.1/udp/4001/quic-v1")]
    }

    #[test]
    fn an_address_is_confirmed_once_enough_networks_have_reported_it() {
        let (mut observed, public) = (ObservedAddresses::default(), address("/ip4/8.8.4.4/tcp/4001"));
        for host in 0..10 {
            assert!(
                !observed.report(&public, IpAddr::from([198, 0, host, 1]), &listening(), START),
                "one network counts once"
            );
        }
        assert!(
            !observed.report(&public, from(1), &listening(), START)
                && !observed.report(&public, from(2), &listening(), START)
        );
        assert_eq!(observed.confirmed().count(), 0);
        assert!(observed.report(&public, from(3), &listening(), START));
        assert!(!observed.report(&public, from(4), &listening(), START), "confirmed before");
        assert_eq!(observed.confirmed().collect::<Vec<_>>(), [&public]);
    }

    #[test]
    fn an_address_that_is_no_longer_reported_is_replaced_by_the_next_one() {
        let mut observed = ObservedAddresses::default();
        let [before, after, quic] =
            ["/ip4/8.8.4.4/tcp/4001", "/ip4/8.8.8.8/tcp/4001", "/ip4/8.8.4.4/udp/4001/quic-v1"].map(address);
        let mut changes = |reported: &Multiaddr, now| {
            (0..4).map(|network| observed.report(reported, from(network), &listening(), now)).collect::<Vec<_>>()
        };
        let (soon, later) = (START.plus(LIFETIME / 2), START.plus(2 * LIFETIME));
        assert_eq!(changes(&before, START), [false, false, false, true]);
        assert_eq!(changes(&quic, START), [false, false, false, true]);
        assert_eq!(changes(&after, soon), [false, false, false, true]);
        assert_eq!(changes(&after, later), [true, false, false, false], "the first one is dropped");
        assert_eq!(observed.confirmed().collect::<Vec<_>>(), [&after, &quic], "QUIC has no other address yet");
    }

    #[test]
    fn addresses_that_nobody_can_dial_are_ignored() {
        let mut observed = ObservedAddresses::default();
        for text in [
            "/ip4/10.0.0.1/tcp/4001",
            "/ip4/100.64.0.1/tcp/4001",
            "/ip4/127.0.0.1/tcp/4001",
            "/ip6/fe80::1/tcp/4001",
            "/ip6/2001:db8::1/tcp/4001",
            "/ip4/8.8.4.4",
            "/ip4/8.8.4.4/tcp/4002",
            "/ip4/8.8.4.4/udp/4001",
            "/dns4/example.org/tcp/4001",
            "/ip4/8.8.4.4/tcp/4001/p2p-circuit",
        ] {
            for network in 0..9 {
                assert!(!observed.report(&address(text), from(network), &listening(), START), "{text}");
            }
        }
        assert!(observed.candidates.is_empty());
    }

    #[test]
    fn a_flood_of_addresses_is_bounded_and_replaces_no_confirmed_address() {
        let (mut observed, public) = (ObservedAddresses::default(), address("/ip4/8.8.4.4/tcp/4001"));
        let all = |observed: &mut ObservedAddresses, address: &Multiaddr, now| {
            for network in 0..4 {
                observed.report(address, from(network), &listening(), now);
            }
        };
        all(&mut observed, &public, START);
        for host in 1..=200 {
            observed.report(&address(&format!("/ip4/8.8.8.{host}/tcp/4001")), from(9), &listening(), START);
        }
        assert_eq!(observed.candidates.len(), MAX_CANDIDATES);
        for host in 1..=200 {
            all(&mut observed, &address(&format!("/ip4/8.8.8.{host}/tcp/4001")), START);
        }
        assert_eq!(observed.candidates.len(), MAX_CANDIDATES);
        assert!(observed.confirmed().any(|address| *address == public));
        let next = address("/ip4/8.8.9.9/tcp/4001");
        all(&mut observed, &next, START.plus(LIFETIME));
        assert_eq!(observed.confirmed().collect::<Vec<_>>(), [&next], "outdated addresses make room");
    }
}
