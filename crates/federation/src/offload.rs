//! Stores the blobs that callers offload to this cluster. Blobs that it has not read yet wait at the caller
//! (back-pressure).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Inner;
use super::callers::Call;
use super::progress::{Progress, TRANSFER_LIMIT};
use super::proto::OffloadPart;
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_cluster::quota::Permit;

/// Blobs of one stream that are stored concurrently, so that they share group commits.
const CHUNK_BLOBS: usize = 256;

/// A chunk ends with the blob that brings its bodies to this many bytes.
const CHUNK_BYTES: usize = 2 << 20;

/// Answers that may wait to be sent.
const MAX_WAITING_ANSWERS: usize = 2 * CHUNK_BLOBS;

/// A stream is closed once this many of its blobs were not valid.
const MAX_INVALID: usize = 64;

/// How often a caller is told that its data arrives.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// The answers to a caller.
pub type Answers = ReceiverStream<Result<MailMoved, Status>>;

/// Stores the blobs that a caller offers, and answers. `permit` is released at the end.
pub fn answer(
    inner: &Arc<Inner>,
    permit: Permit,
    call: Call,
    progress: Progress,
    parts: Streaming<OffloadPart>,
) -> Answers {
    let (sender, receiver) = mpsc::channel(MAX_WAITING_ANSWERS);
    let (inner, stop) = (inner.clone(), inner.supervisor.token());
    inner.clone().supervisor.spawn_quiet(async move {
        let read = async {
            tokio::select! {
                read = read(&inner, parts, &progress, &sender) => read,
                never = show_progress(&progress, &sender) => match never {},
                rejected = inner.dismissed(&call) => Err(Status::permission_denied(rejected.detail)),
            }
        };
        if let Some(Err(status)) = stop.run_until_cancelled(read).await {
            // The caller may be gone.
            let _ = sender.send(Err(status)).await;
        }
        drop(permit);
    });
    ReceiverStream::new(receiver)
}

/// Sends empty answers while data keeps arriving, so that the caller can tell a slow upload from a stalled one. The
/// caller itself sees only what its kernel has accepted, which may be far more than has arrived.
async fn show_progress(progress: &Progress, answers: &mpsc::Sender<Result<MailMoved, Status>>) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        if progress.idle_for() <= PROGRESS_INTERVAL {
            // If there is no room, real answers are on their way.
            let _ = answers.try_send(Ok(MailMoved::default()));
        }
    }
}

async fn read(
    inner: &Inner,
    mut parts: Streaming<OffloadPart>,
    progress: &Progress,
    answers: &mpsc::Sender<Result<MailMoved, Status>>,
) -> Result<(), Status> {
    let mut invalid = 0;
    loop {
        let chunk = chunk(&mut parts, progress, 2 * inner.bulk_timeout()).await?;
        if chunk.is_empty() {
            return Ok(());
        }
        let service = inner.cluster.links.mailbox_handler();
        let service = service.ok_or_else(|| Status::unavailable("this node is starting or has stopped"))?;
        for moved in service.store_offered(chunk).await {
            invalid += usize::from(moved.outcome() == MailMoveOutcome::Unfit);
            answers.send(Ok(moved)).await.map_err(|_| Status::cancelled("the caller has disconnected"))?;
        }
        if invalid >= MAX_INVALID {
            inner.refuse("unfit_blobs", "it offers blobs that are damaged, dated ahead, or have moved before");
            return Err(Status::invalid_argument("too many invalid blobs"));
        }
    }
}

/// Returns the blobs that have arrived, at least one; none at the end of the stream.
async fn chunk(
    parts: &mut Streaming<OffloadPart>,
    progress: &Progress,
    timeout: Duration,
) -> Result<Vec<MailMoving>, Status> {
    let timed_out = |_| Status::deadline_exceeded("no blob in time");
    let mut chunk = Vec::new();
    let mut bytes = 0;
    let mut next = progress.watch(timeout, TRANSFER_LIMIT, parts.message()).await.map_err(timed_out)??;
    while let Some(part) = next.take() {
        let blob = part.blob.ok_or_else(|| Status::invalid_argument("a part without a blob"))?;
        bytes += blob.body.len();
        chunk.push(blob);
        if chunk.len() < CHUNK_BLOBS && bytes < CHUNK_BYTES {
            next = parts.message().now_or_never().transpose()?.flatten();
        }
    }
    Ok(chunk)
}
