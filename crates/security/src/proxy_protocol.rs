//! The PROXY protocol, versions 1 and 2: load balancers that forward TCP send the client's address at the start of a
//! connection. <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ppp::{HeaderResult, PartialResult, v1, v2};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

/// The first bytes of each version's header.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// Longest header: version 2 may carry names of a certificate besides the addresses.
const MAX_HEADER_BYTES: usize = 4096;

/// Longest header of version 1 (section 2.1).
const MAX_LINE_BYTES: usize = 107;

/// Interval of checks for the rest of a header.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Length of the fixed part of a header of version 2. It ends with the length of the rest.
const V2_FIXED_BYTES: usize = 16;

/// Version 2 with the command LOCAL, the byte after the signature.
const V2_LOCAL: u8 = 0x20;

/// How a port treats the header on connections of trusted proxies. A receiver must not guess whether there is one
/// (section 2): behind a proxy that sends none, a client could write its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Every connection begins with a header.
    Required,
    /// A header is believed if there is one.
    Optional,
    /// A header is removed, and not believed.
    Ignored,
    /// A connection with a header is refused.
    Refused,
}

/// The policy of each port (`RELAY_PROXY_PROTOCOL`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policies {
    /// The plain port and the TLS port for clients.
    pub clients: Policy,
    /// The TCP and WebSocket ports of libp2p.
    pub p2p: Policy,
    /// The TCP and TLS ports of TURN.
    pub turn: Policy,
}

/// Without the setting, no proxy that earlier releases have served is refused.
impl Default for Policies {
    fn default() -> Self {
        Self { clients: Policy::Optional, p2p: Policy::Ignored, turn: Policy::Refused }
    }
}

/// The source of a trusted proxy's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The proxy has named this client.
    Client(SocketAddr),
    /// The proxy names no client, as in its own health checks.
    Proxy,
    /// A header names a client, and the policy is [`Policy::Ignored`].
    Ignored,
}

impl Source {
    /// Returns the client's address, or `None` if that of the proxy counts.
    #[must_use]
    pub fn client(self) -> Option<SocketAddr> {
        if let Self::Client(client) = self { Some(client) } else { None }
    }
}

/// Why a trusted proxy's connection is not served.
#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    /// The policy is [`Policy::Required`], and the connection begins with other bytes.
    #[error("no header of the PROXY protocol, although RELAY_PROXY_PROTOCOL lists this port")]
    Missing,
    /// The policy is [`Policy::Refused`], and the connection begins with a header.
    #[error("a header of the PROXY protocol, although RELAY_PROXY_PROTOCOL does not list this port")]
    Unexpected,
    /// The header cannot be parsed.
    #[error("malformed header of the PROXY protocol")]
    Malformed,
    /// The connection has failed, or was silent until the timeout.
    #[error(transparent)]
    Connection(#[from] io::Error),
}

impl HeaderError {
    /// Returns whether the proxy's configuration and `RELAY_PROXY_PROTOCOL` disagree.
    #[must_use]
    pub fn is_mismatch(&self) -> bool {
        matches!(self, Self::Missing | Self::Unexpected)
    }
}

/// Reads the header at the start of a trusted proxy's connection as `policy` says, and no data after it. A connection
/// that ends without a byte, as a TCP health check does, is the proxy's own under every policy.
///
/// # Errors
/// [`HeaderError`].
pub async fn read(stream: &mut TcpStream, policy: Policy, timeout: Duration) -> Result<Source, HeaderError> {
    tokio::time::timeout(timeout, read_header(stream, policy)).await.map_err(io::Error::from)?
}

async fn read_header(stream: &mut TcpStream, policy: Policy) -> Result<Source, HeaderError> {
    let mut bytes = vec![0; MAX_HEADER_BYTES];
    loop {
        let length = stream.peek(&mut bytes).await?;
        match parse(&bytes[..length]) {
            Parsed::Nothing if policy == Policy::Required && length > 0 => return Err(HeaderError::Missing),
            Parsed::Nothing => return Ok(Source::Proxy),
            Parsed::Header(..) if policy == Policy::Refused => return Err(HeaderError::Unexpected),
            Parsed::Header(client, length) => {
                stream.read_exact(&mut bytes[..length]).await?;
                return Ok(match client {
                    Some(_) if policy == Policy::Ignored => Source::Ignored,
                    Some(client) => Source::Client(client),
                    None => Source::Proxy,
                });
            }
            Parsed::Part if length < bytes.len() => tokio::time::sleep(POLL_INTERVAL).await,
            Parsed::Part | Parsed::Malformed => return Err(HeaderError::Malformed),
        }
    }
}

/// The parsed start of a connection.
#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    /// No header of the PROXY protocol.
    Nothing,
    /// The start of a header, or bytes that may become one.
    Part,
    /// A header of this length, with the client's address.
    Header(Option<SocketAddr>, usize),
    /// A malformed header.
    Malformed,
}

fn parse(bytes: &[u8]) -> Parsed {
    let is_signed = SIGNATURES.iter().any(|signature| bytes.starts_with(signature));
    if !is_signed {
        let may_be = !bytes.is_empty() && SIGNATURES.iter().any(|signature| signature.starts_with(bytes));
        return if may_be { Parsed::Part } else { Parsed::Nothing };
    }
    // The parser rejects a port that has been received only in part, so it is given complete lines.
    let is_blocked = bytes.starts_with(SIGNATURES[0]) && !bytes.windows(2).any(|end| end == b"\r\n");
    if is_blocked {
        return if bytes.len() < MAX_LINE_BYTES { Parsed::Part } else { Parsed::Malformed };
    }
    // With LOCAL the family is ignored (section 2.2), but the parser demands the addresses of that family.
    if let Some([V2_LOCAL, _family, high, low, ..]) = bytes.strip_prefix(SIGNATURES[1]) {
        let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([*high, *low]));
        return if bytes.len() < length { Parsed::Part } else { Parsed::Header(None, length) };
    }
    let header = HeaderResult::parse(bytes);
    if header.is_incomplete() {
        return Parsed::Part;
    }
    let address = |ip: IpAddr, port| Some(SocketAddr::new(ip.to_canonical(), port));
    match header {
        HeaderResult::V1(Ok(header)) => {
            let client = match header.addresses {
                v1::Addresses::Tcp4(at) => address(at.source_address.into(), at.source_port),
                v1::Addresses::Tcp6(at) => address(at.source_address.into(), at.source_port),
                v1::Addresses::Unknown => None,
            };
            Parsed::Header(client, header.header.len())
        }
        HeaderResult::V2(Ok(header)) => {
            let client = match header.addresses {
                v2::Addresses::IPv4(at) => address(at.source_address.into(), at.source_port),
                v2::Addresses::IPv6(at) => address(at.source_address.into(), at.source_port),
                v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
            };
            Parsed::Header(client, header.header.len())
        }
        HeaderResult::V1(Err(_)) | HeaderResult::V2(Err(_)) => Parsed::Malformed,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    const ONE: &[u8] = b"PROXY TCP4 198.51.100.7 10.0.0.1 4711 8080\r\n";
    const TWO: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc6\x33\x64\x07\x0a\0\0\x01\x12\x67\x1f\x90";

    #[test]
    fn both_versions_name_the_client_and_end_where_the_request_begins() {
        let client = "198.51.100.7:4711".parse().ok();
        for header in [ONE, TWO] {
            let whole = [header, b"GET / HTTP/1.1\r\n"].concat();
            assert_eq!(parse(&whole), Parsed::Header(client, header.len()));
            for length in 1..header.len() {
                assert_eq!(parse(&header[..length]), Parsed::Part, "{length}");
            }
        }
    }

    #[test]
    fn a_connection_of_the_proxy_itself_names_no_client_whatever_its_family() {
        for family in [0x00, 0x11, 0x21, 0x31, 0xff] {
            for addresses in [&[][..], &TWO[16..]] {
                let header = [&TWO[..12], &[V2_LOCAL, family, 0, addresses.len() as u8], addresses].concat();
                assert_eq!(parse(&[&header, &b"GET"[..]].concat()), Parsed::Header(None, header.len()));
                assert_eq!(parse(&header[..header.len() - 1]), Parsed::Part);
            }
        }
        assert_eq!(parse(b"PROXY UNKNOWN\r\n"), Parsed::Header(None, 15));
    }

    /// Reads a connection that carries `bytes`. Returns its source, and the bytes that are left.
    async fn received(bytes: &[u8], policy: Policy) -> Result<(Source, Vec<u8>), HeaderError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        TcpStream::connect(listener.local_addr().unwrap()).await.unwrap().write_all(bytes).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let source = read(&mut stream, policy, Duration::from_secs(60)).await?;
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).await.unwrap();
        Ok((source, rest))
    }

    #[tokio::test]
    async fn the_policy_decides_whether_a_header_is_needed_and_believed() {
        let client = Source::Client("198.51.100.7:4711".parse().unwrap());
        let named = [ONE, b"GET"].concat();
        for (policy, source) in
            [(Policy::Required, client), (Policy::Optional, client), (Policy::Ignored, Source::Ignored)]
        {
            assert_eq!(received(&named, policy).await.unwrap(), (source, b"GET".to_vec()));
        }
        for policy in [Policy::Optional, Policy::Ignored, Policy::Refused] {
            assert_eq!(received(b"GET", policy).await.unwrap(), (Source::Proxy, b"GET".to_vec()));
        }
        assert!(matches!(received(&named, Policy::Refused).await, Err(HeaderError::Unexpected)));
        assert!(matches!(received(b"GET", Policy::Required).await, Err(HeaderError::Missing)));
        assert_eq!(received(b"", Policy::Required).await.unwrap().0, Source::Proxy, "a TCP health check");
    }

    #[test]
    fn a_request_is_no_header() {
        for request in [&b"GET / HTTP/1.1\r\n"[..], b"POST / HTTP/1.1", b"PRI * HTTP/2.0", b"\r\nGET /", b""] {
            assert_eq!(parse(request), Parsed::Nothing, "{request:?}");
        }
        assert_eq!(parse(b"PROXY TCP9 a b c d\r\n"), Parsed::Malformed);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(rest: Vec<u8>, version in 0..2usize) {
            for bytes in [rest.clone(), [SIGNATURES[version], &rest].concat()] {
                if let Parsed::Header(_, length) = parse(&bytes) {
                    prop_assert!(length <= bytes.len());
                }
            }
        }
    }
}
