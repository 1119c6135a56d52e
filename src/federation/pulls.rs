//! Reads pages of mailboxes from a federated cluster.
//!
//! The size of a page is not known before it is read. While the connection for pages is busy, a page is therefore first
//! requested on a second connection, which carries only small ones. A large page loses a round trip that way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::{Code, Request, Status};

use super::Inner;
use super::cluster::FederatedCluster;
use super::progress::{GaveUp, TIMEOUTS_PER_ANSWER, TRANSFER_LIMIT};
use super::proto::PullRequest;
use super::read_limits::{ClusterCodec, PAGE_LIMIT};
use super::side::{SideChannel, Traffic};
use crate::cluster::links::AskError;
use crate::cluster::proto::PullPage;

const PULL: PathAndQuery = PathAndQuery::from_static("/waystation.federation.v1.Federation/Pull");

/// Most pages that this node reads on one connection at a time: half of what older releases allow a node.
const MAX_PULLS: usize = 64;

/// The connection counts as busy with this many pages under way, or with one that is this much later than a round trip.
const BUSY_PULLS: usize = 8;
const BUSY_DELAY: Duration = Duration::from_millis(250);

/// The pages that are being read from one cluster.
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

    fn begin(&self) -> UnderWay<'_> {
        let now = Instant::now();
        self.requested.lock().push(now);
        UnderWay(self, now)
    }
}

struct UnderWay<'a>(&'a Pulls, Instant);

impl Drop for UnderWay<'_> {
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

/// Returns the answer of the cluster, or an error if there is none.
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
        let _under_way = (!request.small_only).then(|| pulls.begin());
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
        // Unlike a unary call, this one returns when the answer begins.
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
