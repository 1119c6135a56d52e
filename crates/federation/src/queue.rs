//! The queue of frames for another cluster.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::Stream;
use parking_lot::Mutex;
use prost::Message;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use super::frames::{is_outcome, lane_of};
use super::lanes::{Lanes, SMALL_BYTES};
use super::proto::{Batch, Frame, frame::Body};
use super::read_limits::BATCH_BYTES;
use waystation_cluster::links::queue::{FrameBuffer, FrameQueue};
use waystation_cluster::links::{LinkRefused, QUEUE_BYTES};
use waystation_observe::metrics::Metrics;
use waystation_runtime::budget::Budget;

/// Memory that a frame uses besides its own bytes.
const FRAME_OVERHEAD_BYTES: usize = 128;

/// Frames that are encoded when they are sent, because the gRPC server takes no bytes.
impl FrameBuffer for Batch {
    type Frame = Frame;

    const BATCH_BYTES: usize = BATCH_BYTES;

    fn size(frame: &Frame) -> usize {
        frame.encoded_len() + FRAME_OVERHEAD_BYTES
    }

    fn add(&mut self, frame: Frame, _: usize) {
        self.frames.push(frame);
    }

    fn take(&mut self) -> Self {
        std::mem::take(self)
    }
}

/// The sending end of the queue; clones share it.
#[derive(Clone)]
pub struct Queue {
    frames: Arc<FrameQueue<Batch>>,
    pacing: Arc<Mutex<Pacing>>,
    metrics: Arc<Metrics>,
    _open: Arc<DropGuard>,
}

#[derive(Default)]
struct Pacing {
    /// `None` once the link has ended.
    lanes: Option<Lanes>,
    /// The number of received pieces whose confirmation has not been queued yet.
    unconfirmed: u32,
    spreads_pages: bool,
}

impl Queue {
    /// An empty queue, and the stream of batches that come out of it. Once the last clone is dropped, the stream ends
    /// after the frames that still wait.
    pub fn new(metrics: Arc<Metrics>, budget: &Budget) -> (Self, impl Stream<Item = Batch> + Send + Unpin + use<>) {
        let queued = budget.level(&metrics.federation.queued_bytes);
        let frames = Arc::new(FrameQueue::new(QUEUE_BYTES, queued.clone()));
        let open = CancellationToken::new();
        let dropped = Box::pin(open.clone().cancelled_owned());
        let pacing = Arc::new(Mutex::new(Pacing { lanes: Some(Lanes::new(queued)), ..Pacing::default() }));
        let batches = Batches { frames: frames.clone(), pacing: pacing.clone(), dropped, metrics: metrics.clone() };
        (Self { frames, pacing, metrics, _open: Arc::new(open.drop_guard()) }, batches)
    }

    /// Like [`Queue::new`], outside any node's memory budget.
    #[cfg(test)]
    pub fn unlimited(metrics: Arc<Metrics>) -> (Self, impl Stream<Item = Batch> + Send + Unpin) {
        Self::new(metrics, &Budget::unlimited())
    }

    /// Queues a frame.
    ///
    /// # Errors
    /// [`LinkRefused`], at once; the frame counts as dropped.
    pub fn push(&self, ask: u64, body: Body) -> Result<(), LinkRefused> {
        self.push_in(lane_of(&body), ask, body)
    }

    /// Queues a frame in `lane`. With `None`, the frame bypasses the lanes.
    ///
    /// # Errors
    /// As [`Queue::push`].
    pub fn push_in(&self, lane: Option<u64>, ask: u64, body: Body) -> Result<(), LinkRefused> {
        let is_outcome = is_outcome(&body);
        let frame = Frame { ask, body: Some(body) };
        let pushed = self.pace(|pacing| match pacing.lanes.as_mut().zip(lane) {
            Some((lanes, lane)) if lanes.must_wait(lane, &frame) => lanes.push(lane, &frame),
            _ if is_outcome => self.frames.push_beyond_limit(frame).map_err(|(refused, _)| refused),
            _ => self.frames.push(frame).map_err(|(refused, _)| refused),
        });
        pushed.inspect_err(|refused| {
            self.metrics.drop_one("federation", if *refused == LinkRefused::Full { "full" } else { "gone" });
        })
    }

    /// Records that the other side reads pages on several connections, which together carry more than this one.
    pub fn expect_spread_pages(&self) {
        self.pacing.lock().spreads_pages = true;
    }

    /// Whether a blob of this length should rather be read as a page.
    pub fn is_too_slow_for(&self, length: usize) -> bool {
        let mut pacing = self.pacing.lock();
        pacing.spreads_pages && length > SMALL_BYTES && pacing.lanes.as_mut().is_some_and(Lanes::is_congested)
    }

    /// Sends a confirmation for pieces that this side has received.
    pub fn confirm(&self, pieces: u32) {
        self.pace(|pacing| pacing.unconfirmed = pacing.unconfirmed.saturating_add(pieces));
    }

    /// Records that the other side has confirmed pieces, which makes room in the window.
    pub fn confirmed(&self, pieces: u32) {
        self.pace(|pacing| pacing.lanes.iter_mut().for_each(|lanes| lanes.confirm(pieces as usize)));
    }

    /// Queues all waiting pieces that fit, regardless of the window, so that they precede the last frame of the link.
    pub fn hurry(&self) {
        self.pace(|pacing| pacing.lanes.iter_mut().for_each(Lanes::hurry));
    }

    /// Applies `change`, and then queues the pieces and confirmations that are due. Any that do not fit are queued with
    /// a later frame, at the latest with a ping or its reply.
    fn pace<T>(&self, change: impl FnOnce(&mut Pacing) -> T) -> T {
        let mut pacing = self.pacing.lock();
        let result = change(&mut pacing);
        let frame = |body| Frame { ask: 0, body: Some(body) };
        if pacing.unconfirmed > 0 && self.frames.push_beyond_limit(frame(Body::Confirmed(pacing.unconfirmed))).is_ok() {
            pacing.unconfirmed = 0;
        }
        if let Some(lanes) = &mut pacing.lanes {
            lanes.release(|piece| self.frames.push(frame(Body::Piece(piece))).is_ok());
        }
        result
    }
}

/// The receiving end of the queue.
struct Batches {
    frames: Arc<FrameQueue<Batch>>,
    pacing: Arc<Mutex<Pacing>>,
    /// Resolves when the sending end is dropped.
    dropped: Pin<Box<WaitForCancellationFutureOwned>>,
    metrics: Arc<Metrics>,
}

impl Stream for Batches {
    type Item = Batch;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Batch>> {
        // Polled before the queue, which gets no more frames once this is ready.
        let is_dropped = self.dropped.as_mut().poll(cx).is_ready();
        let batch = match self.frames.poll_batch(cx) {
            // The queue yields once before it gives a batch, so only the second answer says whether it is empty.
            Poll::Pending if is_dropped => self.frames.poll_batch(cx),
            batch => batch,
        };
        match batch {
            Poll::Ready(batch) => {
                self.metrics.federation.frames_sent.inc_by(batch.frames as u64);
                Poll::Ready(Some(batch.buffer))
            }
            Poll::Pending if is_dropped => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for Batches {
    fn drop(&mut self) {
        self.pacing.lock().lanes = None;
        self.frames.close();
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;
    use crate::frames::wrap;
    use crate::proto::{Mail, Ping};
    use waystation_cluster::proto::{Refused, Reply, frame};

    fn numbers(batch: Option<Batch>) -> Vec<u64> {
        batch.unwrap().frames.iter().map(|frame| frame.ask).collect()
    }

    #[tokio::test]
    async fn frames_are_sent_in_order_until_the_stream_is_dropped() {
        let metrics = Metrics::new();
        let (queue, mut batches) = Queue::unlimited(metrics.clone());
        for ask in 1..=3 {
            queue.push(ask, Body::Ping(Ping {})).unwrap();
        }
        assert_eq!(numbers(batches.next().await), [1, 2, 3]);
        queue.push(4, Body::Ping(Ping {})).unwrap();
        drop(batches);
        assert_eq!(metrics.federation.queued_bytes.get(), 0);
        assert_eq!(queue.push(5, Body::Ping(Ping {})), Err(LinkRefused::Gone));
    }

    #[tokio::test]
    async fn a_full_queue_has_room_for_some_replies_and_outcomes_of_requests() {
        let (queue, _batches) = Queue::unlimited(Metrics::new());
        let large = Mail { node: "n".repeat(1 << 20), frame: None };
        for other in [Body::Mail(large), Body::Ping(Ping {})] {
            while queue.push(0, other.clone()).is_ok() {}
        }
        let refused = wrap(None, frame::Body::Refused(Refused::default()));
        assert_eq!(queue.push(0, refused), Ok(()));
        let mut replies = std::iter::repeat_with(|| queue.push(0, Body::Reply(Reply::default())));
        assert_eq!(replies.next(), Some(Ok(())));
        assert!(replies.any(|pushed| pushed == Err(LinkRefused::Full)));
    }

    #[tokio::test]
    async fn frames_that_wait_when_a_link_ends_are_still_sent() {
        let (queue, mut batches) = Queue::unlimited(Metrics::new());
        queue.push(1, Body::Ping(Ping {})).unwrap();
        drop(queue);
        assert_eq!(numbers(batches.next().await), [1]);
        assert_eq!(batches.next().await, None);

        let (queue, mut batches) = Queue::unlimited(Metrics::new());
        let mut next = batches.next();
        assert!(futures::poll!(&mut next).is_pending());
        drop(queue);
        assert_eq!(next.await, None);
    }
}
