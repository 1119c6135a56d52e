//! The URL of a relay, parsed as shipped DCP clients do. The JavaScript library reads it alike, and the test vectors
//! record how. It has the platform's parser, which would add tables of Unicode to every program here.

use std::fmt;
use std::str::FromStr;

/// Why a text is not the URL of a relay.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotAUrl {
    /// The scheme is missing or unknown.
    #[error("must begin with ws://, wss://, http:// or https://")]
    Scheme,
    /// The host is missing, or is not ASCII.
    #[error("must name a host, as in ws://127.0.0.1:8080; write an international name in its form with xn--")]
    Host,
    /// The URL has a user name or a password, which no relay asks for.
    #[error("must not have a user name or password")]
    Credentials,
    /// The port is no number from 0 to 65535.
    #[error("has a port that is no number up to 65535")]
    Port,
}

/// The base URL of a relay, with a path prefix if it has one; ends in neither `/` nor `/ws`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayUrl {
    is_tls: bool,
    authority: String,
    prefix: String,
    /// The query without its `?`. It may have a token, so reports leave it out.
    query: String,
}

impl RelayUrl {
    /// The WebSocket URL for vaults.
    #[must_use]
    pub fn vault(&self) -> String {
        format!("{self}/ws{}", self.token_query())
    }

    /// The WebSocket URL for agents.
    #[must_use]
    pub fn agent(&self) -> String {
        format!("{self}/ws-client{}", self.token_query())
    }

    /// The WebSocket URL for mailbox clients; any path that is not another route serves them. It keeps the whole
    /// query, by which a proxy may choose the relay.
    #[must_use]
    pub fn mailbox(&self) -> String {
        if self.query.is_empty() { format!("{self}/") } else { format!("{self}/?{}", self.query) }
    }

    fn token_query(&self) -> String {
        let token = self.query.split('&').find(|pair| pair.starts_with("access_token="));
        token.map(|pair| format!("?{pair}")).unwrap_or_default()
    }

    /// Whether the URL begins with `wss://` or `https://`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// `host:port` of the TCP connection; the port defaults to 80, or to 443 with TLS.
    #[must_use]
    pub fn authority(&self) -> String {
        match port_of(&self.authority) {
            Some(_) => self.authority.clone(),
            None => format!("{}:{}", self.authority, if self.is_tls { 443 } else { 80 }),
        }
    }
}

/// Returns the text behind the host. The colons before a bracket belong to an IPv6 address.
fn port_of(authority: &str) -> Option<&str> {
    authority.rsplit(']').next()?.split_once(':').map(|(_, port)| port)
}

/// Returns the host in lower case, with its port unless that is the scheme's own.
fn normal_authority(authority: &str, is_tls: bool) -> Result<String, NotAUrl> {
    if authority.contains('@') {
        return Err(NotAUrl::Credentials);
    }
    let port = port_of(authority);
    let host = authority[..authority.len() - port.map_or(0, |port| port.len() + 1)].to_ascii_lowercase();
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(NotAUrl::Host);
    }
    let Some(port) = port.filter(|port| !port.is_empty()) else { return Ok(host) };
    let number: u16 = port.parse().ok().filter(|_| !port.starts_with('+')).ok_or(NotAUrl::Port)?;
    let default = if is_tls { 443 } else { 80 };
    Ok(if number == default { host } else { format!("{host}:{number}") })
}

/// Resolves the segments `.` and `..` of a path, and escapes the others, as the URL Standard does.
fn normal_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split(['/', '\\']).skip(1) {
        match segment.to_ascii_lowercase().replace("%2e", ".").as_str() {
            "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(format!("/{}", escaped(segment, b"\"<>^`{}"))),
        }
    }
    segments.concat()
}

/// Percent-encodes the `reserved` bytes, and all that are not visible ASCII.
fn escaped(text: &str, reserved: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !reserved.contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

impl fmt::Display for RelayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_tls { "wss" } else { "ws" }, self.authority, self.prefix)
    }
}

impl FromStr for RelayUrl {
    type Err = NotAUrl;

    fn from_str(text: &str) -> Result<Self, NotAUrl> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(NotAUrl::Scheme)?;
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "ws" | "http" => false,
            "wss" | "https" => true,
            _ => return Err(NotAUrl::Scheme),
        };
        let rest = rest.split_once('#').map_or(rest, |(rest, _fragment)| rest);
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_at(rest.find(['/', '\\']).unwrap_or(rest.len()));
        let path = normal_path(path);
        let path = path.trim_end_matches('/');
        let path = path.strip_suffix("/ws-client").or_else(|| path.strip_suffix("/ws")).unwrap_or(path);
        Ok(Self {
            is_tls,
            authority: normal_authority(authority, is_tls)?,
            prefix: path.trim_end_matches('/').into(),
            query: escaped(query, b"\"<>'"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_urls_and_full_paths_mean_the_same_relay() {
        for text in
            ["ws://h:1", "http://h:1/", "ws://h:1/ws", "ws://h:1/ws-client", "HTTP://h:1/ws/", "ws://h:1/ws?x=1#y"]
        {
            let url: RelayUrl = text.parse().unwrap();
            assert_eq!((url.vault().as_str(), url.agent().as_str()), ("ws://h:1/ws", "ws://h:1/ws-client"), "{text}");
            assert_eq!(url.to_string(), "ws://h:1", "{text}");
        }
    }

    #[test]
    fn a_token_is_sent_but_not_shown() {
        let url: RelayUrl = "ws://h:1/ws?x=1&access_token=a.b.c".parse().unwrap();
        assert_eq!([url.agent(), url.to_string()], ["ws://h:1/ws-client?access_token=a.b.c", "ws://h:1"]);
    }

    #[test]
    fn a_path_prefix_is_kept() {
        let url: RelayUrl = "https://relay.example/dcp/ws".parse().unwrap();
        assert_eq!(url.agent(), "wss://relay.example/dcp/ws-client");
    }

    #[test]
    fn the_port_defaults_to_that_of_the_scheme_also_for_ipv6() {
        let authority = |text: &str| text.parse::<RelayUrl>().unwrap().authority();
        assert_eq!(authority("ws://h"), "h:80");
        assert_eq!(authority("https://h"), "h:443");
        assert_eq!(authority("ws://[::1]"), "[::1]:80");
        assert_eq!(authority("ws://[::1]:9"), "[::1]:9");
    }

    #[test]
    fn unsupported_urls_are_refused_with_the_reason() {
        assert_eq!("wss://user:pass@h".parse::<RelayUrl>(), Err(NotAUrl::Credentials));
        assert_eq!("ws://h:65536".parse::<RelayUrl>(), Err(NotAUrl::Port));
        assert_eq!("h:1".parse::<RelayUrl>(), Err(NotAUrl::Scheme));
        assert_eq!("ftp://h".parse::<RelayUrl>(), Err(NotAUrl::Scheme));
        assert_eq!("ws:///ws".parse::<RelayUrl>(), Err(NotAUrl::Host));
    }
}
