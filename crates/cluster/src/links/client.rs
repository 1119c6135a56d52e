//! Outbound end of a link: connects, introduces this node, and reconnects when the link breaks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Request;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_prost::ProstCodec;
use tower::service_fn;
use tower::util::MapRequest;

use crate::proto::{Hello, PROTOCOL, Welcome};
use waystation_observe::problems::Kind;
use waystation_platform::backoff::Backoff;
use waystation_platform::time;
use waystation_security::tls::ClusterTls;

use super::codec::request_body;
use super::stream::{NodeStream, buffered};
use super::{Inner, Link, Links, dial, lazy};

/// The gRPC method of links.
const LINK: PathAndQuery = PathAndQuery::from_static("/waystation.cluster.v1.Cluster/Link");

/// Time-out for the connection, and then for the other node's welcome. It doubles with each attempt that times out,
/// because a busy machine may need longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Longest such time-out. Calls beside the link have it from the start, because they have time-outs of their own. The
/// other node waits as long for the caller.
pub const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// HTTP/2 window of one stream: most bytes in flight that the receiver has not read.
const STREAM_WINDOW: u32 = 1 << 20;

/// Largest HTTP/2 frame that this node accepts. Each frame takes a write, so the default of 16 KiB makes large blobs
/// expensive.
pub const HTTP2_FRAME_BYTES: u32 = 256 << 10;

/// HTTP/2 window of one connection.
const CONNECTION_WINDOW: u32 = 4 << 20;

/// HTTP/2 window of one circuit: the memory that a circuit uses if nobody reads it.
const CIRCUIT_WINDOW: u32 = 256 << 10;

/// HTTP/2 window of a connection for circuits: the largest possible, so that circuits which nobody reads cannot use it
/// up and block the others. The number of circuits and their own windows bound the memory.
pub const CIRCUITS_WINDOW: u32 = (1 << 31) - 1;

/// Upper bound of the reconnect backoff, and so the longest time until a node that is back has a link again.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Time after which an outage is logged. A node that has died leaves the view, and its link with it, sooner.
const LOG_OUTAGE_AFTER: Duration = Duration::from_secs(8);

/// Time between two lines about one outage.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the link up until its node is not in the view any more or this one stops. A node that is leaving the cluster
/// does not reconnect.
pub async fn run(inner: Arc<Inner>, link: Arc<Link>) {
    let mut backoff = Backoff::new(Duration::from_millis(50), MAX_BACKOFF);
    let mut outage = Outage::default();
    while !link.gone.is_cancelled() && !inner.draining.load(Ordering::Relaxed) {
        let attempt = open(&inner, &link, &mut backoff, &mut outage);
        if let Some(Err(error)) = link.gone.run_until_cancelled(attempt).await {
            let node = &link.run.node;
            let address = &*link.grpc;
            let detail = format!("no link to node {node} at {address}, so requests and blobs wait: {error}");
            inner.metrics.problems.raise(Kind::LinkDown, node.as_str(), detail);
            outage.timeouts += u32::from(matches!(error, LinkError::Slow(_)));
            match outage.failed(Instant::now()) {
                true => tracing::warn!(
                    %node, address, %error,
                    "cannot connect to this node, though its gossip arrives: requests and blobs for its clients wait. \
                     Check that the port of its RELAY_GRPC_ADDR is open, and its RELAY_ADVERTISE_HOST"
                ),
                false => tracing::debug!(%node, address, %error, "cannot connect to this node"),
            }
        }
        for _ in 0..link.queue.close() {
            inner.metrics.drop_one("link", "broken");
        }
        link.broken.notify_waiters();
        link.gone.run_until_cancelled(backoff.wait()).await;
    }
    inner.metrics.problems.clear(Kind::LinkDown, link.run.node.as_str());
}

#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("no connection: {0}")]
    Connect(#[from] tonic::transport::Error),
    #[error("no answer in time")]
    Slow(#[from] tokio::time::error::Elapsed),
    #[error("refused: {0}")]
    Refused(#[from] tonic::Status),
    #[error("another run answers at that address")]
    WrongRun,
    #[error("the other side closed it")]
    Closed,
}

/// Opens the link, and returns when it has ended.
async fn open(
    inner: &Arc<Inner>,
    link: &Arc<Link>,
    backoff: &mut Backoff,
    outage: &mut Outage,
) -> Result<(), LinkError> {
    let timeout = outage.connect_timeout();
    let channel = tokio::time::timeout(timeout, connect(inner, link)).await??;
    // The request ends with this function. Otherwise its connection could stay open, and the other node would go on
    // relying on what it was told there.
    let (_is_open, ended) = oneshot::channel::<()>();
    let outgoing = Links { inner: inner.clone() }.outgoing(hello(inner), link.clone()).take_until(ended);
    // tonic would copy each batch, so it gets a request without messages, whose body is then replaced.
    let mut body = Some(request_body(outgoing));
    let with_batches = move |request: http::Request<Body>| request.map(|empty| body.take().unwrap_or(empty));
    let mut grpc = Grpc::new(MapRequest::new(channel, with_batches));
    grpc.ready().await?;
    // The other node may repeat its requests before its welcome arrives here, and their replies leave by this link.
    if outage.may_hold() {
        link.queue.hold();
    }
    let call = grpc.streaming(Request::new(stream::empty()), LINK, ProstCodec::<(), Welcome>::default());
    let mut answers = tokio::time::timeout(timeout, call).await??.into_inner();
    let welcome = tokio::time::timeout(timeout, answers.message()).await??.ok_or(LinkError::Closed)?;
    if welcome.node_id != link.run.node.as_str() || welcome.generation != link.run.generation.0 {
        return Err(LinkError::WrongRun);
    }
    backoff.reset();
    inner.metrics.problems.clear(Kind::LinkDown, link.run.node.as_str());
    if outage.end() {
        tracing::info!(node = %link.run.node, "connected to this node again");
    }
    link.queue.open();
    let _up = Up::new(inner, link);
    inner.services.all().for_each(|service| service.link_up(&link.run));
    // The other node sends nothing after its welcome. The stream stays open as long as the link.
    tokio::select! {
        ended = answers.message() => ended.map_err(LinkError::from).and(Err(LinkError::Closed)),
        () = inner.settings.partition.until_blocked(link.gossip) => Err(LinkError::Closed),
    }
}

/// The message that introduces this node.
pub fn hello(inner: &Inner) -> Hello {
    let me = &inner.settings.me;
    Hello {
        cluster_id: inner.settings.cluster.to_string(),
        protocol: PROTOCOL,
        node_id: me.node.to_string(),
        generation: me.generation.0,
    }
}

async fn connect(inner: &Arc<Inner>, link: &Arc<Link>) -> Result<Channel, tonic::transport::Error> {
    endpoint().connect_with_connector(service_fn(connector(inner, link))).await
}

/// A channel that connects at its first use, and reconnects when it is used after it broke.
pub fn channel(inner: &Arc<Inner>, link: &Arc<Link>) -> Channel {
    endpoint().connect_with_connector_lazy(service_fn(connector(inner, link)))
}

/// Like [`channel`], for circuits.
pub fn circuits_channel(inner: &Arc<Inner>, link: &Arc<Link>) -> Channel {
    endpoint()
        .initial_stream_window_size(CIRCUIT_WINDOW)
        .initial_connection_window_size(CIRCUITS_WINDOW)
        .connect_with_connector_lazy(service_fn(connector(inner, link)))
}

fn endpoint() -> Endpoint {
    // The URI is never resolved, because the connector has the address.
    Endpoint::from_static("http://node.waystation.internal")
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(5))
        .keep_alive_while_idle(true)
}

fn connector(inner: &Arc<Inner>, link: &Arc<Link>) -> impl FnMut(Uri) -> Connecting + Send + 'static {
    let settings = &inner.settings;
    let to = (link.grpc.clone(), link.gossip, link.run.node.clone(), settings.tls.clone(), settings.partition.clone());
    let attempt = move || {
        let (address, gossip, node, tls, partition) = to.clone();
        async move {
            if partition.is_blocked(gossip) {
                return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
            }
            let tcp = buffered(dial::connect(&address, gossip).await?);
            Ok(TokioIo::new(match tls {
                None => NodeStream::plain(tcp),
                Some(tls) => {
                    let name = ClusterTls::server_name(&node).map_err(io::Error::other)?;
                    let connector = tokio_rustls::TlsConnector::from(tls.client);
                    NodeStream::encrypted(connector.connect(name, tcp).await?)
                }
            }))
        }
    };
    move |_| Box::pin(lazy::connect(MAX_CONNECT_TIMEOUT, attempt.clone()))
}

type Connecting = BoxFuture<'static, io::Result<TokioIo<NodeStream>>>;

/// Marks a link as up, and counts it in the metric, until it is dropped.
struct Up<'a>(&'a Inner, &'a Link);

impl<'a> Up<'a> {
    fn new(inner: &'a Inner, link: &'a Link) -> Self {
        link.silence.link_up(time::monotonic());
        inner.metrics.cluster.links_up.inc();
        Self(inner, link)
    }
}

impl Drop for Up<'_> {
    fn drop(&mut self) {
        self.1.silence.link_down(time::monotonic());
        self.0.metrics.cluster.links_up.dec();
    }
}

/// The outage of one link, if it is down.
#[derive(Debug, Default)]
struct Outage {
    since: Option<Instant>,
    logged: Option<Instant>,
    /// Attempts that have timed out.
    timeouts: u32,
    has_held: bool,
}

impl Outage {
    /// Whether frames may wait for this attempt. They are lost if it fails, so only one attempt in an outage may hold
    /// them: at a node that never becomes reachable, later ones are refused at once.
    fn may_hold(&mut self) -> bool {
        !std::mem::replace(&mut self.has_held, true)
    }

    /// Records a failed attempt or a broken link. Returns whether to log it.
    fn failed(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        let is_due = match self.logged {
            None => now.duration_since(since) >= LOG_OUTAGE_AFTER,
            Some(logged) => now.duration_since(logged) >= LOG_INTERVAL,
        };
        if is_due {
            self.logged = Some(now);
        }
        is_due
    }

    /// The time-out of the next attempt.
    fn connect_timeout(&self) -> Duration {
        CONNECT_TIMEOUT.saturating_mul(1 << self.timeouts.min(8)).min(MAX_CONNECT_TIMEOUT)
    }

    /// Ends the outage. Returns whether it was logged.
    fn end(&mut self) -> bool {
        std::mem::take(self).logged.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_logged_once_it_lasts_and_then_once_a_minute() {
        let (mut outage, begun) = (Outage::default(), Instant::now());
        let mut is_logged = |seconds| outage.failed(begun + Duration::from_secs(seconds));
        assert_eq!([0, 7, 8, 9, 67, 68, 69].map(&mut is_logged), [false, false, true, false, false, true, false]);
        assert!(outage.end());
        assert!(!outage.failed(begun + Duration::from_secs(70)), "the next outage begins anew");
        assert!(!outage.end());
    }

    #[test]
    fn frames_wait_for_one_attempt_in_an_outage() {
        let mut outage = Outage::default();
        assert_eq!([(); 3].map(|()| outage.may_hold()), [true, false, false]);
        outage.end();
        assert!(outage.may_hold());
    }

    #[test]
    fn a_node_that_is_slow_to_connect_gets_more_time_until_it_has_connected() {
        let mut outage = Outage::default();
        let timeouts = (0..5).map(|timeouts| {
            outage.timeouts = timeouts;
            outage.connect_timeout().as_secs()
        });
        assert_eq!(timeouts.collect::<Vec<_>>(), [2, 4, 8, 8, 8]);
        outage.end();
        assert_eq!(outage.connect_timeout(), CONNECT_TIMEOUT);
    }
}
