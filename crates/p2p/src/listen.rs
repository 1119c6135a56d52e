//! Opens the ports of libp2p, and finds all addresses at which they are reached.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use libp2p::core::transport::TransportError;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm};
use nix::ifaddrs::getifaddrs;
use socket2::{Domain, Socket, Type};

use waystation_config::{Config, LayerKind};
use waystation_runtime::bind_error;
use waystation_runtime::loopback::has_ipv6;

use super::boxed::Boxed;
use super::error::HostError;
use super::ip::ip_of;
use super::swarm::Behaviour;

/// Time-out for opening the ports.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings that give the addresses. The first overrides the second, which has a default.
const SETTINGS: [&str; 2] = ["RELAY_P2P_LISTEN", "RELAY_P2P_PORT"];

/// Opens all ports, waits until they are open, and returns their addresses, in the same order at each start.
///
/// # Errors
/// A port cannot be opened. If the operator has chosen it, also if another process listens on it, or if no interface has
/// its address.
pub async fn listen(swarm: &mut Swarm<Boxed<Behaviour>>, config: &Config) -> Result<Vec<Multiaddr>, HostError> {
    let is_set = |name: &&str| config.origins.get(name).is_some_and(|origin| origin.layer != LayerKind::Default);
    let chosen = SETTINGS.into_iter().find(is_set);
    let setting = chosen.unwrap_or(SETTINGS[1]);
    let failed = |address: &Multiaddr, reason| HostError::Listen { setting, address: address.clone(), reason };

    // One configuration can serve machines with and without IPv6, as long as each has something to listen on.
    let (skipped, wanted): (Vec<_>, Vec<_>) =
        config.p2p.listen.iter().partition(|address| is_for_missing_ipv6(address));
    for address in skipped {
        if wanted.is_empty() {
            return Err(failed(address, "this machine has no IPv6".to_owned()));
        }
        tracing::info!(%address, "this machine has no IPv6: not listening for libp2p peers on this address");
    }
    for address in wanted.iter().copied().filter(|_| chosen.is_some()) {
        check_is_free(address).map_err(|reason| failed(address, reason))?;
    }
    let mut opening = Vec::new();
    for (position, address) in wanted.iter().copied().enumerate() {
        let id = swarm.listen_on(address.clone()).map_err(|error| failed(address, reason(address, error)))?;
        opening.push((id, position));
    }

    let mut open = Vec::new();
    let all_open = async {
        while !opening.is_empty() {
            match swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { listener_id, address } => {
                    let opened = opening.extract_if(.., |(id, _)| *id == listener_id);
                    open.extend(opened.map(|(_, position)| (position, address.clone())));
                }
                SwarmEvent::ListenerClosed { listener_id, reason: Err(error), .. } => {
                    if let Some((_, position)) = opening.iter().find(|(id, _)| *id == listener_id) {
                        return Err(failed(wanted[*position], error.to_string()));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    };
    tokio::time::timeout(LISTEN_TIMEOUT, all_open).await.unwrap_or(Ok(()))?;
    if let Some((_, position)) = opening.first() {
        if chosen.is_some() {
            return Err(failed(wanted[*position], "no interface of this machine has such an address".to_owned()));
        }
        tracing::warn!("could not open all addresses of {setting}: does this machine have them?");
    }
    open.sort_by_key(|(position, _)| *position);
    let open: Vec<_> = open.into_iter().map(|(position, first)| (wanted[position], first)).collect();
    Ok(on_all_interfaces(&open, &interface_ips()))
}

/// Whether this is the unspecified IPv6 address, and the machine has no IPv6. libp2p would never report it as open.
fn is_for_missing_ipv6(address: &Multiaddr) -> bool {
    address.iter().next() == Some(Protocol::Ip6(Ipv6Addr::UNSPECIFIED)) && !has_ipv6()
}

/// Checks that nothing listens on a TCP port. libp2p sets `SO_REUSEPORT`, so it would share the port with another libp2p
/// process of the same user, and each would get half of the connections.
fn check_is_free(address: &Multiaddr) -> Result<(), String> {
    let (Some(ip), Some(Protocol::Tcp(port))) = (ip_of(address), address.iter().nth(1)) else { return Ok(()) };
    let address = SocketAddr::new(ip, port);
    let bind = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if ip.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())
    };
    bind().map_err(|error| bind_error::explain(address, &error))
}

fn reason(address: &Multiaddr, error: TransportError<std::io::Error>) -> String {
    match error {
        TransportError::MultiaddrNotSupported(_) => "no transport for such an address".to_owned(),
        TransportError::Other(error) => match (ip_of(address), address.iter().nth(1)) {
            (Some(ip), Some(Protocol::Udp(port))) => {
                // libp2p wraps the system's error and loses its kind, which selects the advice.
                let is_taken = error.to_string().contains("in use");
                let error = if is_taken { std::io::Error::new(std::io::ErrorKind::AddrInUse, error) } else { error };
                bind_error::explain(SocketAddr::new(ip, port), &error)
            }
            _ => error.to_string(),
        },
    }
}

/// Returns the IP addresses of the machine. Those that cannot be read here are reported by libp2p later.
fn interface_ips() -> Vec<IpAddr> {
    let addresses = getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    let ips = addresses.filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
    });
    ips.collect()
}

/// Returns all addresses of the listeners, each of which is given with its configured and its first reported address.
/// libp2p reports the interfaces one by one, and never says that it has reported the last.
///
/// All transports of an interface come before those of the next, because only the first addresses are announced.
fn on_all_interfaces(open: &[(&Multiaddr, Multiaddr)], ips: &[IpAddr]) -> Vec<Multiaddr> {
    let at = |ip: IpAddr, (configured, first): &(&Multiaddr, Multiaddr)| {
        let covers = ip_of(configured).is_some_and(|any| any.is_unspecified() && any.is_ipv4() == ip.is_ipv4());
        first.replace(0, |_| Some(ip.into())).filter(|_| covers)
    };
    let expanded = ips.iter().flat_map(|ip| open.iter().filter_map(move |listener| at(*ip, listener)));
    let mut all = Vec::new();
    for address in expanded.chain(open.iter().map(|(_, first)| first.clone())) {
        if !all.contains(&address) {
            all.push(address);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_on_all_interfaces_has_all_their_addresses_whichever_was_reported_first() {
        let configured = ["/ip4/0.0.0.0/tcp/0", "/ip4/0.0.0.0/udp/0/quic-v1", "/ip4/192.0.2.1/tcp/0/ws"]
            .map(|text| text.parse::<Multiaddr>().unwrap());
        let first = ["/ip4/192.0.2.1/tcp/1", "/ip4/127.0.0.1/udp/2/quic-v1", "/ip4/192.0.2.1/tcp/3/ws"];
        let open: Vec<_> = configured.iter().zip(first.map(|text| text.parse().unwrap())).collect();
        let ips = ["127.0.0.1", "::1", "192.0.2.1"].map(|text| text.parse().unwrap());
        let all: Vec<_> = on_all_interfaces(&open, &ips).iter().map(ToString::to_string).collect();
        let expected = [
            "/ip4/127.0.0.1/tcp/1",
            "/ip4/127.0.0.1/udp/2/quic-v1",
            "/ip4/192.0.2.1/tcp/1",
            "/ip4/192.0.2.1/udp/2/quic-v1",
            "/ip4/192.0.2.1/tcp/3/ws",
        ];
        assert_eq!(all, expected);
    }
}
