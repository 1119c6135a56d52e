//! The addresses at which clients reach a node's TURN server, as the node publishes them to its cluster.

use std::net::{IpAddr, SocketAddr};

use super::client::Transport;
use super::family::Family;

/// Begins the word with [`ServerInfo::shared_tls`].
const SHARED_TLS: &str = "turns=";

/// The addresses at which clients reach a TURN server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerInfo {
    /// The host in credentials: a name or an IP address.
    pub host: String,
    /// The port for clients over UDP.
    pub udp_port: u16,
    /// The port for clients over TCP.
    pub tcp_port: u16,
    /// The port for clients over TLS, if it is open.
    pub tls_port: Option<u16>,
    /// `host:port` of the node's TLS port for all clients, if that has a name.
    pub shared_tls: Option<String>,
    /// The public addresses, IPv4 and IPv6, which relayed addresses have too.
    pub ips: [Option<IpAddr>; 2],
}

impl ServerInfo {
    /// Writes `host udp tcp tls ip… turns=host:port`, where 0 stands for no port.
    #[must_use]
    pub fn to_text(&self) -> String {
        let ips: String = self.ips.iter().flatten().map(|ip| format!(" {ip}")).collect();
        let shared: String = self.shared_tls.iter().map(|address| format!(" {SHARED_TLS}{address}")).collect();
        format!("{} {} {} {}{ips}{shared}", self.host, self.udp_port, self.tcp_port, self.tls_port.unwrap_or(0))
    }

    /// Reads the text of [`ServerInfo::to_text`]. Later releases may add words that are not addresses.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let host = words.next().filter(|host| !host.is_empty())?.to_owned();
        let mut port = || words.next()?.parse::<u16>().ok();
        let udp_port = port()?;
        let tcp_port = port()?;
        let tls_port = port().filter(|port| *port != 0);
        let shared_tls = words.clone().find_map(|word| word.strip_prefix(SHARED_TLS)).map(str::to_owned);
        let mut ips = [None; 2];
        for ip in words.filter_map(|word| word.parse::<IpAddr>().ok()) {
            ips[Family::of(ip)].get_or_insert(ip);
        }
        Some(Self { host, udp_port, tcp_port, tls_port, shared_tls, ips })
    }

    /// The address of a family at which clients reach the server over a transport.
    pub(super) fn address(&self, family: Family, transport: Transport) -> Option<SocketAddr> {
        let port = match transport {
            Transport::Udp => Some(self.udp_port),
            Transport::Tcp => Some(self.tcp_port),
            Transport::Tls => self.tls_port,
        };
        Some(SocketAddr::new(self.ips[family]?, port?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_servers_are_read_also_with_words_of_later_releases() {
        let ips = ["203.0.113.7", "2001:db8::7"].map(|ip| Some(ip.parse().unwrap()));
        let info = ServerInfo {
            host: "turn.example".into(),
            udp_port: 3478,
            tcp_port: 3479,
            tls_port: Some(5349),
            shared_tls: None,
            ips,
        };
        let text = "turn.example 3478 3479 5349 203.0.113.7 2001:db8::7";
        assert_eq!(info.to_text(), text);
        assert_eq!(ServerInfo::parse(&format!("{text} dtls=5350")), Some(info.clone()));
        let shared = ServerInfo { shared_tls: Some("relay.example:443".into()), ..info.clone() };
        assert_eq!(shared.to_text(), format!("{text} turns=relay.example:443"));
        assert_eq!(ServerInfo::parse(&shared.to_text()), Some(shared));
        let plain = ServerInfo { tls_port: None, ips: [None, ips[1]], ..info };
        assert_eq!(ServerInfo::parse(&plain.to_text()), Some(plain));
        for bad in ["", " 1 2 3", "turn.example", "turn.example 1", "turn.example 1 x 0", "turn.example 70000 1 0"] {
            assert_eq!(ServerInfo::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn each_transport_has_its_port_and_each_family_its_address() {
        let info = ServerInfo::parse("turn.example 1 2 0 203.0.113.7").unwrap();
        let address = |family, transport| info.address(family, transport).map(|address| address.to_string());
        assert_eq!(address(Family::V4, Transport::Udp).as_deref(), Some("203.0.113.7:1"));
        assert_eq!(address(Family::V4, Transport::Tcp).as_deref(), Some("203.0.113.7:2"));
        assert_eq!((address(Family::V4, Transport::Tls), address(Family::V6, Transport::Udp)), (None, None));
    }
}
