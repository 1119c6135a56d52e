//! Reads pages of mailboxes from a federated cluster.
//!
//! A small page should not wait behind large ones, but the size of a page is not known before it is read. While the
//! main connection for pages is busy, each page is therefore first requested on a second connection, which refuses
//! large pages. A large page is then requested again on the main connection, at the cost of one round trip.
//!
//! Without BBR, packet loss limits what each connection carries, however wide the line is. A cluster that cannot count
//! on BBR therefore asks its callers to *spread* pages: each goes to the least busy of several connections.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use super::Inner;
use super::cluster::FederatedCluster;
use super::progress::{GaveUp, TIMEOUTS_PER_ANSWER, TRANSFER_LIMIT};
use super::proto::{Hello, PullRequest};
use super::read_limits::{ClusterCodec, PAGE_LIMIT};
use super::side::{SideChannel, Traffic};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::PullPage;

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Pull");

/// Most pages that this node reads at once, and most small ones beside them.
const MAX_PULLS: usize = 64;

/// The main connection counts as busy with this many pages in flight, or when a page has taken this much longer than a
/// round trip.
const BUSY_PULLS: usize = 8;
const BUSY_DELAY: Duration = Duration::from_millis(250);

/// Most connections over which one node spreads pages, and all nodes of a cluster together, which may share a quota.
const NODE_CONNECTIONS: usize = 24;
const CLUSTER_CONNECTIONS: usize = 96;

/// How long pages are not spread after a further connection has failed, as it does on a narrow line or at a quota.
const SPREAD_PAUSE: Duration = Duration::from_secs(60);

/// Limits and tracks the pages that are being read from one cluster, on the main connection (`any`) and on the
/// connection for small pages (`small`).
pub struct Pulls {
    any: Semaphore,
    small: Semaphore,
    /// When each page of any size was requested, and on which connection, oldest first.
    requested: Mutex<Vec<(Instant, usize)>>,
    /// The number of connections over which pages are spread, and when one of them last failed.
    connections: AtomicUsize,
    failed: Mutex<Option<Instant>>,
}

impl Default for Pulls {
    fn default() -> Self {
        let (any, small) = (Semaphore::new(MAX_PULLS), Semaphore::new(MAX_PULLS));
        Self { any, small, requested: Mutex::default(), connections: AtomicUsize::new(1), failed: Mutex::default() }
    }
}

impl Pulls {
    /// Spreads pages from now on if the called node asks for it. This cluster has so many `nodes`.
    pub fn adapt_to(&self, hello: &Hello, nodes: usize) {
        let connections = if hello.spread_pages { CLUSTER_CONNECTIONS / nodes } else { 1 };
        self.connections.store(connections.clamp(1, NODE_CONNECTIONS), Ordering::Relaxed);
    }

    fn connections(&self) -> usize {
        let is_paused = self.failed.lock().is_some_and(|at| at.elapsed() < SPREAD_PAUSE);
        if is_paused { 1 } else { self.connections.load(Ordering::Relaxed) }
    }

    fn is_busy(&self, round_trip: Duration) -> bool {
        let requested = self.requested.lock();
        let is_late = requested.first().is_some_and(|(at, _)| at.elapsed() > round_trip + BUSY_DELAY);
        requested.len() >= self.connections() && (requested.len() >= BUSY_PULLS || is_late)
    }

    /// Chooses the first of the least busy connections, so that further ones only open when they are needed.
    fn begin(&self) -> InFlight<'_> {
        let mut requested = self.requested.lock();
        let load = |number: &usize| requested.iter().filter(|(_, used)| used == number).count();
        let number = match requested.len() {
            ..MAX_PULLS => (0..self.connections()).min_by_key(load).unwrap_or_default(),
            _ => rand::random_range(0..self.connections()),
        };
        let request = (Instant::now(), number);
        requested.push(request);
        InFlight(self, request)
    }
}

/// Keeps a request listed in [`Pulls::requested`] until it is dropped.
struct InFlight<'a>(&'a Pulls, (Instant, usize));

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut requested = self.0.requested.lock();
        if let Some(index) = requested.iter().position(|at| *at == self.1) {
            requested.remove(index);
        }
    }
}

/// Reads a page. Gives up once its connection has made no progress for `timeout`.
pub async fn pull(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    request: PullRequest,
    timeout: Duration,
) -> Result<PullPage, AskError> {
    let pulls = &cluster.pulls;
    let on = |traffic| attempt(inner, cluster, traffic, &request, timeout);
    if pulls.is_busy(cluster.round_trip()) {
        match on(Traffic::SmallPulls).await? {
            Err(status) if status.code() == Code::FailedPrecondition => {}
            answer => return Ok(answer?),
        }
    }
    let in_flight = pulls.begin();
    if let (_, further @ 1..) = in_flight.1 {
        match on(Traffic::Pulls(further)).await {
            // A status with a source comes from the connection, and not from the other cluster.
            Ok(answer) if !answer.as_ref().is_err_and(|status| status.source().is_some()) => return Ok(answer?),
            _ => *pulls.failed.lock() = Some(Instant::now()),
        }
    }
    Ok(on(Traffic::Pulls(0)).await??)
}

/// Requests the page once, on the connection for `traffic`. The inner result is the cluster's answer, and the outer
/// error means that no answer came.
async fn attempt(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    traffic: Traffic,
    request: &PullRequest,
    timeout: Duration,
) -> Result<Result<PullPage, Status>, AskError> {
    let request = PullRequest { small_only: traffic == Traffic::SmallPulls, ..request.clone() };
    let permits = if request.small_only { &cluster.pulls.small } else { &cluster.pulls.any };
    let side = SideChannel::of(inner, cluster, traffic)?;
    let reading = async {
        // The semaphore is never closed.
        let _permit = side.progress.watch(timeout, TRANSFER_LIMIT, permits.acquire()).await?;
        tokio::select! {
            answer = read(&side, request, timeout) => answer,
            never = side.keep_alive(inner) => match never {},
        }
    };
    let answer = reading.await.inspect_err(|why| side.gave_up(*why, inner, cluster))?;
    side.progress.advance();
    Ok(answer)
}

async fn read(side: &SideChannel, request: PullRequest, timeout: Duration) -> Result<Result<PullPage, Status>, GaveUp> {
    let calling = async {
        let mut grpc = side.grpc().await?.max_decoding_message_size(PAGE_LIMIT);
        // Unlike a unary call, a streaming call returns when the answer begins, so the transfer can have its own limit.
        grpc.server_streaming(Request::new(request), PULL, ClusterCodec::<PullRequest, PullPage>::default()).await
    };
    let response = side.progress.watch(timeout, timeout * TIMEOUTS_PER_ANSWER, calling).await?;
    let receiving = async {
        let mut pages = response?.into_inner();
        let page = pages.message().await?.ok_or_else(|| Status::internal("an answer without a page"))?;
        pages.trailers().await?;
        Ok(page)
    };
    side.progress.watch(timeout, TRANSFER_LIMIT, receiving).await
}
