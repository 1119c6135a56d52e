//! Limits the number of open circuits: in all, of each peer, and from each address.

use std::sync::Arc;

use libp2p::PeerId;
use prometheus_client::metrics::gauge::Gauge;

use crate::rate_limiter::peer_key;
use waystation_cluster::quota::CallingRelay;
use waystation_config::P2pConfig;
use waystation_domain::address::AddressKey;
use waystation_security::limiter::DigestKey;
use waystation_security::quota::{Permit, Quota};

use super::refusal::CircuitRefusal;

/// Maximum number of open circuits from one peer to another.
const MAX_PER_PAIR: usize = 16;

/// Peers behind one address may take a quarter of the circuits to one peer, and so may each federated cluster.
const SHARE: usize = 4;

/// All federated clusters together may take half of the circuits to one peer.
const SHARE_OF_CLUSTERS: usize = 2;

/// Counts the open circuits of one node.
#[derive(Debug, Default)]
pub struct CircuitQuota {
    open: Quota<Key>,
    gauge: Gauge,
}

/// A group of circuits that has a limit.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Key {
    All,
    Source(DigestKey),
    Target(DigestKey),
    Pair(DigestKey, DigestKey),
    Address(AddressKey),
    AddressTo(AddressKey, DigestKey),
    ClusterTo(Box<CallingRelay>, DigestKey),
    /// Circuits from all federated clusters to one target, whichever node of this cluster they called.
    ClustersTo(DigestKey),
}

/// Where a circuit was requested.
#[derive(Debug, Clone)]
pub enum Origin {
    /// At this node, from this address.
    Address(AddressKey),
    /// At this node, by a peer without an address to charge; or at another node of this cluster, which has charged the
    /// source.
    Uncharged,
    /// In a federated cluster that calls this node.
    Cluster(CallingRelay),
    /// In a federated cluster that has called another node of this cluster.
    ClusterViaNode,
}

#[derive(Debug, Clone)]
pub struct Endpoints {
    pub source: PeerId,
    pub target: PeerId,
    /// Whether source and target are trusted. The limits on peers do not apply to trusted ones.
    pub trusted: (bool, bool),
    pub origin: Origin,
}

impl CircuitQuota {
    /// Starts without circuits. `gauge` shows the number of open ones.
    #[must_use]
    pub fn new(gauge: Gauge) -> Self {
        Self { open: Quota::default(), gauge }
    }

    /// Takes a permit for a circuit between these ends.
    ///
    /// # Errors
    /// The first limit that is reached. Nothing is counted then.
    pub fn acquire(&self, config: &P2pConfig, endpoints: Endpoints) -> Result<CircuitPermit, CircuitRefusal> {
        let Endpoints { trusted, origin, .. } = endpoints;
        let source = peer_key(&endpoints.source);
        let target = peer_key(&endpoints.target);
        let unless = |is_trusted, limit| if is_trusted { usize::MAX } else { limit };
        let of_peer = config.peer_max_circuits;
        // The source that another cluster names may be any peer, and must not use up the quota of that peer.
        let is_authenticated = matches!(origin, Origin::Address(_) | Origin::Uncharged);
        let mut limits = vec![(Key::All, config.max_circuits, CircuitRefusal::Full)];
        if is_authenticated {
            limits.push((Key::Source(source), unless(trusted.0, of_peer), CircuitRefusal::SourceFull));
        }
        limits.push((Key::Target(target), unless(trusted.1, of_peer), CircuitRefusal::TargetFull));
        limits.push(if is_authenticated {
            (Key::Pair(source, target), unless(trusted.0 || trusted.1, MAX_PER_PAIR), CircuitRefusal::PairFull)
        } else {
            (Key::ClustersTo(target), of_peer.div_ceil(SHARE_OF_CLUSTERS), CircuitRefusal::ClusterShare)
        });
        let share = of_peer.div_ceil(SHARE);
        match origin {
            Origin::Address(address) => limits.extend([
                (Key::Address(address), config.address_max_circuits, CircuitRefusal::AddressFull),
                (Key::AddressTo(address, target), share, CircuitRefusal::AddressShare),
            ]),
            Origin::Cluster(at) => {
                limits.push((Key::ClusterTo(at.into(), target), share, CircuitRefusal::ClusterShare))
            }
            Origin::Uncharged | Origin::ClusterViaNode => {}
        }
        let permit = self.open.take(1, limits)?;
        self.gauge.inc();
        Ok(CircuitPermit { _permit: permit, gauge: self.gauge.clone(), alive: Arc::default() })
    }

    /// Number of open circuits from and to this peer.
    #[must_use]
    pub fn of_peer(&self, peer: &PeerId) -> usize {
        let peer = peer_key(peer);
        self.open.used(&Key::Source(peer)) + self.open.used(&Key::Target(peer))
    }

    #[must_use]
    pub fn open(&self) -> usize {
        self.open.used(&Key::All)
    }
}

/// The permit for one circuit, which the gauge counts until it is dropped.
#[derive(Debug)]
pub struct CircuitPermit {
    _permit: Permit<Key>,
    gauge: Gauge,
    /// Tells the backlog that the circuit is still open.
    pub alive: Arc<()>,
}

impl Drop for CircuitPermit {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use waystation_config::Config;

    fn relay_at(host: u8) -> CallingRelay {
        CallingRelay(waystation_cluster::quota::Tenant::at([192, 0, 2, host].into()), "relay".parse().unwrap())
    }

    fn limits() -> P2pConfig {
        Config::from_pairs([]).unwrap().p2p
    }

    fn endpoints(source: PeerId, target: PeerId, host: u8) -> Endpoints {
        let origin = Origin::Address(IpAddr::from([192, 0, 2, host]).into());
        Endpoints { source, target, trusted: (false, false), origin }
    }

    fn is_empty(quota: &CircuitQuota) -> bool {
        quota.open() == 0 && quota.gauge.get() == 0
    }

    #[test]
    fn each_limit_is_enforced_and_permits_are_returned() {
        let [a, b, c, d] = [(); 4].map(|()| PeerId::random());
        let of_peer = P2pConfig { peer_max_circuits: 1, ..limits() };
        for (limits, exceeded, next) in [
            (P2pConfig { max_circuits: 1, ..limits() }, CircuitRefusal::Full, endpoints(c, d, 2)),
            (of_peer.clone(), CircuitRefusal::SourceFull, endpoints(a, c, 2)),
            (of_peer, CircuitRefusal::TargetFull, endpoints(c, b, 2)),
            (P2pConfig { address_max_circuits: 1, ..limits() }, CircuitRefusal::AddressFull, endpoints(c, d, 1)),
            (P2pConfig { peer_max_circuits: SHARE, ..limits() }, CircuitRefusal::AddressShare, endpoints(c, b, 1)),
        ] {
            let quota = CircuitQuota::default();
            let first = quota.acquire(&limits, endpoints(a, b, 1)).unwrap();
            assert_eq!(quota.acquire(&limits, next.clone()).unwrap_err(), exceeded);
            assert_eq!(quota.open(), 1);
            drop(first);
            drop(quota.acquire(&limits, next).unwrap());
            assert!(is_empty(&quota));
        }
    }

    #[test]
    fn circuits_between_two_peers_are_limited() {
        let ([a, b], quota) = ([(); 2].map(|()| PeerId::random()), CircuitQuota::default());
        let open: Vec<_> = (0..MAX_PER_PAIR).map(|_| quota.acquire(&limits(), endpoints(a, b, 1)).unwrap()).collect();
        assert_eq!(quota.acquire(&limits(), endpoints(a, b, 1)).unwrap_err(), CircuitRefusal::PairFull);
        assert!(quota.acquire(&limits(), endpoints(b, a, 1)).is_ok());
        drop(open);
        assert!(is_empty(&quota));
    }

    #[test]
    fn federated_clusters_use_a_share_of_the_target_and_no_quota_of_the_source() {
        let ([victim, b], quota) = ([(); 2].map(|()| PeerId::random()), CircuitQuota::default());
        let limits = P2pConfig { peer_max_circuits: 8, ..limits() };
        let cluster = |host| Origin::Cluster(relay_at(host));
        let from = |origin, source| Endpoints { origin, ..endpoints(source, b, 1) };
        let acquire = |origin: &Origin| quota.acquire(&limits, from(origin.clone(), victim));
        let first: Vec<_> = std::iter::from_fn(|| acquire(&cluster(1)).ok()).collect();
        assert_eq!((first.len(), acquire(&cluster(1)).unwrap_err()), (8 / SHARE, CircuitRefusal::ClusterShare));
        let other = acquire(&cluster(2)).unwrap();
        drop((first, other));
        let via_node: Vec<_> = std::iter::from_fn(|| acquire(&Origin::ClusterViaNode).ok()).collect();
        assert_eq!(via_node.len(), 8 / SHARE_OF_CLUSTERS);
        // The peer that the clusters name as the source still has its whole quota, also for this pair.
        let own: Vec<_> = (0..4).map(|_| quota.acquire(&limits, from(Origin::Uncharged, victim)).unwrap()).collect();
        drop((via_node, own));
        assert!(is_empty(&quota));
    }

    #[test]
    fn federated_clusters_share_half_of_a_target_whichever_nodes_they_call() {
        let ([source, target], quota) = ([(); 2].map(|()| PeerId::random()), CircuitQuota::default());
        let limits = P2pConfig { peer_max_circuits: 8, ..limits() };
        let acquire = |origin| quota.acquire(&limits, Endpoints { origin, ..endpoints(source, target, 1) });
        let via_node = acquire(Origin::ClusterViaNode).unwrap();
        let cluster = |host| Origin::Cluster(relay_at(host));
        let direct: Vec<_> = (1..=8).filter_map(|host| acquire(cluster(host)).ok()).collect();
        assert_eq!(direct.len(), 8 / SHARE_OF_CLUSTERS - 1);
        assert_eq!(acquire(Origin::ClusterViaNode).unwrap_err(), CircuitRefusal::ClusterShare);
        let own: Vec<_> = (0..8 / SHARE_OF_CLUSTERS).map(|_| acquire(Origin::Uncharged).unwrap()).collect();
        drop((via_node, direct, own));
        assert!(is_empty(&quota));
    }

    #[test]
    fn circuits_to_a_peer_do_not_count_against_circuits_from_it() {
        let ([a, b, c], quota) = ([(); 3].map(|()| PeerId::random()), CircuitQuota::default());
        let limits = P2pConfig { peer_max_circuits: 1, ..limits() };
        let _incoming = quota.acquire(&limits, endpoints(a, b, 1)).unwrap();
        assert!(quota.acquire(&limits, endpoints(b, c, 2)).is_ok());
    }

    #[test]
    fn limits_apply_to_others_that_connect_to_a_trusted_peer() {
        let ([a, b, c, d], quota) = ([(); 4].map(|()| PeerId::random()), CircuitQuota::default());
        let limits = P2pConfig { peer_max_circuits: 1, ..limits() };
        let trusted = |source, host| Endpoints { trusted: (false, true), ..endpoints(source, d, host) };
        let _first = quota.acquire(&limits, trusted(a, 1)).unwrap();
        let _second = quota.acquire(&limits, trusted(b, 2)).unwrap();
        assert_eq!(quota.acquire(&limits, trusted(a, 3)).unwrap_err(), CircuitRefusal::SourceFull);
        assert_eq!(quota.acquire(&limits, trusted(c, 1)).unwrap_err(), CircuitRefusal::AddressShare);
    }
}
