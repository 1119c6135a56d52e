//! URLs of federated clusters.

use std::fmt;
use std::net::IpAddr;

use http::Uri;

use super::parse;

/// The URL of a federated cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerUrl {
    /// `host:port`.
    pub address: String,
    /// Whether the scheme asks for TLS (`https` or `wss`).
    pub tls: bool,
    /// The path of the WebSocket for clusters, if the URL has one. It then leads to a client port.
    pub path: Option<String>,
}

impl fmt::Display for PeerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.address, self.path.as_deref().unwrap_or_default())
    }
}

impl PeerUrl {
    /// The path at which a client port accepts other clusters.
    #[doc(hidden)]
    pub const WEBSOCKET_PATH: &str = "/federation";

    /// Parses an `http`, `https`, `ws` or `wss` URL that has no path, or one that ends in `/federation`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let (tls, port) = match uri.scheme_str()? {
            "http" | "ws" => (false, 80),
            "https" | "wss" => (true, 443),
            _ => return None,
        };
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let path = Some(uri.path().trim_end_matches('/').to_owned()).filter(|path| !path.is_empty());
        let is_valid = path.as_ref().is_none_or(|path| path.ends_with(Self::WEBSOCKET_PATH)) && uri.query().is_none();
        let host = authority.host();
        parse::host(host.trim_start_matches('[').trim_end_matches(']')).filter(|_| is_valid)?;
        let port = authority.port_u16().unwrap_or(port);
        (port > 0).then(|| Self { address: format!("{host}:{port}"), tls, path })
    }

    /// Parses a list of such URLs.
    pub(super) fn parse_list(text: &str) -> Option<Vec<Self>> {
        parse::items(text).map(Self::parse).collect()
    }

    /// The host of the address, without the brackets of an IPv6 address.
    #[must_use]
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// The URL of the WebSocket for clusters. It omits a default port, which some proxies do not expect in `Host`.
    #[doc(hidden)]
    pub fn websocket(&self) -> String {
        let (scheme, port) = if self.tls { ("wss", ":443") } else { ("ws", ":80") };
        let host = self.address.strip_suffix(port).unwrap_or(&self.address);
        format!("{scheme}://{host}{}", self.path.as_deref().unwrap_or(Self::WEBSOCKET_PATH))
    }

    /// Whether the host is a loopback address or `localhost`; no name is looked up.
    pub(super) fn is_loopback(&self) -> bool {
        let host = self.host();
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_a_url_without_a_path_in_any_of_four_schemes() {
        for (text, address, tls) in [
            ("http://relay.example:7402", "relay.example:7402", false),
            ("https://relay.example", "relay.example:443", true),
            ("ws://127.0.0.1:1/", "127.0.0.1:1", false),
            ("wss://[::1]:2", "[::1]:2", true),
        ] {
            assert_eq!(PeerUrl::parse(text), Some(PeerUrl { address: address.to_owned(), tls, path: None }), "{text}");
        }
        for bad in
            ["relay.example:1", "ftp://a:1", "http://a:0", "http://a/path", "http://u@a", "http://", "http://a?q"]
        {
            assert_eq!(PeerUrl::parse(bad), None, "{bad}");
        }
    }
}
