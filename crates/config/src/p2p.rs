//! The key of a node for libp2p peers, and the addresses on which it listens and that it announces.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use multiaddr::{Multiaddr, Protocol};

use super::error::ConfigError;
use super::service_set::Service;
use super::services;
use super::values::Values;
use super::{check, parse, table};
use waystation_domain::spelling::unquoted;
use waystation_security::peer_key::PeerKey;

/// The variable with which Dusk's relay sets its only port.
const DUSK_PORT: &str = "DUSK_RELAY_PORT";

/// The client port if [`DUSK_PORT`] takes the usual one. It is the default port of DCP's relay.
const SPARE_CLIENT_PORT: u16 = 8421;

/// Moves the default client port out of the way of [`DUSK_PORT`]. Dusk's manual gives 8080 as its example, and its
/// users know of no client port. A client port that the operator has chosen never moves.
pub(super) fn move_client_port(values: &mut Values) {
    let Some(origin) = values.origin(&table::P2P_PORT).filter(|origin| origin.name == DUSK_PORT).cloned() else {
        return;
    };
    let Some(port) = values.default_port(&table::LISTEN_ADDR) else { return };
    let is_served = services::read(values).is_ok_and(|services| services.has(Service::P2p));
    if is_served && !values.is_given(&table::P2P_LISTEN) && values.integer(&table::P2P_PORT) == Ok(port) {
        values.replace_port(&table::LISTEN_ADDR, origin, SPARE_CLIENT_PORT);
        values.notes.push(format!(
            "{DUSK_PORT}={port} gives the default client port to libp2p, so HTTP and WebSocket clients connect to \
             port {SPARE_CLIENT_PORT}: set RELAY_LISTEN_ADDR to choose another"
        ));
    }
}

/// Reads the key from its setting or from its file.
pub(super) fn key(values: &Values) -> Result<Option<PeerKey>, ConfigError> {
    check::direct_or_file(values, &table::P2P_KEY, &table::P2P_KEY_FILE, |bytes| {
        PeerKey::parse(bytes).or_else(|| PeerKey::parse(unquoted(str::from_utf8(bytes).ok()?).as_bytes()))
    })
}

/// Reads `RELAY_P2P_LISTEN`, or makes addresses of `RELAY_P2P_PORT`.
pub(super) fn listen(values: &Values) -> Result<Vec<Multiaddr>, ConfigError> {
    let port = values.integer(&table::P2P_PORT)?;
    Ok(values.optional(&table::P2P_LISTEN, parse::multiaddrs)?.unwrap_or_else(|| everywhere(port)))
}

/// TCP and QUIC addresses for all interfaces of the machine.
fn everywhere(port: u16) -> Vec<Multiaddr> {
    [addresses(Ipv4Addr::UNSPECIFIED.into(), port), addresses(Ipv6Addr::UNSPECIFIED.into(), port)].concat()
}

/// The TCP and the QUIC address of a port.
pub(super) fn addresses(ip: IpAddr, port: u16) -> [Multiaddr; 2] {
    let host = Multiaddr::from(ip);
    [host.clone().with(Protocol::Tcp(port)), host.with(Protocol::Udp(port)).with(Protocol::QuicV1)]
}

/// Whether only programs on this machine reach the ports for peers.
pub(super) fn listens_on_loopback(values: &Values) -> bool {
    let is_local = |address: &Multiaddr| socket_of(address).is_ok_and(|(at, _)| at.ip().is_loopback());
    listen(values).is_ok_and(|addresses| addresses.iter().all(is_local))
}

/// Finds the addresses on which no machine could listen: those without a transport, and those whose port the node uses
/// for something else.
pub(super) fn check_listen(values: &Values) -> Vec<ConfigError> {
    let is_faulty = [&table::P2P_LISTEN, &table::P2P_PORT].into_iter().any(|setting| values.is_faulty(setting));
    let addresses = listen(values).ok().filter(|_| values.is_on(&table::P2P_ENABLED) && !is_faulty).unwrap_or_default();
    let other = if values.is_chosen(&table::P2P_LISTEN) { table::P2P_LISTEN.name } else { table::P2P_PORT.name };
    let tcp = check::tcp_ports(values);
    let mut udp = Vec::from_iter(values.optional_address(&table::GOSSIP_ADDR).map(|at| (table::GOSSIP_ADDR.name, at)));
    let mut errors = Vec::new();
    for address in addresses {
        let (at, is_udp) = match socket_of(&address) {
            Ok(socket) => socket,
            Err(reason) => {
                errors.push(ConfigError::NoTransport { address: address.to_string(), reason });
                continue;
            }
        };
        let taken = if is_udp { &udp } else { &tcp }.iter().find(|(_, taken)| overlap(at, *taken));
        let error = taken.map(|&(one, _)| ConfigError::SameAddress { one, other });
        errors.extend(error.filter(|error| !errors.contains(error)));
        // Addresses over TCP may share a port.
        if is_udp {
            udp.push((other, at));
        }
    }
    errors
}

/// Returns the socket of an address to listen on, and whether it is UDP; or else what to write instead.
fn socket_of(address: &Multiaddr) -> Result<(SocketAddr, bool), &'static str> {
    let parts = without_id(address);
    match (parts.first().and_then(ip), parts.get(1..).unwrap_or_default()) {
        (Some(ip), [Protocol::Tcp(port)] | [Protocol::Tcp(port), Protocol::Ws(_)]) => Ok(((ip, *port).into(), false)),
        (Some(ip), [Protocol::Udp(port), Protocol::QuicV1]) => Ok(((ip, *port).into(), true)),
        _ if parts.iter().any(|part| matches!(part, Protocol::Tls | Protocol::Wss(_))) => {
            Err("secure WebSocket is served on the TLS port: set RELAY_TLS_DOMAINS or RELAY_TLS_CERT instead")
        }
        _ => Err(
            "no transport for such an address: write an IP address and /tcp/PORT, /tcp/PORT/ws or /udp/PORT/quic-v1",
        ),
    }
}

/// Whether the system refuses to open both addresses. Port 0 is a free one.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = one.ip() == other.ip() || one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() != 0 && one.port() == other.port() && one.is_ipv4() == other.is_ipv4() && covers
}

/// Warnings about the entries of `RELAY_P2P_EXTERNAL_ADDRS` at which no peer can reach the node.
pub(super) fn unusable_external(values: &Values) -> Vec<String> {
    let external = values.optional(&table::P2P_EXTERNAL_ADDRS, parse::multiaddrs).ok().flatten();
    let has_quic = listen(values).unwrap_or_default().iter().any(|own| matches!(socket_of(own), Ok((_, true))));
    let warning = |address: Multiaddr| {
        let parts = without_id(&address);
        let reason = match parts.as_slice() {
            [host, ..] if ip(host).is_some_and(|ip| ip.is_unspecified()) => "it is an address to listen on",
            [_, Protocol::Tcp(0) | Protocol::Udp(0), ..] => "its port is 0",
            [_, Protocol::Udp(_), Protocol::QuicV1] if !has_quic => "RELAY_P2P_LISTEN has no address for QUIC",
            [Protocol::Dnsaddr(_)]
            | [_, Protocol::Udp(_), Protocol::QuicV1]
            | [_, Protocol::Tcp(_)]
            | [_, Protocol::Tcp(_), .., Protocol::Ws(_) | Protocol::Wss(_)] => return None,
            _ => "the node serves only TCP, WebSocket and /quic-v1",
        };
        Some(format!("no libp2p peer can dial {address} in RELAY_P2P_EXTERNAL_ADDRS: {reason}"))
    };
    external.filter(|_| values.is_on(&table::P2P_ENABLED)).into_iter().flatten().filter_map(warning).collect()
}

fn without_id(address: &Multiaddr) -> Vec<Protocol<'_>> {
    address.iter().filter(|part| !matches!(part, Protocol::P2p(_))).collect()
}

fn ip(host: &Protocol<'_>) -> Option<IpAddr> {
    match *host {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn one_port_is_for_tcp_and_quic_on_all_addresses_unless_others_are_given() {
        let listen = |pairs: &[(&str, &str)]| {
            let config = Config::from_pairs(pairs.iter().copied()).unwrap();
            config.p2p.listen.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            listen(&[("DUSK_RELAY_PORT", "9")]),
            "/ip4/0.0.0.0/tcp/9 /ip4/0.0.0.0/udp/9/quic-v1 /ip6/::/tcp/9 /ip6/::/udp/9/quic-v1"
        );
        let given = [("RELAY_P2P_PORT", "9"), ("RELAY_P2P_LISTEN", "/ip4/127.0.0.1/tcp/1/ws, /ip4/127.0.0.1/tcp/2")];
        assert_eq!(listen(&given), "/ip4/127.0.0.1/tcp/1/ws /ip4/127.0.0.1/tcp/2");
        assert!(Config::from_pairs([("RELAY_P2P_LISTEN", "127.0.0.1:4001")]).is_err());
        assert!(Config::from_pairs([("RELAY_P2P_TRUSTED_PEERS", "nobody")]).is_err());
    }

    #[test]
    fn zero_is_no_limit() {
        let config = |pairs: &[(&str, &str)]| Config::from_pairs(pairs.iter().copied()).unwrap().p2p;
        let none = config(&[]);
        assert_eq!((none.circuit_duration, none.circuit_bytes, none.circuit_rate), (None, None, None));
        let some = config(&[("RELAY_P2P_CIRCUIT_SECS", "120"), ("RELAY_P2P_CIRCUIT_BYTES", "131072")]);
        assert_eq!(some.circuit_duration.map(|d| d.as_secs()), Some(120));
        assert_eq!(some.circuit_bytes, Some(131_072));
    }
}
