//! Warns the operator about announced libp2p addresses that cannot work. Peers that dial such an address never reach
//! the node, so it would otherwise have no sign of the mistake.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

use waystation_config::Config;
use waystation_domain::address::is_global;
use waystation_observe::problems::Kind;

use super::addresses::{Addresses, Scope, peer_of, scope};
use super::context::Context;
use super::ip::ip_of;

/// Interval at which the addresses of the nodes are compared.
const INTERVAL: Duration = Duration::from_secs(2);

/// Logs mistakes in the settings once, and starts a task that checks whether another node announces one of this node's
/// addresses with a different peer id. libp2p is on by default and may be unused, so such a conflict is only logged
/// until the first peer has connected, and is raised as a problem from then on.
pub fn start(config: &Config, me: PeerId, listening: &[Multiaddr], addresses: Arc<Addresses>, context: &Context) {
    if let Some(suggested) = behind_nat(config, listening) {
        tracing::warn!(
            "libp2p peers are given private addresses of this machine, which nobody outside can dial, although TURN \
             has a public one: if the libp2p ports are open there, set RELAY_P2P_EXTERNAL_ADDRS={suggested}"
        );
    }
    for address in config.p2p.external.iter().filter(|address| peer_of(address).is_some_and(|id| id != me)) {
        tracing::warn!(
            %address,
            "an address in RELAY_P2P_EXTERNAL_ADDRS has another peer id than this node, and is announced with {me}: if \
             peers know the other id, give its key in RELAY_P2P_KEY_FILE"
        );
    }
    let metrics = context.metrics.clone();
    let (mut is_used, mut has_warned) = (false, false);
    context.spawn_every(INTERVAL, "libp2p addresses", move || {
        is_used |= metrics.p2p.connections.get() > 0 || metrics.p2p.reservations_granted.get() > 0;
        let conflict = conflict(me, &addresses);
        if let Some(conflict) = conflict.as_ref().filter(|_| !is_used && !has_warned) {
            tracing::warn!("{conflict}. {}", Kind::PeerIdsDiffer.advice());
            has_warned = true;
        }
        metrics.problems.set(Kind::PeerIdsDiffer, "", conflict.filter(|_| is_used));
    });
}

/// Suggests a value for `RELAY_P2P_EXTERNAL_ADDRS` if the node seems to be behind NAT: the setting is unset, the TURN
/// server has a public address, and libp2p has only private addresses of that family. The node does not announce the
/// suggestion by itself, because the public address may be a load balancer's, or may forward only TURN's ports.
fn behind_nat(config: &Config, listening: &[Multiaddr]) -> Option<String> {
    let server = config.turn.server.as_ref().filter(|_| config.p2p.external.is_empty())?;
    let ips = server.public.into_iter().flatten().flatten().map(Protocol::from);
    let names = server.public_name.iter().chain(&config.turn.host).map(|host| {
        host.trim_matches(['[', ']']).parse::<IpAddr>().map_or_else(|_| Protocol::Dns4(host.into()), Protocol::from)
    });
    ips.chain(names).find_map(|host| {
        let ip = ip_of(&host.clone().into());
        let is_ipv4 = ip.is_none_or(|ip| ip.is_ipv4());
        let of_family = || listening.iter().filter(|own| ip_of(own).is_some_and(|own| own.is_ipv4() == is_ipv4));
        let is_own = ip.is_some_and(|ip| !is_global(ip) && of_family().any(|own| ip_of(own) == Some(ip)));
        if is_own || of_family().map(scope).min()? != Scope::Private {
            return None;
        }
        let mut public: Vec<_> =
            of_family().filter_map(|own| Some(own.replace(0, |_| Some(host.clone()))?.to_string())).collect();
        public.sort();
        public.dedup();
        Some(public.join(","))
    })
}

/// Returns a description of a host and port that this node and another node announce with different peer ids, if any.
fn conflict(me: PeerId, addresses: &Addresses) -> Option<String> {
    let own: Vec<_> = addresses.unambiguous().iter().filter_map(endpoint).collect();
    addresses.of_others().into_iter().find_map(|(node, address)| {
        let shared = endpoint(&address).filter(|endpoint| own.contains(endpoint))?;
        let other = peer_of(&address).filter(|other| *other != me)?;
        Some(format!(
            "this node announces {shared} with the libp2p peer id {me}, and {node} with {other}: a peer that reaches \
             the wrong one fails in the handshake"
        ))
    })
}

/// The host and port of an address, normalised for comparison.
fn endpoint(address: &Multiaddr) -> Option<String> {
    let mut parts = address.iter();
    let host = match parts.next()? {
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => {
            Protocol::Dns(name.trim_end_matches('.').to_ascii_lowercase().into())
        }
        other => other,
    };
    let port = parts.next().filter(|part| matches!(part, Protocol::Tcp(_) | Protocol::Udp(_)))?;
    Some(format!("{host}{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::tests::{addresses, member};

    #[test]
    fn a_machine_behind_nat_is_told_the_addresses_to_set() {
        let suggested = |pairs: &[(&str, &str)], ip: &str| {
            let listening =
                [format!("/ip4/{ip}/tcp/1"), format!("/ip4/{ip}/udp/1/quic-v1"), "/ip4/127.0.0.1/tcp/1".into()];
            behind_nat(
                &Config::from_pairs(pairs.iter().copied()).unwrap(),
                &listening.map(|text| text.parse().unwrap()),
            )
        };
        let (ip, name) = (("RELAY_TURN_PUBLIC_IP", "8.8.4.4"), ("RELAY_TURN_PUBLIC_IP", "home.example"));
        assert_eq!(suggested(&[ip], "10.0.0.5").unwrap(), "/ip4/8.8.4.4/tcp/1,/ip4/8.8.4.4/udp/1/quic-v1");
        for by_name in [name, ("RELAY_TURN_PUBLIC_HOST", "home.example")] {
            assert!(suggested(&[by_name], "10.0.0.5").unwrap().starts_with("/dns4/home.example/tcp/1,"));
        }
        for (pairs, own) in [
            (&[][..], "10.0.0.5"),
            (&[ip], "8.8.4.4"),
            (&[ip], "127.0.0.1"),
            (&[("RELAY_TURN_PUBLIC_IP", "10.0.0.5")], "10.0.0.5"),
            (&[ip, ("RELAY_P2P_EXTERNAL_ADDRS", "/ip4/10.0.0.5/tcp/1")], "10.0.0.5"),
        ] {
            assert_eq!(suggested(pairs, own), None, "{pairs:?} at {own}");
        }
    }

    #[test]
    fn ports_conflict_in_any_spelling_unless_each_machine_may_have_its_own() {
        let (me, other) = (PeerId::random(), PeerId::random());
        let conflicts = |configured: &[&str], listening: &str, published: &str, id: PeerId| {
            let addresses = addresses(configured, vec![member("b", &format!("{published}/p2p/{id}"))]);
            addresses.update([&listening.parse().unwrap()], []);
            conflict(me, &addresses).is_some()
        };
        let (name, bridge, public) =
            (["/dns/relay.example/tcp/443/tls/ws"], "/ip4/172.17.0.1/tcp/1", "/ip4/8.8.4.4/tcp/1");
        assert!(conflicts(&name, bridge, "/dns4/Relay.example./tcp/443/wss", other));
        assert!(!conflicts(&name, bridge, name[0], me));
        assert!(!conflicts(&name, bridge, "/dns/relay.example/tcp/8443/tls/ws", other));
        assert!(!conflicts(&[], bridge, bridge, other));
        assert!(conflicts(&[bridge], bridge, bridge, other));
        assert!(conflicts(&[], public, public, other));
    }
}
