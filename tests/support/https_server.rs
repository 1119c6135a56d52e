//! An HTTPS server that plays a key server or a push service for the nodes. The test decides how to answer each
//! request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::in_time;
use super::tls::Authority;

/// A running server, which listens on loopback until the test ends.
pub struct HttpsServer {
    /// The address on which the server listens.
    pub address: SocketAddr,
    calls: mpsc::UnboundedReceiver<Call>,
    connections: Arc<AtomicUsize>,
}

/// A request that waits for the test to answer it. Dropping the request unanswered closes its connection.
pub struct Call {
    /// The method, path and headers of the request.
    pub head: Parts,
    /// The complete body of the request.
    pub body: Bytes,
    answer: oneshot::Sender<Response<Full<Bytes>>>,
}

impl HttpsServer {
    /// Starts a server on the loopback address `ip`, with a certificate that `authority` issues for that address.
    pub async fn start(authority: &Authority, ip: &str) -> Self {
        let listener = TcpListener::bind((ip, 0)).await.unwrap();
        let (sender, calls) = mpsc::unbounded_channel();
        let this = Self { address: listener.local_addr().unwrap(), calls, connections: Arc::default() };
        let (tls, connections) = (authority.acceptor(ip), this.connections.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::Relaxed);
                let (accepting, sender) = (tls.accept(stream), sender.clone());
                let service = service_fn(move |request| pass_on(request, sender.clone()));
                tokio::spawn(async move {
                    http1::Builder::new().serve_connection(TokioIo::new(accepting.await.ok()?), service).await.ok()
                });
            }
        });
        this
    }

    /// Returns the URL of `path` on this server.
    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.address)
    }

    /// Waits for the next request.
    pub async fn next(&mut self) -> Call {
        in_time("a node calls the server", self.calls.recv()).await.unwrap()
    }

    /// Whether no request is waiting for the test to take it with [`Self::next`].
    pub fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }

    /// The number of TCP connections that the server has accepted so far.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn pass_on(
    request: Request<Incoming>,
    calls: mpsc::UnboundedSender<Call>,
) -> anyhow::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let (answer, answered) = oneshot::channel();
    drop(calls.send(Call { head, body: body.collect().await?.to_bytes(), answer }));
    Ok(answered.await?)
}

impl Call {
    /// Sends the response. Nothing happens if the node has already given up on the request.
    pub fn answer(self, status: u16, headers: &[(&str, &str)], body: impl Into<Bytes>) {
        let head =
            headers.iter().fold(Response::builder().status(status), |head, (name, value)| head.header(*name, *value));
        drop(self.answer.send(head.body(Full::new(body.into())).unwrap()));
    }
}
