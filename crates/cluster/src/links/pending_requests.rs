//! Requests to other nodes: matches replies to them, and says why one has no reply.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::error::Elapsed;
use tonic::Status;

use crate::proto::reply;
use waystation_domain::ids::NodeRun;

/// Text of the reply of an overloaded node. All releases use it, so it must not change.
const BUSY: &str = "busy";

/// Why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LinkRefused {
    /// The link's queue is full.
    #[error("the link to that node is full")]
    Full,
    /// This run of the node is not in the view.
    #[error("that node is gone")]
    Gone,
}

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// The request could not be sent.
    #[error(transparent)]
    Refused(#[from] LinkRefused),
    /// No reply arrived before the time-out.
    #[error("that node did not answer in time")]
    TimedOut,
    /// The link broke, and the request may have been lost with it.
    #[error("the link to that node broke before it answered")]
    Broken,
    /// The node is overloaded and has not handled the request.
    #[error("that node is overloaded")]
    Busy,
    /// The node replied that this request failed. Others may succeed.
    #[error("that node failed: {0}")]
    Failed(String),
}

/// A node that was asked, and its reply or the reason why there is none.
pub type Answer = (NodeRun, Result<reply::Body, AskError>);

impl From<Elapsed> for AskError {
    fn from(_: Elapsed) -> Self {
        Self::TimedOut
    }
}

impl From<Status> for AskError {
    fn from(status: Status) -> Self {
        Self::Failed(status.message().to_owned())
    }
}

impl AskError {
    /// Whether the node did not reply at all, so that it is not likely to reply to other requests now either.
    #[must_use]
    pub fn is_silence(&self) -> bool {
        match self {
            Self::Refused(_) | Self::TimedOut | Self::Broken => true,
            Self::Busy | Self::Failed(_) => false,
        }
    }
}

/// The reply of a node that is overloaded and has not handled the request.
#[must_use]
pub fn busy() -> reply::Body {
    reply::Body::Failed(BUSY.to_owned())
}

/// Turns a reply that reports a failure into an error.
fn check(answer: reply::Body) -> Result<reply::Body, AskError> {
    match answer {
        reply::Body::Failed(reason) if reason == BUSY => Err(AskError::Busy),
        reply::Body::Failed(reason) => Err(AskError::Failed(reason)),
        answer => Ok(answer),
    }
}

impl From<AskError> for reply::Body {
    /// Encodes the error for the node on whose behalf the request was forwarded.
    fn from(error: AskError) -> Self {
        match error {
            AskError::Busy => busy(),
            AskError::Failed(reason) => Self::Failed(reason),
            AskError::Refused(_) | AskError::TimedOut | AskError::Broken => Self::Failed(error.to_string()),
        }
    }
}

/// Requests of this node without a reply. An entry is removed when its requester stops waiting, so their number is
/// bounded by the requesters.
#[derive(Default)]
pub struct PendingRequests {
    last: AtomicU64,
    waiting: Arc<Mutex<Waiting>>,
}

type Waiting = HashMap<u64, oneshot::Sender<reply::Body>>;

/// Waits for the reply. Dropping it removes the request.
pub struct PendingReply {
    number: NonZeroU64,
    waiting: Arc<Mutex<Waiting>>,
    answer: oneshot::Receiver<reply::Body>,
}

impl PendingRequests {
    /// Registers a request. Returns its number, and its reply to wait for.
    pub fn open(&self) -> (NonZeroU64, PendingReply) {
        let number = NonZeroU64::MIN.saturating_add(self.last.fetch_add(1, Ordering::Relaxed));
        let (sender, answer) = oneshot::channel();
        self.waiting.lock().insert(number.get(), sender);
        (number, PendingReply { number, waiting: self.waiting.clone(), answer })
    }

    /// Passes the reply to whoever waits for request `number`, if anybody still does.
    pub fn complete(&self, number: u64, body: reply::Body) {
        if let Some(sender) = self.waiting.lock().remove(&number) {
            // The requester may have given up just now.
            let _ = sender.send(body);
        }
    }
}

impl PendingReply {
    /// Waits for the reply.
    ///
    /// # Errors
    /// [`AskError`], after `timeout` at the latest.
    pub async fn within(mut self, timeout: Duration) -> Result<reply::Body, AskError> {
        check(tokio::time::timeout(timeout, &mut self.answer).await?.map_err(|_| AskError::TimedOut)?)
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.number.get());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::proto::Done;

    #[tokio::test]
    async fn a_reply_finds_its_request_and_a_dropped_request_is_forgotten() {
        let pending = PendingRequests::default();
        let (first, answer) = pending.open();
        let (second, dropped) = pending.open();
        drop(dropped);
        let done = reply::Body::Done(Done { count: 7, yes: false });
        pending.complete(second.get(), done.clone());
        pending.complete(first.get(), done.clone());
        assert_eq!(answer.within(Duration::from_secs(30)).await, Ok(done));
        assert!(pending.waiting.lock().is_empty());
    }

    #[test]
    fn busy_is_not_a_failure_and_survives_being_forwarded() {
        assert_eq!(check(busy()), Err(AskError::Busy));
        assert_eq!(check(AskError::Busy.into()), Err(AskError::Busy));
        assert_eq!(check(reply::Body::Failed("no".to_owned())), Err(AskError::Failed("no".to_owned())));
        assert!(matches!(check(AskError::TimedOut.into()), Err(AskError::Failed(_))));
        let done = reply::Body::Done(Done::default());
        assert_eq!(check(done.clone()), Ok(done));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_reply_times_out_and_is_forgotten() {
        let (pending, timeout, begun) = (PendingRequests::default(), Duration::from_secs(2), Instant::now());
        assert_eq!((pending.open().1.within(timeout).await, begun.elapsed()), (Err(AskError::TimedOut), timeout));
        assert!(pending.waiting.lock().is_empty());
    }
}
