//! Acknowledges blobs, so that the relay deletes them, and makes sure that the acknowledgments arrive.
//!
//! The relay does not answer an acknowledgment, so a `Ping` follows, whose `Pong` confirms all earlier ones.
//! Unconfirmed acknowledgments are repeated on the next connection.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::error::ClientError;
use super::session::Session;
use waystation_domain::mailbox::BlobId;
use waystation_wire::vauchi::payload::{Acknowledgment, ClientPayload, Ping, Status};

/// Number of sent acknowledgments that are remembered until they are confirmed. If an older one gets lost, its blob is
/// delivered again.
const MAX_UNCONFIRMED: usize = 100_000;

/// The most acknowledgments that wait for a relay that does not read. The blobs of further ones are delivered again.
const MAX_UNSENT: usize = 1_000_000;

/// No acknowledgment is queued behind this many frames, because a frame takes far more memory than an id.
const MAX_QUEUED_FRAMES: usize = 4096;

/// While blobs keep coming, their acknowledgments share one write in this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// The message id of the `Ping` that follows acknowledgments.
const CONFIRMATION_ID: &str = "confirm";

/// The blobs whose deletion the relay has not confirmed.
#[derive(Debug, Default)]
pub(super) struct Acknowledgments {
    /// The blobs, oldest first.
    blobs: VecDeque<BlobId>,
    /// How many of the oldest blobs the current session has acknowledged.
    sent: usize,
    /// How many of the oldest blobs the unanswered `Ping` confirms, if there is such a ping.
    confirming: Option<usize>,
    sent_at: Option<Instant>,
}

impl Acknowledgments {
    /// Adds blobs, which the next call of [`Acknowledgments::send`] acknowledges.
    pub(super) fn add(&mut self, blobs: impl IntoIterator<Item = BlobId>) {
        self.forget(self.sent.saturating_sub(MAX_UNCONFIRMED));
        let room = MAX_UNSENT.saturating_sub(self.blobs.len() - self.sent);
        self.blobs.extend(blobs.into_iter().take(room));
    }

    pub(super) fn are_confirmed(&self) -> bool {
        self.blobs.is_empty()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent < self.blobs.len()
    }

    /// Whether some are unsent, and should not wait for further ones.
    pub(super) fn are_due(&self) -> bool {
        self.has_unsent() && self.sent_at.is_none_or(|at| at.elapsed() >= WRITE_INTERVAL)
    }

    /// Queues the acknowledgments that this session has not sent yet, and a `Ping` unless one is unanswered.
    pub(super) fn send(&mut self, session: &mut Session) -> Result<(), ClientError> {
        if self.has_unsent() {
            self.sent_at = Some(Instant::now());
        }
        let end = self.blobs.len().min(self.sent + MAX_QUEUED_FRAMES.saturating_sub(session.queued()));
        for blob in self.blobs.range(self.sent..end) {
            let acknowledgment =
                Acknowledgment { message_id: blob.to_string().into(), status: Status::ReceivedByRecipient };
            session.send("ack", ClientPayload::Acknowledgment(acknowledgment))?;
        }
        self.sent = end;
        if self.sent > 0 && self.confirming.is_none() {
            self.confirming = Some(self.sent);
            session.send(CONFIRMATION_ID, ClientPayload::Ping(Ping {}))?;
        }
        Ok(())
    }

    /// Forgets the blobs that the `Pong` with this id confirms, if any.
    pub(super) fn confirm(&mut self, pong_id: &str) {
        if let Some(count) = self.confirming.take_if(|_| pong_id == CONFIRMATION_ID) {
            self.forget(count);
        }
    }

    /// Prepares for a new session, which has to send all unconfirmed acknowledgments again.
    pub(super) fn repeat_unconfirmed(&mut self) {
        (self.sent, self.confirming) = (0, None);
    }

    /// Lists the blobs whose deletion is not confirmed.
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = BlobId> {
        self.blobs.iter().copied()
    }

    fn forget(&mut self, count: usize) {
        self.blobs.drain(..count);
        self.sent -= count;
        self.confirming = self.confirming.map(|confirming| confirming.saturating_sub(count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(number: usize) -> BlobId {
        format!("00000000-0000-7000-8000-{number:012x}").parse().unwrap()
    }

    #[test]
    fn beyond_the_limit_only_sent_acknowledgments_are_forgotten() {
        let (mut acknowledgments, count) = (Acknowledgments::default(), MAX_UNCONFIRMED + 2);
        acknowledgments.add((0..count).map(blob));
        acknowledgments.add([]);
        assert_eq!(acknowledgments.unconfirmed().count(), count);

        (acknowledgments.sent, acknowledgments.confirming) = (count, Some(count));
        acknowledgments.add([blob(count)]);
        assert!(acknowledgments.unconfirmed().eq((2..=count).map(blob)));
        acknowledgments.confirm(CONFIRMATION_ID);
        assert!(acknowledgments.unconfirmed().eq([blob(count)]));
    }
}
