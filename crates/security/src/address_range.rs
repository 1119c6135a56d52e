//! Ranges of IP addresses, which operators write as an address, as a network, or as `first-last`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Subnets, Ipv6Subnets};

/// The addresses from one to another of the same family, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressRange {
    first: IpAddr,
    last: IpAddr,
}

/// A text is no address, network or range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not an IP address, a network or a range")]
pub struct InvalidRange;

impl AddressRange {
    /// All IPv4 addresses in the mapped form, `::ffff:0:0/96`.
    pub const ALL_MAPPED: Self = Self {
        first: IpAddr::V6(Ipv4Addr::UNSPECIFIED.to_ipv6_mapped()),
        last: IpAddr::V6(Ipv4Addr::BROADCAST.to_ipv6_mapped()),
    };

    fn new(first: IpAddr, last: IpAddr) -> Option<Self> {
        (first.is_ipv4() == last.is_ipv4() && first <= last).then_some(Self { first, last })
    }

    /// The same range in IPv4, if it is written in the mapped form in which sockets for both families show addresses.
    #[must_use]
    pub fn to_canonical(self) -> Self {
        Self::new(self.first.to_canonical(), self.last.to_canonical()).unwrap_or(self)
    }

    /// Whether the range has this address, in the form in which it is given.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        (self.first..=self.last).contains(&ip)
    }

    /// The number of addresses after the first: 0 for one address by itself.
    #[must_use]
    pub fn width(&self) -> u128 {
        let number = |ip| match ip {
            IpAddr::V4(v4) => u128::from(v4.to_bits()),
            IpAddr::V6(v6) => v6.to_bits(),
        };
        number(self.last) - number(self.first)
    }

    /// The fewest networks that together have the same addresses.
    #[must_use]
    pub fn networks(&self) -> Vec<IpNet> {
        match (self.first, self.last) {
            (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
            (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect(),
            _ => Vec::new(),
        }
    }
}

impl From<IpNet> for AddressRange {
    fn from(network: IpNet) -> Self {
        Self { first: network.network(), last: network.broadcast() }
    }
}

impl FromStr for AddressRange {
    type Err = InvalidRange;

    fn from_str(text: &str) -> Result<Self, InvalidRange> {
        let range = match text.split_once('-') {
            Some((first, last)) => ip(first).zip(ip(last)).and_then(|(first, last)| Self::new(first, last)),
            None => network(text).map(Self::from),
        };
        range.ok_or(InvalidRange)
    }
}

/// Parses an address by itself, or with the length of a prefix or a netmask.
fn network(text: &str) -> Option<IpNet> {
    let Some((address, prefix)) = text.split_once('/') else { return ip(text).map(IpNet::from) };
    match prefix.parse() {
        Ok(bits) => IpNet::new(ip(address)?, bits).ok(),
        Err(_) => IpNet::with_netmask(ip(address)?, IpAddr::V4(prefix.parse().ok()?)).ok(),
    }
}

fn ip(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inside) => inside.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn networks(text: &str) -> Vec<String> {
        text.parse::<AddressRange>().unwrap().to_canonical().networks().iter().map(IpNet::to_string).collect()
    }

    #[test]
    fn a_network_has_many_spellings() {
        for text in [
            "10.0.0.0/8",
            "10.1.2.3/8",
            "10.0.0.0/255.0.0.0",
            "10.0.0.0-10.255.255.255",
            "10.0.0.0 - 10.255.255.255",
            "::ffff:10.0.0.0/104",
            "[::ffff:a00:0]/104",
            "::ffff:10.0.0.0-::ffff:10.255.255.255",
        ] {
            assert_eq!(networks(text), ["10.0.0.0/8"], "{text}");
        }
        assert_eq!(networks("10.0.0.1-10.0.0.3"), ["10.0.0.1/32", "10.0.0.2/31"]);
        assert_eq!(networks("fc00::-fdff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"), ["fc00::/7"]);
    }

    #[test]
    fn the_ends_of_each_family_belong_to_networks() {
        for text in ["0.0.0.0/0", "::/0", "255.255.255.255/32", "240.0.0.0/4", "ff00::/8", "::/128"] {
            assert_eq!(networks(text), [text]);
        }
    }

    #[test]
    fn a_range_rises_within_one_family() {
        for bad in ["10.0.0.2-10.0.0.1", "10.0.0.1-::1", "10.0.0.1-", "10.0.0.1-9", "10.0.0.0/33", "10.0.0.0/0.0.0.255"]
        {
            assert_eq!(bad.parse::<AddressRange>(), Err(InvalidRange), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_range_and_its_networks_have_the_same_addresses(one: Ipv4Addr, other: Ipv4Addr, third: IpAddr) {
            let range: AddressRange = format!("{}-{}", one.min(other), one.max(other)).parse().unwrap();
            for ip in [one.into(), other.into(), third] {
                prop_assert_eq!(range.contains(ip), range.networks().iter().any(|network| network.contains(&ip)));
            }
        }

        #[test]
        fn any_text_is_read_or_refused(text in r"[0-9a-f.:/\[\] -]{0,24}|\PC*") {
            if let Ok(range) = text.parse::<AddressRange>() {
                prop_assert!(!range.to_canonical().networks().is_empty());
            }
        }
    }
}
