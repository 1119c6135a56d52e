//! IP addresses in multiaddresses.

use std::net::IpAddr;

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

/// The IP address in a multiaddress. `None` if there is none, and also if there are several: libp2p dials the last one,
/// whatever is before it.
pub fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    let mut all = address.iter().filter_map(|part| match part {
        Protocol::Ip4(v4) => Some(IpAddr::V4(v4)),
        Protocol::Ip6(v6) => Some(IpAddr::V6(v6)),
        _ => None,
    });
    all.next().filter(|_| all.next().is_none())
}
