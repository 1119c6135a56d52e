//! Addresses for connections between programs on this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Whether this machine has IPv6. If it has any IPv6 address, it has that of loopback.
#[must_use]
pub fn has_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// The address at which a program on this machine reaches a port that listens on `listen`. A port on the unspecified
/// IPv6 address also accepts IPv4, which is all that many containers have.
#[must_use]
pub fn reached_from_here(listen: SocketAddr) -> SocketAddr {
    reached(listen, has_ipv6)
}

fn reached(listen: SocketAddr, has_ipv6: impl FnOnce() -> bool) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V6(ip) if ip.is_unspecified() && has_ipv6() => Ipv6Addr::LOCALHOST.into(),
        ip if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_all_addresses_is_reached_on_loopback() {
        for (listen, ipv6, expected) in [
            ("0.0.0.0:80", true, "127.0.0.1:80"),
            ("[::]:80", true, "[::1]:80"),
            ("[::]:80", false, "127.0.0.1:80"),
            ("10.0.0.1:80", false, "10.0.0.1:80"),
            ("[fd00::1]:80", true, "[fd00::1]:80"),
        ] {
            assert_eq!(reached(listen.parse().unwrap(), || ipv6).to_string(), expected, "{listen}");
        }
    }
}
