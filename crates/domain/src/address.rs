//! IP addresses: the key of limits per address, and which addresses are global.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// An address as rate limits and quotas count it: an IPv4 address, or the /64 network of an IPv6 address.
///
/// An IPv6 subscriber owns at least a /64, so a key for each address would limit nothing. An IPv4 address mapped into
/// IPv6 has the key of the IPv4 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AddressKey(IpAddr);

impl AddressKey {
    /// The key shared by all addresses that are not tracked because the table is full. No client has it: the
    /// unspecified address is no source address (RFC 1122, section 3.2.1.3).
    pub const OVERFLOW: Self = Self(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

    /// The key of an admitted user, who counts in place of an address. It is the subject's digest in the form of a
    /// multicast address, which is no source address either (RFC 4291, section 2.7).
    #[must_use]
    pub fn of_subject(mut digest: [u8; 16]) -> Self {
        digest[0] = 0xff;
        Self(digest.into())
    }
}

impl From<IpAddr> for AddressKey {
    fn from(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            v4 @ IpAddr::V4(_) => v4,
            IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64))),
        })
    }
}

impl fmt::Display for AddressKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Whether an IP address is that of an internet host, by IANA's registries of special-purpose addresses (RFC 6890).
///
/// Addresses of protocols and services do not count, even if the registries call them globally reachable: no peer has
/// one, and the nearest server that answers there may be in the network of this node. So 192.0.0.0/24 and 2001::/23 are
/// excluded as a whole, and the networks of AS112 (RFC 7534 and RFC 7535) and AMT (RFC 7450) as well. NAT64 and 6to4
/// addresses (64:ff9b::/96, 2002::/16) do not count either, because they may lead to private IPv4 addresses.
#[must_use]
pub fn is_global(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(v4) => !matches!(
            v4.octets(),
            [0 | 10 | 127 | 224..=255, ..]
                | [100, 64..=127, ..]
                | [169, 254, ..]
                | [172, 16..=31, ..]
                | [192, 0, 0 | 2, _]
                | [192, 31, 196, _]
                | [192, 52, 193, _]
                | [192, 88, 99, _]
                | [192, 168, ..]
                | [192, 175, 48, _]
                | [198, 18 | 19, ..]
                | [198, 51, 100, _]
                | [203, 0, 113, _]
        ),
        IpAddr::V6(v6) => match v6.segments() {
            [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x2002, ..] | [0x2620, 0x4f, 0x8000, ..] | [0x3fff, 0..=0xfff, ..] => {
                false
            }
            [first, ..] => matches!(first, 0x2000..=0x3fff),
        },
    }
}

/// The IPv4 address to which an IPv6 address leads, if it leads to one.
#[must_use]
pub fn canonical(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(v6) = ip.to_canonical() else { return ip.to_canonical() };
    match v6.segments() {
        // NAT64 (RFC 6052), 6to4 (RFC 3056), and the deprecated IPv4-compatible form, which some systems still route.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..]
        | [0, 0, 0, 0, 0, 0, high @ 0x100..=0xffff, low] => {
            let ([a, b], [c, d]) = (high.to_be_bytes(), low.to_be_bytes());
            IpAddr::from([a, b, c, d])
        }
        _ => v6.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(address: &str) -> AddressKey {
        AddressKey::from(address.parse::<IpAddr>().unwrap())
    }

    #[test]
    fn ipv6_counts_by_its_network_and_ipv4_by_its_address() {
        assert_eq!(key("2001:db8:1:2::1"), key("2001:db8:1:2:ffff::9"));
        assert_ne!(key("2001:db8:1:2::1"), key("2001:db8:1:3::1"));
        assert_ne!(key("192.0.2.1"), key("192.0.2.2"));
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
    }

    #[test]
    fn special_purpose_addresses_are_not_global() {
        let is_global = |ip: &str| is_global(ip.parse().unwrap());
        for special in [
            "0.0.0.1",
            "10.0.0.1",
            "100.127.255.255",
            "127.0.0.1",
            "169.254.0.1",
            "172.31.255.255",
            "192.0.0.1",
            "192.0.2.1",
            "192.31.196.1",
            "192.52.193.1",
            "192.88.99.1",
            "192.168.0.1",
            "192.175.48.1",
            "198.19.255.255",
            "198.51.100.1",
            "203.0.113.1",
            "224.0.0.1",
            "255.255.255.255",
            "::1",
            "::ffff:10.0.0.1",
            "64:ff9b::808:808",
            "2001::1",
            "2001:4:112::1",
            "2001:1ff::1",
            "2001:db8::1",
            "2002:a00:1::1",
            "2620:4f:8000::1",
            "3fff:fff::1",
            "5f00::1",
            "fc00::1",
            "fe80::1",
            "ff02::1",
        ] {
            assert!(!is_global(special), "{special}");
        }
        for global in [
            "1.1.1.1",
            "100.128.0.1",
            "172.32.0.1",
            "192.0.1.1",
            "192.175.49.1",
            "198.20.0.1",
            "223.255.255.255",
            "::ffff:8.8.8.8",
            "2001:200::1",
            "2606:4700::1",
            "2620:4f:8001::1",
            "3fff:1000::1",
        ] {
            assert!(is_global(global), "{global}");
        }
    }
}
