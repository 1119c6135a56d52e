//! The connections beside a link, each for one kind of traffic.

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

/// No release has this method, so all answer it at once and do nothing.
const PROBE: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Probe");

/// The window of a connection for pages. They are read as they arrive, so it costs no memory. With a window that the
/// pages in flight can fill, a new page would wait for all of them instead of taking turns.
const PULLS_WINDOW: u32 = 256 << 20;

/// Traffic that has a connection of its own beside the link, so that it delays no other.
#[derive(Debug, Clone, Copy)]
pub enum Traffic {
    /// Pages of mailboxes.
    Pulls,
    /// Small pages, while others keep their connection busy.
    SmallPulls,
    /// Offered blobs.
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
        let mut endpoint = endpoint(inner.patience()).connect_timeout(inner.patience());
        if matches!(traffic, Traffic::Pulls) {
            endpoint = endpoint.initial_connection_window_size(PULLS_WINDOW);
        }
        let progress = Progress::default();
        let observed = progress.clone();
        let connector = service_fn(move |_: Uri| {
            let (inner, address, progress) = (inner.clone(), address.clone(), observed.clone());
            async move {
                let connected = connect(&inner, &address).await.inspect_err(|error| error.count(&inner));
                let mut stream = connected.map_err(io::Error::other)?;
                // The called node sends no relay id here, so its certificate must be valid for any relay.
                let checked = inner.settings.auth.check_any(&stream.info.origin.shown, &inner.first_keys).await;
                checked.map_err(|rejected| {
                    inner.refuse(rejected.reason, &rejected.detail);
                    io::Error::new(io::ErrorKind::PermissionDenied, rejected)
                })?;
                progress.advance();
                stream.info.progress = progress;
                io::Result::Ok(TokioIo::new(stream))
            }
        });
        Self { channel: endpoint.connect_with_connector_lazy(connector), traffic, progress }
    }

    /// Prepares a call.
    pub async fn grpc(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    /// Replaces the connection if it has stalled. A middlebox may have forgotten it while the link still works.
    pub fn gave_up(&self, why: GaveUp, inner: &Arc<Inner>, cluster: &FederatedCluster) {
        if why == GaveUp::Stalled && cluster.disconnect(self) {
            inner.metrics.drop_one("federation", "stalled_connection");
            Self::open(inner, cluster, self.traffic);
        }
    }

    /// Shows the called node during a long download that this one is alive. Its own ping would wait behind the data,
    /// and end the connection.
    pub async fn keep_alive(&self, inner: &Inner) -> Infallible {
        let interval = inner.patience() / PINGS_PER_TIMEOUT;
        loop {
            sleep(interval).await;
            self.probe(interval).await;
        }
    }

    async fn probe(&self, limit: Duration) {
        let codec = ClusterCodec::<Ping, Ping>::default();
        // A real call reports whatever is wrong with the connection.
        drop(timeout(limit, async { self.grpc().await?.unary(Request::new(Ping {}), PROBE, codec).await }).await);
    }
}
