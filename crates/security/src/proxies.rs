//! Determines a client's address behind trusted proxies.
//!
//! Only trusted proxies are believed, and only one header is read, because a proxy passes on the headers that it does
//! not write itself. `X-Forwarded-For` and `Forwarded` (RFC 7239) are read from the right, where the nearest proxy
//! appends, up to the first address that is not trusted: that is the client. Everything further left was sent by the
//! client and may be forged.

use std::net::{IpAddr, SocketAddr};

use http::header::{FORWARDED, HeaderMap, HeaderName};
use ipnet::IpNet;

static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Most proxies in a chain that are followed; real chains have two or three.
const MAX_HOPS: usize = 16;

/// The trusted proxies in front of this node.
#[derive(Debug, Clone, Default)]
pub struct TrustedProxies {
    /// Their networks.
    pub networks: Vec<IpNet>,
    /// The only header that is read, such as `X-Real-IP`; `None`: `X-Forwarded-For`.
    pub header: Option<HeaderName>,
}

/// Returns whether a request claims to have passed a proxy.
#[must_use]
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(&X_FORWARDED_FOR) || headers.contains_key(FORWARDED)
}

impl TrustedProxies {
    /// Returns whether `address` belongs to a trusted proxy.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.networks.iter().any(|net| net.contains(&address))
    }

    /// Returns the client's address: `peer`, unless that is a trusted proxy; then the address that the proxies report.
    ///
    /// If the header is malformed, this is the address of the last trusted hop.
    #[must_use]
    pub fn client_ip(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let peer = peer.to_canonical();
        if !self.contains(peer) {
            return peer;
        }
        match self.header.as_ref().unwrap_or(&X_FORWARDED_FOR) {
            name if name == X_FORWARDED_FOR => self.walk(peer, headers, name, parse_address),
            name if name == FORWARDED => self.walk(peer, headers, name, parse_forwarded),
            name => {
                let value = headers.get_all(name).iter().next_back().and_then(|value| value.to_str().ok());
                value.and_then(|text| parse_address(text.trim())).unwrap_or(peer)
            }
        }
    }

    fn walk(&self, peer: IpAddr, headers: &HeaderMap, name: &HeaderName, parse: fn(&str) -> Option<IpAddr>) -> IpAddr {
        // Split at every comma, even inside quotes: an unclosed quote from the client must not hide the address that
        // the proxy has appended. Nor must bytes that are not text.
        let values: Vec<_> = headers.get_all(name).iter().collect();
        let hops = values.iter().rev().flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
        let mut client = peer;
        for hop in hops.take(MAX_HOPS) {
            if !self.contains(client) {
                break;
            }
            match parse(String::from_utf8_lossy(hop).trim()) {
                Some(address) => client = address,
                None => break,
            }
        }
        client
    }
}

/// Parses the `for` parameter of one element of `Forwarded`.
fn parse_forwarded(element: &str) -> Option<IpAddr> {
    let node = element.split(';').find_map(|pair| {
        let (name, value) = pair.trim().split_once('=')?;
        name.trim().eq_ignore_ascii_case("for").then(|| value.trim())
    })?;
    parse_address(node.strip_prefix('"').and_then(|node| node.strip_suffix('"')).unwrap_or(node))
}

/// Parses an address, with or without a port, IPv6 with or without brackets.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = bare.parse::<IpAddr>().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()))?;
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

    fn client(peer: &str, headers: &[(HeaderName, &str)]) -> String {
        client_by(None, peer, headers)
    }

    fn client_by(header: Option<&'static str>, peer: &str, headers: &[(HeaderName, &str)]) -> String {
        let networks = vec!["10.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()];
        let proxies = TrustedProxies { networks, header: header.map(HeaderName::from_static) };
        let headers =
            headers.iter().map(|(n, v)| (n.clone(), HeaderValue::from_bytes(v.as_bytes()).unwrap())).collect();
        proxies.client_ip(peer.parse().unwrap(), &headers).to_string()
    }

    fn xff(peer: &str, value: &str) -> String {
        client(peer, &[(X_FORWARDED_FOR, value)])
    }

    fn forwarded(peer: &str, value: &str) -> String {
        client_by(Some("forwarded"), peer, &[(FORWARDED, value)])
    }

    #[test]
    fn headers_of_untrusted_peers_are_ignored() {
        assert_eq!(xff("192.0.2.1", "198.51.100.7"), "192.0.2.1");
        assert_eq!(forwarded("192.0.2.1", "for=198.51.100.7"), "192.0.2.1");
    }

    #[test]
    fn the_walk_ends_at_the_first_hop_that_is_not_trusted() {
        assert_eq!(xff("10.0.0.1", "203.0.113.9, 198.51.100.7, 10.0.0.2"), "198.51.100.7");
        assert_eq!(xff("::ffff:10.0.0.1", "198.51.100.7"), "198.51.100.7");
        assert_eq!(xff("10.0.0.1", "10.0.0.3, 10.0.0.2"), "10.0.0.3");
    }

    #[test]
    fn a_header_that_is_not_named_is_the_clients_own_word() {
        let headers = [(X_FORWARDED_FOR, "203.0.113.9"), (FORWARDED, "for=192.0.2.9")];
        assert_eq!(client("10.0.0.1", &headers), "203.0.113.9");
        assert_eq!(client("10.0.0.1", &headers[1..]), "10.0.0.1");
    }

    #[test]
    fn a_header_that_is_named_counts_alone_and_only_from_a_proxy() {
        let real = HeaderName::from_static("x-real-ip");
        let headers = [(real.clone(), "198.51.100.7"), (X_FORWARDED_FOR, "203.0.113.9")];
        assert_eq!(client_by(Some("x-real-ip"), "10.0.0.1", &headers), "198.51.100.7");
        assert_eq!(client_by(Some("x-real-ip"), "192.0.2.1", &headers), "192.0.2.1");
        assert_eq!(client_by(Some("x-real-ip"), "10.0.0.1", &headers[1..]), "10.0.0.1");
        let written_twice = [(real.clone(), "1.1.1.1"), (real, "198.51.100.7")];
        assert_eq!(client_by(Some("x-real-ip"), "10.0.0.1", &written_twice), "198.51.100.7", "the proxy's is the last");
    }

    #[test]
    fn a_list_that_is_named_counts_alone() {
        let headers = [(X_FORWARDED_FOR, "203.0.113.9, 198.51.100.7, 10.0.0.2"), (FORWARDED, "for=192.0.2.9")];
        assert_eq!(client_by(Some("x-forwarded-for"), "10.0.0.1", &headers), "198.51.100.7");
        assert_eq!(client_by(Some("forwarded"), "10.0.0.1", &headers), "192.0.2.9");
        assert_eq!(client_by(Some("x-forwarded-for"), "10.0.0.1", &headers[1..]), "10.0.0.1");
    }

    #[test]
    fn headers_on_several_lines_are_one_list() {
        let lines = [(X_FORWARDED_FOR, "203.0.113.9, 198.51.100.7"), (X_FORWARDED_FOR, "10.0.0.2")];
        assert_eq!(client("10.0.0.1", &lines), "198.51.100.7");
    }

    #[test]
    fn garbage_leads_to_the_last_trusted_hop() {
        assert_eq!(xff("10.0.0.1", "203.0.113.9, unknown, 10.0.0.2"), "10.0.0.2");
        assert_eq!(xff("10.0.0.1", ""), "10.0.0.1");
        assert_eq!(forwarded("10.0.0.1", "for=_hidden"), "10.0.0.1");
        assert_eq!(forwarded("10.0.0.1", "proto=https"), "10.0.0.1");
    }

    #[test]
    fn ports_brackets_and_quotes_are_understood() {
        assert_eq!(xff("10.0.0.1", "198.51.100.7:4711"), "198.51.100.7");
        assert_eq!(xff("10.0.0.1", "[2001:db8::1]:4711"), "2001:db8::1");
        assert_eq!(xff("fd00::1", "2001:db8::1"), "2001:db8::1");
        assert_eq!(forwarded("10.0.0.1", "For=\"[2001:db8::1]:4711\";proto=https;by=10.0.0.1"), "2001:db8::1");
        assert_eq!(forwarded("10.0.0.1", "for=\"open, for=198.51.100.7"), "198.51.100.7");
    }

    proptest! {
        #[test]
        fn a_client_cannot_override_the_address_that_the_proxy_appends(noise in "[ -~é]{0,80}") {
            prop_assert_eq!(xff("10.0.0.1", &format!("{noise},198.51.100.7")), "198.51.100.7");
            prop_assert_eq!(forwarded("10.0.0.1", &format!("{noise},for=198.51.100.7")), "198.51.100.7");
            prop_assert_eq!(xff("192.0.2.1", &noise), "192.0.2.1");
        }
    }
}
