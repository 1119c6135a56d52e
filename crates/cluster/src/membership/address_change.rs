//! Tells the other nodes when this machine's address has changed, such as with a new DHCP lease, so that their links
//! follow. A name in `RELAY_ADVERTISE_HOST` needs none of this, because links look it up at each attempt.
//!
//! Gossip itself keeps the first address, which is part of the node's identity there. It goes on, because nodes
//! answer to the address from which heartbeats come, and contact the seeds.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Shared;
use super::resolver::Resolver;
use crate::node_info::NodeInfo;
use crate::view::{Member, View};

/// Interval at which the address is checked. It is also checked when the view changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long an address must have been lost before another is published. The address of a VPN that restarts is back by
/// then, and if the network is down, the other nodes have left the view.
const CONFIRMATION: Duration = Duration::from_secs(3);

/// Publishes the address at which other nodes reach this machine whenever it changes, until membership ends.
/// `listening` is this node's metadata with the address on which it listens; only an unspecified one depends on the
/// machine. If the first address `is_guess`, the one that faces the seeds takes its place as soon as they have a route.
pub async fn publish_changes(shared: Arc<Shared>, listening: NodeInfo, mut is_guess: bool, resolver: Resolver) {
    let reached_at = |ip| {
        let mut info = listening.clone();
        info.reached_at(ip);
        info.to_pairs()
    };
    let mut first = shared.gossip.ip();
    let mut view = shared.view.clone();
    let mut published = first;
    if reached_at(published) == listening.to_pairs() {
        return;
    }
    loop {
        if is_guess && let Some(ip) = facing_seeds(&shared, &resolver) {
            (first, is_guess) = (ip, false);
        }
        let mut found = new_address(first, published, &view.borrow_and_update(), &resolver);
        if found.is_some() && !published.is_loopback() {
            tokio::time::sleep(CONFIRMATION).await;
            found = new_address(first, published, &view.borrow_and_update(), &resolver);
        }
        if let Some(ip) = found {
            tracing::info!(old = %published, new = %ip, "this machine has a new address, which this node publishes to the others");
            let before = reached_at(published);
            for pair in reached_at(ip) {
                if !before.contains(&pair) {
                    shared.set(&pair.0, &pair.1).await;
                }
            }
            published = ip;
        }
        if let Ok(Err(_)) = tokio::time::timeout(CHECK_INTERVAL, view.changed()).await {
            return;
        }
    }
}

/// The address from which this machine reaches the seeds on other machines, preferably in the family of the guess.
fn facing_seeds(shared: &Shared, resolver: &Resolver) -> Option<IpAddr> {
    let seeds = shared.seeds.lock().clone();
    let sources = seeds.into_iter().filter_map(|seed| resolver.source_towards(seed).ok());
    sources.filter(|ip| !ip.is_loopback()).min_by_key(|ip| ip.is_ipv4() != shared.gossip.is_ipv4())
}

/// The address at which other nodes reach this machine, if `published` is of no use to them. The `first` one is best
/// whenever the machine has it: another may be from a time when the network of the nodes was down, and the default
/// route led elsewhere. Any other stays while a node is reached from it, so that no link ends without need. Loopback
/// stays while all nodes are on this machine.
fn new_address(first: IpAddr, published: IpAddr, view: &View, resolver: &Resolver) -> Option<IpAddr> {
    if !first.is_loopback() && resolver.is_local(first) {
        return (published != first).then_some(first);
    }
    let source =
        |other: &Member| resolver.source_towards(other.gossip).ok().filter(|ip| ip.is_ipv4() == first.is_ipv4());
    let elsewhere = view.others().filter(|other| !resolver.is_local(other.gossip.ip()));
    let sources: Vec<_> = elsewhere.filter_map(source).filter(|ip| !ip.is_loopback()).collect();
    if sources.contains(&published) {
        return None;
    }
    let is_lost = !published.is_loopback() && !resolver.is_local(published);
    let here = || view.others().find_map(source).filter(|_| is_lost);
    sources.first().copied().or_else(here)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn an_address_changes_only_if_the_machine_has_lost_it_or_a_node_elsewhere_cannot_use_it() {
        for (published, others, expected) in [
            ("10.0.0.9", vec!["10.0.0.2"], None),
            ("10.0.0.1", vec!["10.0.0.2"], Some("10.0.0.9")),
            ("10.0.0.1", vec!["127.0.0.1", "10.0.0.2"], Some("10.0.0.9")),
            ("10.0.0.1", vec!["127.0.0.1"], Some("127.0.0.1")),
            ("10.0.0.1", vec![], None),
            ("127.0.0.1", vec!["127.0.0.1", "10.0.0.9"], None),
            ("127.0.0.1", vec!["127.0.0.1", "10.0.0.2"], Some("10.0.0.9")),
        ] {
            assert_eq!(found(published, published, &others).as_deref(), expected, "{published} {others:?}");
        }
    }

    #[test]
    fn the_first_address_returns_and_another_stays_while_a_node_is_reached_from_it() {
        for (first, published, others, expected) in [
            ("10.0.0.9", "192.168.0.9", vec!["10.0.0.2", "192.168.0.2"], Some("10.0.0.9")),
            ("10.0.0.1", "192.168.0.9", vec!["10.0.0.2", "192.168.0.2"], None),
            ("10.0.0.1", "192.168.0.9", vec!["10.0.0.2"], Some("10.0.0.9")),
            ("10.0.0.1", "10.0.0.9", vec!["127.0.0.1"], None),
        ] {
            assert_eq!(found(first, published, &others).as_deref(), expected, "{first} {published} {others:?}");
        }
    }

    #[test]
    fn an_address_stays_while_the_network_is_down() {
        let down = Resolver::default().with_sources(|_| Err(io::ErrorKind::NetworkUnreachable.into()));
        let address = [10, 0, 0, 1].into();
        assert_eq!(new_address(address, address, &view(&["10.0.0.2"]), &down), None);
    }

    /// The new address of a machine that has 10.0.0.9 and 192.168.0.9.
    fn found(first: &str, published: &str, others: &[&str]) -> Option<String> {
        let resolver = Resolver::default().with_sources(|address| match address.to_string().split('.').next() {
            Some("127") => Ok([127, 0, 0, 1].into()),
            Some("192") => Ok([192, 168, 0, 9].into()),
            _ => Ok([10, 0, 0, 9].into()),
        });
        let new = new_address(first.parse().unwrap(), published.parse().unwrap(), &view(others), &resolver);
        new.map(|ip| ip.to_string())
    }

    fn view(others: &[&str]) -> View {
        let others = others.iter().enumerate().map(|(number, ip)| {
            let gossip = SocketAddr::new(ip.parse().unwrap(), 7401);
            Member { gossip, ..Member::test(&format!("other-{number}"), 1) }
        });
        View::assemble(Member::test("this", 1), others).0
    }
}
