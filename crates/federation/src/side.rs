//! Manages the *side channels* of a link: separate connections to the same cluster for mailbox pages, offloaded blobs
//! and circuits. Bulk data on one of them then delays neither the link's frames nor the other kinds of traffic.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::transport::{Channel, Uri};
use tonic::{Request, Status};
use tower::service_fn;

use super::Inner;
use super::cluster::FederatedCluster;
use super::connection::{Address, PINGS_PER_TIMEOUT, connect, endpoint};
use super::progress::{GaveUp, Progress};
use super::proto::Ping;
use super::read_limits::ClusterCodec;
use waystation_cluster::links::lazy;

/// A gRPC method that does not exist. A node rejects it at once, which makes it usable as a ping.
const PROBE: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Probe");

/// The HTTP/2 window of the connection for pages. It costs no memory, because pages are read as they arrive. If the
/// pages in flight could fill the window, a new page would wait for all of them instead of being interleaved.
const PULLS_WINDOW: u32 = 256 << 20;

/// A kind of traffic that has a side channel of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// Pages of mailboxes, on the connection with this number. The main one has 0.
    Pulls(usize),
    /// Small pages, while the connection for `Pulls` is busy.
    SmallPulls,
    /// Blobs that this cluster offloads to the other.
    Offers,
    /// Circuits.
    Circuits,
}

/// A channel that connects on first use, and reconnects on the first use after it broke. Clones share it.
#[derive(Clone)]
pub struct SideChannel {
    channel: Channel,
    pub traffic: Traffic,
    pub progress: Progress,
}

impl SideChannel {
    /// Returns the channel of a cluster for this traffic.
    ///
    /// # Errors
    /// `Unavailable` without a link.
    pub fn of(inner: &Arc<Inner>, cluster: &FederatedCluster, traffic: Traffic) -> Result<Self, Status> {
        let side = cluster.channel(traffic, |address| Self::new(inner.clone(), address.clone(), traffic));
        side.map_err(|refused| Status::unavailable(refused.to_string()))
    }

    /// Connects in the background, so that the first call need not wait for the handshakes.
    pub fn open(inner: &Arc<Inner>, cluster: &FederatedCluster, traffic: Traffic) {
        let Ok(side) = Self::of(inner, cluster, traffic) else { return };
        let limit = inner.settings.config.peer_timeout;
        inner.supervisor.spawn_quiet_until_stopped(async move { side.probe(limit).await });
    }

    fn new(inner: Arc<Inner>, address: Address, traffic: Traffic) -> Self {
        let limit = inner.bulk_timeout();
        let mut endpoint = endpoint(limit);
        if matches!(traffic, Traffic::Pulls(_)) {
            endpoint = endpoint.initial_connection_window_size(PULLS_WINDOW);
        }
        let progress = Progress::default();
        let observed = progress.clone();
        let attempt = move || {
            let (inner, address, progress) = (inner.clone(), address.clone(), observed.clone());
            async move {
                let connected = connect(&inner, &address).await.inspect_err(|error| error.count(&inner));
                let mut stream = connected.map_err(io::Error::other)?;
                // The called node sends no relay id here, so it suffices that its certificate is valid for some relay.
                let checked = inner.settings.auth.check_any(&stream.info.origin.shown, &inner.first_keys).await;
                checked.map_err(|rejected| {
                    inner.refuse(rejected.reason, &rejected.detail);
                    io::Error::new(io::ErrorKind::PermissionDenied, rejected)
                })?;
                progress.advance();
                stream.info.progress = progress;
                io::Result::Ok(TokioIo::new(stream))
            }
        };
        let connector = service_fn(move |_: Uri| lazy::connect(limit, attempt.clone()));
        Self { channel: endpoint.connect_with_connector_lazy(connector), traffic, progress }
    }

    /// Returns a gRPC client that is ready for one call.
    pub async fn grpc(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    /// Handles a call that has timed out, by replacing the connection if it has stalled. A NAT or firewall may have
    /// dropped this connection although the link still works.
    pub fn gave_up(&self, why: GaveUp, inner: &Arc<Inner>, cluster: &FederatedCluster) {
        if why == GaveUp::Stalled && cluster.disconnect(self) {
            inner.metrics.drop_one("federation", "stalled_connection");
            Self::open(inner, cluster, self.traffic);
        }
    }

    /// Pings the called node during a long download, and never returns. That node's own HTTP/2 ping would be queued
    /// behind the data and time out, which would close the connection.
    pub async fn keep_alive(&self, inner: &Inner) -> Infallible {
        let interval = inner.bulk_timeout() / PINGS_PER_TIMEOUT;
        loop {
            sleep(interval).await;
            self.probe(interval).await;
        }
    }

    async fn probe(&self, limit: Duration) {
        let codec = ClusterCodec::<Ping, Ping>::default();
        // Ignore the result: the next real call reports any fault of the connection.
        drop(timeout(limit, async { self.grpc().await?.unary(Request::new(Ping {}), PROBE, codec).await }).await);
    }
}
