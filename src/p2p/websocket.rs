//! Reads the HTTP request of a WebSocket handshake, which proxies make long.
//!
//! libp2p's WebSocket library accepts 32 headers and 8 KiB, and closes the connection without an answer if there are
//! more. A browser behind Cloudflare and ingress-nginx sends 36 headers. So this module reads the request, and passes
//! only the headers that the library needs.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::observe::metrics::Metrics;

use super::read_filter::{Filtered, ReadFilter};
use super::refusal::ConnectionRefusal;

/// Maximum number of headers, the same as on the port for clients.
const MAX_HEADERS: usize = 100;

/// Maximum length of the request, the same as on the port for clients.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// The end of an HTTP request without a body.
const END: &[u8] = b"\r\n\r\n";

/// Headers that the WebSocket library needs (RFC 6455, section 4.2.1).
const NEEDED_HEADERS: [&str; 5] = ["host", "upgrade", "connection", "sec-websocket-version", "sec-websocket-key"];

/// Time-out for a client to read the answer to a request that is too long.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes that are read before those that still arrive: the shortened request.
#[derive(Default)]
pub struct Prefix(Vec<u8>);

/// Reads the request of a client, and puts a shortened one back for the WebSocket library.
///
/// # Errors
/// `InvalidData` if the request is malformed or too long (the client then gets status 431), or the connection's own
/// error.
pub async fn accept<C>(mut connection: C, metrics: &Metrics) -> io::Result<Filtered<C, Prefix>>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let mut request = Vec::new();
    let mut buffer = vec![0; 4096];
    loop {
        let length = connection.read(&mut buffer).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        // The end marker may be split across two reads.
        let searched = request.len().saturating_sub(END.len() - 1);
        request.extend_from_slice(&buffer[..length]);
        let is_complete = request[searched..].windows(END.len()).any(|bytes| bytes == END);
        if is_complete || request.len() > MAX_REQUEST_BYTES {
            break;
        }
    }
    match shorten(&request) {
        Ok(request) => Ok(Filtered::new(connection, Prefix(request))),
        Err(RequestError::TooLong) => {
            metrics.refuse(&metrics.p2p.connections_refused, &ConnectionRefusal::Headers, None);
            // A time-out or error here means that the client is gone.
            drop(tokio::time::timeout(REFUSAL_TIMEOUT, refuse(&mut connection)).await);
            Err(io::Error::new(io::ErrorKind::InvalidData, "too many headers"))
        }
        Err(RequestError::Malformed) => Err(io::Error::new(io::ErrorKind::InvalidData, "this is no HTTP request")),
    }
}

/// Sends status 431, then reads until the client closes. Closing with unread bytes would reset the connection, and the
/// client could lose the answer.
async fn refuse(connection: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let text = format!("A request may have {MAX_HEADERS} headers and {MAX_REQUEST_BYTES} bytes at most.\n");
    let head = "HTTP/1.1 431 Request Header Fields Too Large\r\nContent-Type: text/plain\r\nConnection: close\r\n";
    connection.write_all(format!("{head}Content-Length: {}\r\n\r\n{text}", text.len()).as_bytes()).await?;
    connection.close().await?;
    let mut rest = vec![0; 4096];
    while connection.read(&mut rest).await? > 0 {}
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum RequestError {
    TooLong,
    Malformed,
}

/// Drops all headers that are not in [`NEEDED_HEADERS`]. Bytes after the request are kept.
fn shorten(bytes: &[u8]) -> Result<Vec<u8>, RequestError> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let length = match request.parse(bytes) {
        Ok(httparse::Status::Complete(length)) if length <= MAX_REQUEST_BYTES => length,
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(RequestError::TooLong),
        Err(_) => return Err(RequestError::Malformed),
    };
    let (Some(method), Some(path), Some(version)) = (request.method, request.path, request.version) else {
        return Err(RequestError::Malformed);
    };
    let mut short = format!("{method} {path} HTTP/1.{version}\r\n").into_bytes();
    for header in
        request.headers.iter().filter(|header| NEEDED_HEADERS.iter().any(|name| header.name.eq_ignore_ascii_case(name)))
    {
        short.extend_from_slice(header.name.as_bytes());
        short.extend_from_slice(b": ");
        short.extend_from_slice(header.value);
        short.extend_from_slice(b"\r\n");
    }
    short.extend_from_slice(b"\r\n");
    short.extend_from_slice(&bytes[length..]);
    Ok(short)
}

impl ReadFilter for Prefix {
    fn poll_read(
        &mut self,
        connection: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
        out: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        if self.0.is_empty() {
            return Pin::new(connection).poll_read(context, out);
        }
        let length = self.0.len().min(out.len());
        out[..length].copy_from_slice(&self.0[..length]);
        self.0.drain(..length);
        if self.0.is_empty() {
            // Frees the buffer, which would otherwise live as long as the connection.
            self.0 = Vec::new();
        }
        Poll::Ready(Ok(length))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(more: usize) -> String {
        let more: String = (0..more).map(|number| format!("X-{number}: {number}\r\n")).collect();
        format!(
            "GET / HTTP/1.1\r\nhost: x\r\n{more}Upgrade: websocket\r\nConnection: keep-alive\r\nConnection: Upgrade\r\n\r\n"
        )
    }

    #[test]
    fn a_request_with_many_headers_is_shortened_to_those_that_the_library_needs() {
        let short = shorten(format!("{}rest", request(MAX_HEADERS - 4)).as_bytes()).unwrap();
        assert_eq!(String::from_utf8(short).unwrap(), request(0) + "rest");
        assert_eq!(shorten(request(MAX_HEADERS - 3).as_bytes()), Err(RequestError::TooLong));
        let long = format!("GET / HTTP/1.1\r\nCookie: {}\r\n\r\n", "x".repeat(MAX_REQUEST_BYTES));
        assert_eq!(shorten(long.as_bytes()), Err(RequestError::TooLong));
        assert_eq!(shorten(b"\x13/multistream/1.0.0\n"), Err(RequestError::Malformed));
    }

    proptest! {
        #[test]
        fn other_headers_are_dropped(name in "X-[a-z]{1,9}", value in "[ -~]{0,99}") {
            let whole = request(0).replacen("\r\n", &format!("\r\n{name}: {value}\r\n"), 1);
            prop_assert_eq!(shorten(whole.as_bytes()), Ok(request(0).into_bytes()));
        }

        #[test]
        fn no_request_makes_the_parser_panic(bytes: Vec<u8>) {
            let _any = shorten(&[b"GET / HTTP/1.1\r\n", &bytes[..]].concat());
        }
    }
}
