//! Decides which peers clients may reach. Clients of this server send from inside its network, so all special addresses
//! are denied unless the operator allows them.
//!
//! An address is checked in its canonical form: `::ffff:127.0.0.1`, `64:ff9b::7f00:1` and `2002:7f00:1::` lead to
//! loopback.

use std::net::IpAddr;

use waystation_config::TurnServerConfig;
use waystation_domain::address::{canonical, is_global};
use waystation_security::address_range::AddressRange;

use super::refusal::TurnRefusal;

/// The peers that clients may reach. Of the entries that have an address, the narrowest one decides. If an allowed and a
/// denied one are equally narrow, the address is denied.
#[derive(Debug, Clone, Default)]
pub struct PeerFilter {
    /// Addresses that are allowed, also if they are special.
    pub allowed: Vec<AddressRange>,
    /// Addresses that are denied.
    pub denied: Vec<AddressRange>,
}

impl PeerFilter {
    /// The filter of the operator's lists.
    #[must_use]
    pub fn new(config: &TurnServerConfig) -> Self {
        Self { allowed: config.allowed_peers.clone(), denied: config.denied_peers.clone() }
    }

    /// Whether a client may reach a peer at this address.
    #[must_use]
    pub fn allows(&self, ip: IpAddr) -> bool {
        self.check(ip).is_ok()
    }

    /// Checks that a client may reach a peer at this address.
    pub(super) fn check(&self, ip: IpAddr) -> Result<(), TurnRefusal> {
        let canonical = canonical(ip);
        let narrowest = |list: &[AddressRange]| {
            list.iter().filter(|range| range.contains(canonical) || range.contains(ip)).map(AddressRange::width).min()
        };
        match (narrowest(&self.allowed), narrowest(&self.denied)) {
            (Some(allowed), Some(denied)) if allowed < denied => Ok(()),
            (_, Some(_)) => Err(TurnRefusal::PeerDenied),
            (None, None) if !is_global(canonical) => Err(TurnRefusal::PeerNotAllowed),
            (_, None) => Ok(()),
        }
    }

    /// Whether the address is allowed by an entry of its own. Only such an entry opens an address of a node's machine,
    /// because whoever allows a network seldom thinks of the services on the node itself.
    pub(super) fn allows_by_itself(&self, ip: IpAddr) -> bool {
        self.allowed.iter().any(|range| range.width() == 0 && range.contains(ip)) && self.allows(ip)
    }

    /// Whether the address is denied by an entry of its own.
    pub(super) fn denies_by_itself(&self, ip: IpAddr) -> bool {
        self.denied.iter().any(|range| range.width() == 0 && range.contains(ip))
    }

    /// The addresses that have an entry of their own among the allowed ones.
    pub(super) fn single_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let single = self.allowed.iter().filter(|range| range.width() == 0);
        single.flat_map(AddressRange::networks).map(|network| network.addr())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::prelude::*;

    use super::*;
    use waystation_config::Config;

    fn allows(filter: &PeerFilter, ip: &str) -> bool {
        filter.allows(ip.parse().unwrap())
    }

    #[test]
    fn special_addresses_are_denied_in_every_spelling() {
        let filter = PeerFilter::default();
        for special in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "169.254.169.254",
            "172.31.0.1",
            "192.168.1.1",
            "192.31.196.1",
            "192.175.48.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::7f00:1",
            "::ffff:127.0.0.1",
            "::ffff:169.254.169.254",
            "64:ff9b::10.0.0.1",
            "2002:7f00:1::",
            "2002:c0a8:101::1",
            "fc00::1",
            "fe80::1",
            "ff02::1",
            "fec0::1",
            "2001:db8::1",
            "100::1",
            "2001:4:112::1",
            "2620:4f:8000::1",
        ] {
            assert!(!allows(&filter, special), "{special}");
        }
        for global in ["1.1.1.1", "8.8.8.8", "::ffff:8.8.8.8", "64:ff9b::8.8.8.8", "2606:4700:4700::1111"] {
            assert!(allows(&filter, global), "{global}");
        }
    }

    fn filter(allowed: &str, denied: &str) -> PeerFilter {
        let lists = [("RELAY_TURN_ALLOWED_PEERS", allowed), ("RELAY_TURN_DENIED_PEERS", denied)];
        PeerFilter::new(&Config::from_pairs(lists).unwrap().turn.server.unwrap())
    }

    #[test]
    fn denied_networks_win_over_wider_allowed_and_public_ones() {
        let filter = filter("10.0.0.0/8", "10.1.0.0/16,8.8.8.0/24");
        assert!(allows(&filter, "10.2.0.1") && allows(&filter, "::ffff:10.2.0.1") && allows(&filter, "1.1.1.1"));
        assert!(!allows(&filter, "10.1.0.1") && !allows(&filter, "64:ff9b::10.1.0.1") && !allows(&filter, "8.8.8.8"));
        assert!(!allows(&filter, "192.168.0.1"));
    }

    #[test]
    fn the_narrowest_entry_wins() {
        let filter = filter("198.51.100.20,10.0.0.1-10.0.0.254,10.1.0.0/16", "0.0.0.0/0,::/0,10.0.0.0/30,10.1.0.0/16");
        assert!(allows(&filter, "198.51.100.20") && allows(&filter, "10.0.0.4"));
        for denied in ["198.51.100.21", "8.8.8.8", "2606:4700::1", "10.0.0.1", "10.1.0.1"] {
            assert!(!allows(&filter, denied), "{denied}");
        }
        let is_by_itself = |ip: &str| filter.allows_by_itself(ip.parse().unwrap());
        assert!(is_by_itself("198.51.100.20") && !is_by_itself("10.0.0.254"));
    }

    #[test]
    fn denying_the_mapped_spelling_leaves_ipv4_open() {
        let filter = filter("", "::ffff:0.0.0.0-::ffff:255.255.255.255");
        assert!(allows(&filter, "8.8.8.8") && !allows(&filter, "::ffff:8.8.8.8"));
    }

    proptest! {
        #[test]
        fn all_forms_of_an_address_are_treated_alike(octets: [u8; 4]) {
            let filter = PeerFilter::default();
            let v4 = Ipv4Addr::from(octets);
            let expected = filter.allows(v4.into());
            let nat64 = Ipv6Addr::from(u128::from(Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0)) | u128::from(u32::from(v4)));
            prop_assert_eq!(filter.allows(v4.to_ipv6_mapped().into()), expected);
            prop_assert_eq!(filter.allows(nat64.into()), expected);
        }
    }
}
