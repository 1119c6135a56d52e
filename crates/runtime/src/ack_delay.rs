//! Delays acknowledgments, as TCP does: on a busy connection an acknowledgment waits for the next outgoing message, so
//! that both share one write. For a short message, the write costs more than all other work.
//!
//! Waiting pays off only if that message comes soon. Acknowledgments are therefore held only after a *streak* of them
//! were each followed by a message in time, and the streak ends when one waits in vain. A quiet connection has neither
//! the delay nor a timer.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// The length of the streak from which acknowledgments are held.
const BUSY_STREAK: u8 = 8;

/// Acknowledgments are no longer held once this many bytes are queued, which is enough to justify a write.
const MAX_HELD_BYTES: usize = 4096;

/// Decides when the acknowledgments in a send queue are written. They wait for `MILLIS` milliseconds at most.
#[derive(Debug, Default)]
pub struct AckDelay<const MILLIS: u64> {
    /// The deadline of the first acknowledgment since the last message. It is set even if nothing is held, to measure
    /// the streak.
    deadline: Option<Instant>,
    streak: u8,
    /// Whether the queue contains only acknowledgments, and they are being held.
    is_holding: bool,
    /// Wakes the queue's reader at the deadline or earlier. A message does not cancel the timer, so most waits reuse
    /// it.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<const MILLIS: u64> AckDelay<MILLIS> {
    /// Records that an acknowledgment was added to a queue that held `bytes_before` bytes. Returns whether the queue's
    /// reader must be woken.
    #[must_use]
    pub fn ack_queued(&mut self, bytes_before: usize) -> bool {
        self.deadline.get_or_insert_with(|| Instant::now() + Duration::from_millis(MILLIS));
        let has_only_acks = self.is_holding || bytes_before == 0;
        self.is_holding = has_only_acks && self.streak >= BUSY_STREAK && bytes_before < MAX_HELD_BYTES;
        !self.is_holding || self.timer.as_ref().is_none_or(|timer| timer.is_elapsed())
    }

    /// Records that a message was queued, which releases the acknowledgments before it.
    pub fn message_queued(&mut self) {
        self.release();
        if let Some(deadline) = self.deadline.take() {
            self.streak = if Instant::now() < deadline { self.streak.saturating_add(1) } else { 0 };
        }
    }

    /// Stops holding the queued acknowledgments.
    pub fn release(&mut self) {
        self.is_holding = false;
    }

    /// Polls whether the queue's contents may be written now. It must always be called from the same task.
    pub fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while let Some(deadline) = self.deadline.filter(|_| self.is_holding) {
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            // Bypass Tokio's cooperative budget, or the timer might not start, and later acknowledgments rely on it.
            ready!(pin!(unconstrained(timer.as_mut())).poll(context));
            if timer.deadline() >= deadline {
                (self.is_holding, self.streak) = (false, 0);
            }
            self.timer = None;
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::FutureExt;

    use super::*;

    const MILLIS: u64 = 10;

    fn busy() -> AckDelay<MILLIS> {
        AckDelay { streak: BUSY_STREAK, ..AckDelay::default() }
    }

    fn is_due(delay: &mut AckDelay<MILLIS>) -> bool {
        poll_fn(|context| delay.poll_due(context)).now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledgments_wait_for_the_next_message_once_the_connection_is_busy() {
        let mut delay = AckDelay::<MILLIS>::default();
        for _ in 0..BUSY_STREAK {
            assert!(delay.ack_queued(0) && is_due(&mut delay));
            delay.message_queued();
        }
        assert!(delay.ack_queued(0), "the reader has to start the timer");
        assert!(!is_due(&mut delay));
        delay.message_queued();
        assert!(is_due(&mut delay));
        assert!(!delay.ack_queued(0), "the timer still runs");
    }

    #[tokio::test(start_paused = true)]
    async fn no_message_waits_and_no_more_acknowledgments_than_the_limit() {
        let mut delay = busy();
        assert!(delay.ack_queued(1) && is_due(&mut delay), "a message is queued before it");
        assert!(delay.ack_queued(0) && !is_due(&mut delay));
        assert!(!delay.ack_queued(MAX_HELD_BYTES - 1));
        assert!(delay.ack_queued(MAX_HELD_BYTES) && is_due(&mut delay));
    }

    #[tokio::test(start_paused = true)]
    async fn an_acknowledgment_without_a_next_message_leaves_alone_and_the_one_after_it_does_not_wait() {
        let mut delay = busy();
        assert!(delay.ack_queued(0));
        let begun = Instant::now();
        poll_fn(|context| delay.poll_due(context)).await;
        assert_eq!(begun.elapsed(), Duration::from_millis(MILLIS));
        delay.message_queued();
        assert!(delay.ack_queued(0) && is_due(&mut delay));
    }
}
