//! Reads pages of mailboxes from a federated cluster.
//!
//! A small page should not wait behind large ones, but the size of a page is not known before it is read. While the
//! main connection for pages is busy, each page is therefore first requested on a second connection, which refuses
//! large pages. A large page is then requested again on the main connection, at the cost of one round trip.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Code, Request, Status};

use super::Inner;
use super::cluster::FederatedCluster;
use super::progress::{GaveUp, TIMEOUTS_PER_ANSWER, TRANSFER_LIMIT};
use super::proto::PullRequest;
use super::read_limits::{ClusterCodec, PAGE_LIMIT};
use super::side::{SideChannel, Traffic};
use waystation_cluster::links::AskError;
use waystation_cluster::proto::PullPage;

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Pull");

/// Most pages that this node reads at once on one connection. It is half of what older releases allow a caller.
const MAX_PULLS: usize = 64;

/// The main connection counts as busy with this many pages in flight, or when a page has taken this much longer than a
/// round trip.
const BUSY_PULLS: usize = 8;
const BUSY_DELAY: Duration = Duration::from_millis(250);

/// Limits and tracks the pages that are being read from one cluster, on the main connection (`any`) and on the
/// connection for small pages (`small`).
pub struct Pulls {
    any: Semaphore,
    small: Semaphore,
    /// When each page with a permit of `any` was requested, oldest first.
    requested: Mutex<Vec<Instant>>,
}

impl Default for Pulls {
    fn default() -> Self {
        Self { any: Semaphore::new(MAX_PULLS), small: Semaphore::new(MAX_PULLS), requested: Mutex::default() }
    }
}

impl Pulls {
    fn is_busy(&self, round_trip: Duration) -> bool {
        let requested = self.requested.lock();
        requested.len() >= BUSY_PULLS || requested.first().is_some_and(|at| at.elapsed() > round_trip + BUSY_DELAY)
    }

    fn begin(&self) -> InFlight<'_> {
        let now = Instant::now();
        self.requested.lock().push(now);
        InFlight(self, now)
    }
}

/// Keeps a request listed in [`Pulls::requested`] until it is dropped.
struct InFlight<'a>(&'a Pulls, Instant);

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
    if cluster.is_current() && cluster.pulls.is_busy(cluster.round_trip()) {
        match attempt(inner, cluster, PullRequest { small_only: true, ..request.clone() }, timeout).await? {
            Err(status) if status.code() == Code::FailedPrecondition => {}
            answer => return Ok(answer?),
        }
    }
    Ok(attempt(inner, cluster, request, timeout).await??)
}

/// Requests the page once, on the connection that `request.small_only` selects. The inner result is the cluster's
/// answer, and the outer error means that no answer came.
async fn attempt(
    inner: &Arc<Inner>,
    cluster: &FederatedCluster,
    request: PullRequest,
    timeout: Duration,
) -> Result<Result<PullPage, Status>, AskError> {
    let pulls = &cluster.pulls;
    let (traffic, permits) =
        if request.small_only { (Traffic::SmallPulls, &pulls.small) } else { (Traffic::Pulls, &pulls.any) };
    let side = SideChannel::of(inner, cluster, traffic)?;
    let reading = async {
        // The semaphore is never closed.
        let _permit = side.progress.watch(timeout, TRANSFER_LIMIT, permits.acquire()).await?;
        let _in_flight = (!request.small_only).then(|| pulls.begin());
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
