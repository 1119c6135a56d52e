//! The addresses of this machine's network interfaces. Datagrams to them reach the machine's own ports.

use std::collections::HashSet;
use std::net::IpAddr;

use foldhash::fast::RandomState;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::SockaddrIn6;

/// Addresses of this machine. Each datagram for a peer is checked against them, so the hash is a fast one.
pub type OwnIps = HashSet<IpAddr, RandomState>;

/// Reads the addresses of all interfaces. They include the address of each IPv6 network without a host part, because a
/// machine that forwards packets has that one too (RFC 4291, section 2.6.1).
pub fn ips() -> nix::Result<OwnIps> {
    let mut ips = OwnIps::default();
    for InterfaceAddress { address, netmask, .. } in getifaddrs()? {
        let Some(address) = address else { continue };
        ips.extend(address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip())));
        if let Some(ip) = address.as_sockaddr_in6().map(SockaddrIn6::ip) {
            let mask = netmask.and_then(|mask| mask.as_sockaddr_in6().map(SockaddrIn6::ip));
            ips.insert(ip.into());
            ips.extend(mask.map(|mask| IpAddr::from(ip & mask)));
        }
    }
    Ok(ips)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_an_interface_is_found_and_not_all_of_its_network() {
        let ips = ips().unwrap();
        assert!(ips.contains(&IpAddr::from([127, 0, 0, 1])) && !ips.contains(&IpAddr::from([127, 0, 0, 2])), "{ips:?}");
    }
}
