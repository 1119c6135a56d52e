//! Delays the delivery mark of a single blob, in the hope that the client's acknowledgment makes it unnecessary.
//!
//! A *delivery mark* tells a blob's holder to record the delivery and send the receipt `Delivered`. An acknowledgment
//! sends that receipt too, so skipping the mark saves one of the three disk syncs in a blob's life, and a frame between
//! nodes. This applies only to a *lone* blob, one that is delivered in a batch by itself.
//!
//! The delay pays off only if the acknowledgment comes quickly, so marks are delayed only after the client has
//! acknowledged several lone blobs in a row promptly.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use waystation_domain::mailbox::MessageKey;

/// Maximum time by which a mark, and thus the sender's receipt, is delayed.
const MAX_DELAY: Duration = Duration::from_millis(50);

/// Marks are delayed once the client has acknowledged this many lone blobs in a row within [`MAX_DELAY`].
const PROMPT_STREAK: u8 = 4;

/// Tracks how promptly a session's client acknowledges lone blobs.
#[derive(Debug, Default)]
pub struct MarkDelay {
    /// The last lone blob, while it is unacknowledged, and the deadline for its acknowledgment to count as prompt.
    open: Option<(MessageKey, Instant)>,
    streak: u8,
    waiting: Option<oneshot::Sender<()>>,
}

/// A handle with which a delayed mark waits for the acknowledgment of its blob.
pub struct ExpectedAck {
    deadline: Instant,
    arrival: oneshot::Receiver<()>,
}

impl MarkDelay {
    /// Records that a lone blob is about to be sent. Returns `None` if its mark should not wait.
    pub fn begin(&mut self, message: MessageKey, now: Instant) -> Option<ExpectedAck> {
        let deadline = now + MAX_DELAY;
        if self.open.replace((message, deadline)).is_some() {
            self.streak = 0;
        }
        (self.streak >= PROMPT_STREAK).then(|| {
            let (waiting, arrival) = oneshot::channel();
            self.waiting = Some(waiting);
            ExpectedAck { deadline, arrival }
        })
    }

    pub fn acknowledged(&mut self, message: MessageKey, now: Instant) {
        let Some((_, deadline)) = self.open.take_if(|(open, _)| *open == message) else { return };
        self.streak = if now < deadline { self.streak.saturating_add(1) } else { 0 };
        if let Some(waiting) = self.waiting.take() {
            // Sending fails only if the mark has stopped waiting.
            let _ = waiting.send(());
        }
    }

    /// Ends the wait of a mark, so that it does not hold up further blobs.
    pub fn release(&mut self) {
        self.waiting = None;
    }
}

impl ExpectedAck {
    /// Waits for the acknowledgment. Returns false if the blob has to be marked after all.
    pub async fn arrives(self) -> bool {
        matches!(timeout_at(self.deadline, self.arrival).await, Ok(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::session::{DeliveryState, MailboxKind};

    fn message(id: &str) -> MessageKey {
        MessageKey::of("s", "r", id)
    }

    /// The delay of a prompt client, and the wait for the acknowledgment of its blob `lone`.
    fn waiting(since: Instant) -> (MarkDelay, ExpectedAck) {
        let mut delay = MarkDelay::default();
        for _ in 0..PROMPT_STREAK {
            assert!(delay.begin(message("earlier"), since).is_none());
            delay.acknowledged(message("earlier"), since);
        }
        let ack = delay.begin(message("lone"), since).unwrap();
        (delay, ack)
    }

    #[tokio::test(start_paused = true)]
    async fn a_prompt_acknowledgment_replaces_the_mark() {
        let now = Instant::now();
        let (mut delay, ack) = waiting(now);
        delay.acknowledged(message("lone"), now);
        assert!(ack.arrives().await);
        assert!(delay.begin(message("next"), now).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_mark_that_waits_in_vain_is_sent_at_the_limit_and_the_next_does_not_wait() {
        for acknowledged_late in ["lone", "another"] {
            let begun = Instant::now();
            let (mut delay, ack) = waiting(begun);
            delay.acknowledged(message("another"), begun);
            assert_eq!((ack.arrives().await, begun.elapsed()), (false, MAX_DELAY));
            let now = Instant::now();
            delay.acknowledged(message(acknowledged_late), now);
            assert!(delay.begin(message("next"), now).is_none());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_mark_holds_up_no_further_blob() {
        let mut state = DeliveryState::default();
        let next_blob = |state: &mut DeliveryState| {
            state.acknowledge(MailboxKind::Blobs, message("lone"));
            state.expect_ack(message("lone"))
        };
        let ack = (0..100).find_map(|_| next_blob(&mut state)).unwrap();
        assert!(state.wake());
        assert_eq!(ack.arrives().now_or_never(), Some(false));
        assert!(next_blob(&mut state).is_none(), "the task has not looked for the further blob yet");
    }
}
