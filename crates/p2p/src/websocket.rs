//! A peer's WebSocket as a stream of bytes, on the ports of libp2p and on the TLS port for clients.
//!
//! The crate libp2p-websocket only dials here, because it cannot take over a connection that something else has accepted.
//!
//! The HTTP request of the handshake (RFC 6455, section 4.2) is answered here too. Proxies make it long: a browser behind
//! Cloudflare and ingress-nginx sends 36 headers. The libraries have limits of their own, and close the connection
//! without an answer.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::refusal::ConnectionRefusal;
use waystation_observe::metrics::Metrics;
use waystation_runtime::listener::Socket;
pub use waystation_runtime::websocket::{MAX_MESSAGE_BYTES, WebSocket};

/// Maximum number of headers, the same as on the port for clients.
const MAX_HEADERS: usize = 100;

/// Maximum length of the request, the same as on the port for clients.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// The end of an HTTP request without a body.
const END: &[u8] = b"\r\n\r\n";

/// Time-out for a client to read the answer to a request that is refused.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a request is refused. The client gets the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RequestError {
    #[error("A request may have {MAX_HEADERS} headers and {MAX_REQUEST_BYTES} bytes at most.")]
    TooLong,
    #[error("This port is for libp2p peers, and answers only WebSocket handshakes of version 13.")]
    NoHandshake,
}

/// Reads the request of a client and answers it.
///
/// # Errors
/// `InvalidData` if the request is refused, or the connection's own error.
pub async fn accept(mut tcp: TcpStream, metrics: &Metrics) -> io::Result<WebSocket> {
    let request = read(&mut tcp).await?;
    match parse(&request) {
        Ok((key, rest)) => {
            let head = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n";
            tcp.write_all(format!("{head}Sec-WebSocket-Accept: {}\r\n\r\n", derive_accept_key(key)).as_bytes()).await?;
            Ok(WebSocket::after_handshake(Socket::Left(tcp), rest.to_vec()).await)
        }
        Err(error) => {
            let (refusal, status) = match error {
                RequestError::TooLong => (ConnectionRefusal::Headers, "431 Request Header Fields Too Large"),
                RequestError::NoHandshake => (ConnectionRefusal::NoWebSocket, "400 Bad Request"),
            };
            metrics.refuse(&metrics.p2p.connections_refused, &refusal, None);
            // A time-out or error here means that the client is gone.
            drop(tokio::time::timeout(REFUSAL_TIMEOUT, refuse(&mut tcp, status, format!("{error}\n"))).await);
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
    }
}

/// Reads until a request is complete or too long.
async fn read(tcp: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    let mut buffer = vec![0; 4096];
    loop {
        let length = tcp.read(&mut buffer).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The end marker may be split across two reads.
        let searched = request.len().saturating_sub(END.len() - 1);
        request.extend_from_slice(&buffer[..length]);
        let is_complete = request[searched..].windows(END.len()).any(|bytes| bytes == END);
        if is_complete || request.len() > MAX_REQUEST_BYTES {
            return Ok(request);
        }
    }
}

/// Sends a response, then reads until the client closes. Closing with unread bytes would reset the connection, and the
/// client could lose the response.
async fn refuse(tcp: &mut TcpStream, status: &str, text: String) -> io::Result<()> {
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nConnection: close\r\n");
    tcp.write_all(format!("{head}Content-Length: {}\r\n\r\n{text}", text.len()).as_bytes()).await?;
    tcp.shutdown().await?;
    tokio::io::copy(tcp, &mut tokio::io::sink()).await.map(drop)
}

/// Returns the key of a handshake, and the bytes after the request.
fn parse(bytes: &[u8]) -> Result<(&[u8], &[u8]), RequestError> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let length = match request.parse(bytes) {
        Ok(httparse::Status::Complete(length)) if length <= MAX_REQUEST_BYTES => length,
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(RequestError::TooLong),
        Err(_) => return Err(RequestError::NoHandshake),
    };
    let values = |name: &'static str| {
        request.headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
    };
    let lists = |name, wanted: &str| {
        let mut items = values(name).flat_map(|value| value.split(|byte| *byte == b','));
        items.any(|item| item.trim_ascii().eq_ignore_ascii_case(wanted.as_bytes()))
    };
    let is_handshake =
        request.method == Some("GET") && lists("upgrade", "websocket") && lists("sec-websocket-version", "13");
    let key = values("sec-websocket-key").next().filter(|_| is_handshake).ok_or(RequestError::NoHandshake)?;
    Ok((key, &bytes[length..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A handshake with five headers, and `more` others.
    fn request(more: usize) -> String {
        let more: String = (0..more).map(|number| format!("X-{number}: {number}\r\n")).collect();
        format!(
            "GET / HTTP/1.1\r\nhost: x\r\n{more}Upgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
             Sec-WebSocket-Version: 13\r\nsec-websocket-key: key\r\n\r\n"
        )
    }

    #[test]
    fn a_handshake_may_have_many_headers() {
        let longest = format!("{}rest", request(MAX_HEADERS - 5));
        assert_eq!(parse(longest.as_bytes()), Ok((&b"key"[..], &b"rest"[..])));
        assert_eq!(parse(request(MAX_HEADERS - 4).as_bytes()), Err(RequestError::TooLong));
        let long = format!("GET / HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(MAX_REQUEST_BYTES));
        assert_eq!(parse(long.as_bytes()), Err(RequestError::TooLong));
    }

    #[test]
    fn other_requests_are_no_handshakes() {
        for (part, other) in
            [("GET", "GO"), ("Upgrade: WebSocket", "Upgrade: h2c"), ("13", "8"), ("-key", ""), (" /", "\0")]
        {
            assert_eq!(parse(request(0).replace(part, other).as_bytes()), Err(RequestError::NoHandshake), "{part}");
        }
    }

    proptest! {
        #[test]
        fn other_headers_change_nothing(name in "X-[a-z]{1,9}", value in "[ -~]{0,99}") {
            let whole = request(0).replacen("\r\n", &format!("\r\n{name}: {value}\r\n"), 1);
            prop_assert_eq!(parse(whole.as_bytes()), Ok((&b"key"[..], &b""[..])));
        }

        #[test]
        fn no_request_makes_the_parser_panic(bytes: Vec<u8>) {
            let _is_handshake = parse(&[b"GET / HTTP/1.1\r\n", &bytes[..]].concat()).is_ok();
        }
    }
}
