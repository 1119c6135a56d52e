//! Rejects connections over the limits with a short response, but still answers health probes.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use http::{Request, Uri};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tower::Service;

use super::Edge;
use super::refusal::Refused;
use waystation_security::proxy_protocol::{self, Policy};

/// Most rejected connections that get a response at one time; further ones are just closed.
const MAX_ANSWERED: usize = 64;

/// Time-out for reading the request, and for writing the response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Most bytes read of a request to find out whether it is a probe. If none of a rejected request were read, closing the
/// connection would send a reset, and the client might lose the response.
const MAX_HEAD_BYTES: usize = 1024;

/// A complete response that ends the connection.
macro_rules! response {
    ($status:literal) => {
        concat!("HTTP/1.1 ", $status, "\r\nRetry-After: 10\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
    };
}

/// Rejects connections.
#[derive(Clone)]
pub(super) struct Rejecter {
    permits: Arc<Semaphore>,
    /// Answers probes.
    router: Router,
}

impl Rejecter {
    /// The TLS port answers nothing, because a handshake is more work than a full node should do for a refusal.
    pub(super) fn new(router: Router, is_tls: bool) -> Self {
        Self { permits: Arc::new(Semaphore::new(if is_tls { 0 } else { MAX_ANSWERED })), router }
    }

    /// Counts the rejection. Responds unless too many rejected connections are getting a response.
    pub(super) fn reject(&self, edge: &Edge, mut stream: TcpStream, from: SocketAddr, reason: Refused) {
        let response = match reason {
            Refused::AddressConnections => response!("429 Too Many Requests"),
            _ => response!("503 Service Unavailable"),
        };
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return edge.refuse(reason, from.ip());
        };
        let shared = edge.clone();
        let router = self.router.clone();
        edge.supervisor.spawn_quiet(async move {
            let mut head = Vec::with_capacity(MAX_HEAD_BYTES);
            let probe = async {
                // Load balancers that use the PROXY protocol also begin their probes with it.
                if shared.proxies.contains(from.ip()) {
                    // The header is only skipped, and may have been read already.
                    proxy_protocol::read(&mut stream, Policy::Ignored, ANSWER_TIMEOUT)
                        .await
                        .map_err(io::Error::other)?;
                }
                read_probe(&mut stream, &mut head, reason).await
            };
            let probe = tokio::time::timeout(ANSWER_TIMEOUT, probe).await;
            // A response that is lost changes nothing for the node.
            if let Ok(Ok(Some(path))) = probe {
                drop(tokio::time::timeout(ANSWER_TIMEOUT, serve_one(path, head, stream, router)).await);
            } else {
                shared.refuse(reason, from.ip());
                if !head.is_empty() {
                    if reason == Refused::AddressConnections && is_forwarded(&head) {
                        shared.warn_unnamed_proxy(from.ip());
                    }
                    answer(stream, response).await;
                }
            }
            drop(permit);
        });
    }
}

/// Reads the first line of a request, which may come in several packets. Returns the path if the request is a probe
/// that is answered. Everything read is in `head`.
async fn read_probe(
    stream: &mut (impl AsyncRead + Unpin),
    head: &mut Vec<u8>,
    reason: Refused,
) -> io::Result<Option<&'static str>> {
    while !head.contains(&b'\n') && head.len() < MAX_HEAD_BYTES {
        if stream.read_buf(head).await? == 0 {
            break;
        }
    }
    let head = String::from_utf8_lossy(head);
    let mut words = head.split(' ');
    let method = words.next();
    let path = words.next().and_then(|target| target.split('?').next());
    // Without a third word, the path may be cut off.
    let is_complete = words.next().is_some() && matches!(method, Some("GET" | "HEAD"));
    Ok(path.filter(|_| is_complete).and_then(|path| probe_path(path, reason)))
}

/// Returns the path of a probe without the slashes that proxies add, or `None` if a rejected connection gets no answer
/// to it.
fn probe_path(path: &str, reason: Refused) -> Option<&'static str> {
    let mut names = path.split('/').filter(|name| !name.is_empty());
    match (names.next()?, names.next()) {
        // An orchestrator restarts nodes that do not answer these.
        ("health", None) => Some("/health"),
        ("up", None) => Some("/up"),
        // A full node is not ready, but one that refuses only this address may be.
        ("ready", None) if reason == Refused::AddressConnections => Some("/ready"),
        _ => None,
    }
}

/// Serves one request, of which `head` has been read, as one for `path`. Then closes the connection, so that no other
/// request follows a probe.
async fn serve_one(path: &'static str, head: Vec<u8>, stream: TcpStream, router: Router) -> hyper::Result<()> {
    let (rest, writer) = stream.into_split();
    let stream = tokio::io::join(Cursor::new(head).chain(rest), writer);
    let service = service_fn(|mut request: Request<Incoming>| {
        *request.uri_mut() = Uri::from_static(path);
        router.clone().call(request.map(Body::new))
    });
    http1::Builder::new().keep_alive(false).half_close(true).serve_connection(TokioIo::new(stream), service).await
}

/// Whether a proxy has forwarded the request that begins with `head`.
fn is_forwarded(head: &[u8]) -> bool {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    head.contains("\nx-forwarded-for:") || head.contains("\nforwarded:")
}

/// Sends a response, and reads until the client closes: unread bytes would reset the connection before it has arrived.
pub(super) async fn answer(mut stream: TcpStream, response: &'static str) {
    let answering = async {
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        let mut rest = [0; MAX_HEAD_BYTES];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // A response that is lost changes nothing for the node.
    drop(tokio::time::timeout(ANSWER_TIMEOUT, answering).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_probe_is_recognised_however_its_packets_are_cut() {
        for (request, expected) in [
            ("GET /health HTTP/1.1\r\nHost: x\r\n\r\n", Some("/health")),
            ("GET /healthy HTTP/1.1\r\nHost: x\r\n\r\n", None),
        ] {
            for cut in 1..request.len() {
                let (first, second) = request.as_bytes().split_at(cut);
                let (mut packets, mut head) = (first.chain(second), Vec::new());
                assert_eq!(read_probe(&mut packets, &mut head, Refused::Connections).await.unwrap(), expected, "{cut}");
                packets.read_to_end(&mut head).await.unwrap();
                assert_eq!(head, request.as_bytes(), "nothing is lost");
            }
        }
    }
}
