//! The port for other nodes: a gRPC server that checks who calls. [`receiver`](super::receiver) has its methods.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::time::Instant;
use tonic::{Request, Status};

use crate::proto::cluster_server::ClusterServer;
use crate::proto::{Hello, PROTOCOL};
use waystation_domain::ids::{Generation, NodeRun};
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::metrics::count;
use waystation_runtime::simulator::Port;

use super::client::{CIRCUITS_WINDOW, HTTP2_FRAME_BYTES};
use super::response_permit::WithPermits;
use super::stream::Origin;
use super::{BATCH_LIMIT, Inner, accept};

/// HTTP/2 window of one stream: the memory that a link, or a circuit that nobody reads, can use.
const STREAM_WINDOW: u32 = 512 << 10;

/// Serves the port until the node stops.
///
/// # Errors
/// When the gRPC server fails.
pub async fn serve(inner: Arc<Inner>, listener: TcpListener) -> Result<(), tonic::transport::Error> {
    let stop = inner.supervisor.token();
    let warnings = Arc::new(Mutex::new(LogLimiter::once_a_minute()));
    let tls = {
        let inner = inner.clone();
        move || inner.settings.tls.as_ref().map(|tls| tls.server.clone())
    };
    let refused = {
        let inner = inner.clone();
        let warnings = warnings.clone();
        move |from, error: &io::Error| {
            let reason = match error.kind() {
                io::ErrorKind::TimedOut => "timeout",
                io::ErrorKind::QuotaExceeded => "connections",
                _ => "tls",
            };
            reject(&inner, &warnings, reason, Some(from), &error.to_string());
        }
    };
    let accepted = accept::accepted(Port::Nodes, listener, tls, |_, stream| Ok(stream), &inner.supervisor, refused);
    let service = ClusterServer::new(Service { inner, warnings })
        .max_decoding_message_size(BATCH_LIMIT)
        .max_encoding_message_size(BATCH_LIMIT);
    let serving = tonic::transport::Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CIRCUITS_WINDOW)
        .max_frame_size(HTTP2_FRAME_BYTES)
        // Frames for streams that have just ended count towards this limit for as long as the connection lives, and
        // connections between nodes live long.
        .http2_max_local_error_reset_streams(None)
        // Calls that were cancelled while this node was paused arrive at once. By default, the 21st would end the
        // connection with all its circuits.
        .http2_max_pending_accept_reset_streams(Some(usize::MAX))
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .add_service(WithPermits(service))
        .serve_with_incoming(accepted);
    // Links never end by themselves, so a graceful shutdown would not finish. Their frames have been handled on
    // arrival.
    stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
}

type Warnings = Arc<Mutex<LogLimiter>>;

fn reject(inner: &Inner, warnings: &Warnings, reason: &'static str, from: Option<IpAddr>, detail: &str) {
    count(&inner.metrics.cluster.connections_refused, reason);
    if let Some(left_out) = warnings.lock().pass(reason, Instant::now()) {
        tracing::warn!(
            reason,
            from = from.map(tracing::field::display),
            detail,
            left_out,
            "rejected a connection from another node"
        );
    }
}

/// Source address of a request, for the log.
pub fn caller<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<Origin>()?.address
}

/// The methods that other nodes call.
pub struct Service {
    pub inner: Arc<Inner>,
    warnings: Warnings,
}

impl Service {
    /// Checks whether a hello is from a node of this cluster. Returns its run.
    pub fn check(&self, from: Option<IpAddr>, hello: Option<&Hello>) -> Result<NodeRun, Status> {
        let hello = hello.ok_or_else(|| Status::invalid_argument("no hello"))?;
        let settings = &self.inner.settings;
        let refuse = |reason, detail: String| {
            reject(&self.inner, &self.warnings, reason, from, &detail);
            Status::permission_denied(detail)
        };
        if hello.cluster_id != settings.cluster.as_str() {
            return Err(refuse("cluster_id", "this is another cluster".to_owned()));
        }
        if hello.protocol != PROTOCOL {
            return Err(refuse("version", format!("protocol {} is not {PROTOCOL}", hello.protocol)));
        }
        let node = hello.node_id.parse().map_err(|error| refuse("malformed", format!("node id {error}")))?;
        let run = NodeRun { node, generation: Generation(hello.generation) };
        let newer = self.inner.incoming.read().get(&run.node).is_some_and(|i| i.run.generation > run.generation);
        if newer || run.node == settings.me.node {
            return Err(refuse("stale", "a newer run of that node is known".to_owned()));
        }
        Ok(run)
    }
}
