//! Stores the blobs that callers offload to this cluster. Blobs that it has not read yet wait at the caller
//! (back-pressure).

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Inner;
use super::auth::Side;
use super::proto::OffloadPart;
use crate::cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use crate::cluster::quota::Permit;
use crate::security::federation_tls::PresentedCertificates;

/// Blobs of one stream that are stored concurrently, so that they share group commits.
const CHUNK_BLOBS: usize = 256;

/// A chunk ends with the blob that brings its bodies to this many bytes.
const CHUNK_BYTES: usize = 2 << 20;

/// Answers that may wait to be sent.
const MAX_WAITING_ANSWERS: usize = 2 * CHUNK_BLOBS;

/// A stream is closed once this many of its blobs were not valid.
const MAX_INVALID: usize = 64;

/// The answers to a caller.
pub type Answers = ReceiverStream<Result<MailMoved, Status>>;

/// Stores the blobs that a caller offers, and answers. `permit` is released at the end.
pub fn answer(
    inner: &Arc<Inner>,
    permit: Permit,
    shown: PresentedCertificates,
    parts: Streaming<OffloadPart>,
) -> Answers {
    let (sender, receiver) = mpsc::channel(MAX_WAITING_ANSWERS);
    let (inner, stop) = (inner.clone(), inner.supervisor.token());
    inner.clone().supervisor.spawn_quiet(async move {
        let read = async {
            tokio::select! {
                read = read(&inner, parts, &sender) => read,
                rejected = inner.invalidated(Side::Called, &shown) => Err(Status::permission_denied(rejected.detail)),
            }
        };
        if let Some(Err(status)) = stop.run_until_cancelled(read).await {
            // The caller may be gone.
            sender.send(Err(status)).await.unwrap_or_default();
        }
        drop(permit);
    });
    ReceiverStream::new(receiver)
}

async fn read(
    inner: &Inner,
    mut parts: Streaming<OffloadPart>,
    answers: &mpsc::Sender<Result<MailMoved, Status>>,
) -> Result<(), Status> {
    let mut invalid = 0;
    loop {
        let chunk = chunk(&mut parts, 2 * inner.settings.config.peer_timeout).await?;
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
async fn chunk(parts: &mut Streaming<OffloadPart>, timeout: Duration) -> Result<Vec<MailMoving>, Status> {
    let timed_out = |_| Status::deadline_exceeded("no blob in time");
    let mut chunk = Vec::new();
    let mut bytes = 0;
    let mut next = tokio::time::timeout(timeout, parts.message()).await.map_err(timed_out)??;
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
