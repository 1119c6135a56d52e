//! Decides whether a node may start without its TURN server, whose ports cannot be opened.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use tokio::net::UdpSocket;

use waystation_config::{Config, TurnServerConfig};
use waystation_turn::ServerError;

/// The default of the ports for UDP and TCP.
const DEFAULT_PORT: u16 = 3478;

/// A STUN Binding request without attributes.
const BINDING_REQUEST: &[u8; 20] = b"\0\x01\0\0\x21\x12\xa4\x42waystation..";

/// Time for which a program on this machine may take to answer it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the node starts all the same. It does if nobody has asked for TURN, or if the settings may be meant for
/// another TURN server, and one has the ports.
pub async fn may_start(config: &Config, server: &TurnServerConfig, error: &ServerError) -> bool {
    let turn = &config.turn;
    let is_listed =
        config.shown.get("RELAY_SERVICES").is_some_and(|list| list.text.to_ascii_lowercase().contains("turn"));
    let is_for_own_server = is_listed
        || server.tls.is_some()
        || server.users.is_some()
        || server.secondary_secret.is_some()
        || config.is_chosen("RELAY_TURN_LISTEN_IPS")
        || !server.allowed_peers.is_empty()
        || !server.denied_peers.is_empty();
    let is_for_any_server =
        turn.secret.is_some() || turn.host.is_some() || [turn.udp_port, turn.tcp_port] != [DEFAULT_PORT; 2];
    match error {
        _ if is_for_own_server => false,
        _ if !is_for_any_server => true,
        ServerError::Listen { setting: "RELAY_TURN_UDP_PORT", address, source }
            if source.kind() == ErrorKind::AddrInUse =>
        {
            is_turn_server(*address, turn.tcp_port).await
        }
        _ => false,
    }
}

/// Whether the program that has a UDP port of this machine is a TURN server: it has the TCP port too, or answers STUN.
async fn is_turn_server(udp: SocketAddr, tcp_port: u16) -> bool {
    if TcpListener::bind((udp.ip(), tcp_port)).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
        return true;
    }
    let loopback = if udp.is_ipv4() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { IpAddr::V6(Ipv6Addr::LOCALHOST) };
    let asking = async {
        let socket = UdpSocket::bind((loopback, 0)).await?;
        socket.connect((loopback, udp.port())).await?;
        socket.send(BINDING_REQUEST).await?;
        let mut header = [0; BINDING_REQUEST.len()];
        socket.recv(&mut header).await.map(|_| header[0] == 1 && header[4..] == BINDING_REQUEST[4..])
    };
    matches!(tokio::time::timeout(PROBE_TIMEOUT, asking).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: (&str, &str) = ("RELAY_TURN_SECRET", "0123456789abcdef");

    async fn starts(pairs: &[(&str, &str)], setting: &'static str, address: SocketAddr) -> bool {
        let mut config = Config::from_pairs(pairs.iter().copied()).unwrap();
        if !pairs.is_empty() {
            // Port 0 is never in use.
            config.turn.tcp_port = 0;
        }
        let error = ServerError::Listen { setting, address, source: ErrorKind::AddrInUse.into() };
        may_start(&config, config.turn.server.as_ref().unwrap(), &error).await
    }

    #[tokio::test]
    async fn only_a_node_on_defaults_starts_beside_a_program_that_is_no_turn_server() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap();
        for setting in ["RELAY_TURN_UDP_PORT", "RELAY_TURN_TCP_PORT"] {
            assert!(starts(&[], setting, address).await, "{setting}");
            for set_up in [SECRET, ("RELAY_SERVICES", "turn")] {
                assert!(!starts(&[set_up], setting, address).await, "{setting} {set_up:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_secret_may_be_that_of_a_server_which_has_the_ports() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = tcp.local_addr().unwrap();
        let port = address.port().to_string();
        let error =
            ServerError::Listen { setting: "RELAY_TURN_UDP_PORT", address, source: ErrorKind::AddrInUse.into() };
        for (peers, expected) in [("", true), ("10.0.0.0/8", false)] {
            let config =
                Config::from_pairs([SECRET, ("RELAY_TURN_TCP_PORT", &port), ("RELAY_TURN_ALLOWED_PEERS", peers)])
                    .unwrap();
            assert_eq!(may_start(&config, config.turn.server.as_ref().unwrap(), &error).await, expected, "{peers}");
        }
    }
}
