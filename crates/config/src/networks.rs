//! Reads lists of addresses, networks and ranges. All settings with such a list use this reader.

use ipnet::IpNet;

use super::parse::{MIN_SECRET_BYTES, items};
use waystation_security::address_range::AddressRange;

/// Most bytes of an entry that an error shows: two full IPv6 addresses, and some mistakes.
const MAX_SHOWN_BYTES: usize = 100;

fn ranges(text: &str) -> Option<Vec<AddressRange>> {
    items(text).map(|item| item.parse().ok()).collect()
}

/// Parses a list into networks; a range becomes several.
pub(super) fn networks(text: &str) -> Option<Vec<IpNet>> {
    Some(ranges(text)?.into_iter().flat_map(|range| range.to_canonical().networks()).collect())
}

/// Parses a list of TURN peers. A range stays whole, because the narrowest entry wins.
pub(super) fn peers(text: &str) -> Option<Vec<AddressRange>> {
    // Guides for coturn deny this block to close the mapped spelling. In IPv4 it would close the whole internet.
    let canonical = |range: AddressRange| if range == AddressRange::ALL_MAPPED { range } else { range.to_canonical() };
    Some(ranges(text)?.into_iter().map(canonical).collect())
}

/// Names the first invalid entry of a list by its number, and by its text unless that may be a secret.
pub(super) fn invalid_entry(text: &str) -> Option<String> {
    let (number, entry) = (1..).zip(items(text)).find(|(_, item)| item.parse::<AddressRange>().is_err())?;
    let is_of_address = |c: char| c.is_ascii_hexdigit() || ".:/-[]".contains(c);
    let is_like_address =
        entry.len() <= MAX_SHOWN_BYTES && entry.contains(['.', ':']) && entry.chars().all(is_of_address);
    let is_shown = is_like_address || (text.len() < MIN_SECRET_BYTES && !entry.contains(['@', '?', '#']));
    Some(if is_shown { format!("entry {number}, {entry:?},") } else { format!("entry {number}") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    const LISTS: [&str; 3] = ["RELAY_TRUSTED_PROXIES", "RELAY_TURN_ALLOWED_PEERS", "RELAY_TURN_DENIED_PEERS"];

    #[test]
    fn every_list_takes_ranges_and_mapped_networks() {
        let list = "10.20.0.0 - 10.20.255.255 ::ffff:192.168.0.0/112; ::ffff:127.0.0.1";
        let config = Config::from_pairs(LISTS.map(|name| (name, list))).unwrap();
        let server = config.turn.server.unwrap();
        let expected = ["10.20.0.0/16", "192.168.0.0/16", "127.0.0.1/32"].map(|text| text.parse::<IpNet>().unwrap());
        assert_eq!(config.trusted_proxies, expected);
        for peers in [server.allowed_peers, server.denied_peers] {
            assert_eq!(peers, expected.map(AddressRange::from));
        }
    }

    #[test]
    fn an_error_names_the_entry() {
        for name in LISTS {
            let error = |list| Config::from_pairs([(name, list)]).unwrap_err().to_string();
            let text = error("10.0.0.0/8, 10.20.9.50-10.20.9.1, ::1");
            assert!(text.contains(name) && text.contains("entry 2, \"10.20.9.50-10.20.9.1\","), "{text}");
            let text = error("10.0.0.0/8 ::1 a-secret-by-mistake");
            assert!(text.contains("entry 3 ") && !text.contains("mistake"), "{text}");
        }
    }

    #[test]
    fn a_range_of_peers_stays_whole_and_the_mapped_block_stays_ipv6() {
        let ranges = peers("::ffff:0.0.0.0-::ffff:255.255.255.255,10.0.0.1-10.0.0.50").unwrap();
        assert_eq!((ranges.len(), ranges[0], ranges[1].width()), (2, AddressRange::ALL_MAPPED, 49));
    }
}
