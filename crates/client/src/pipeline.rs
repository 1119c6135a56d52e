//! A connection for attachments alone, so that no message queues behind their chunks. It is opened on demand.
//!
//! Every request on it is safe to repeat at any node, so one stays in the queue until it has succeeded. Only as many
//! are in flight as the line has lately carried in a round trip and [`QUEUEING`], which leaves room for other traffic.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::dialer::{Dialer, GaveUp};
use super::error::{ClientError, TransferError};
use super::reasons;
use super::session::Session;
use waystation_platform::backoff::Backoff;
use waystation_wire::attachment::AttachmentId;
use waystation_wire::vauchi::handshake::Handshake;
use waystation_wire::vauchi::payload::ClientPayload;
use waystation_wire::vauchi::reply::{Refusal, Reply};

/// The most requests in flight.
const MAX_WINDOW: usize = 8;

/// The time for which a transfer may fill the queue of a slow line.
const QUEUEING: Duration = Duration::from_millis(200);

/// The bounds of the pause after a refusal that gives no time itself.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15);

/// The least time between two changes of the node after a refusal, which the next node may well repeat.
const MOVE_INTERVAL: Duration = Duration::from_secs(10);

/// A request counts as failing once this many connections have broken while it was waiting for its answer.
const MAX_BREAKS: u32 = 5;

#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) dialer: Dialer,
    /// The upload that has begun on the current connection, whose node therefore has all of it.
    pub(super) begun_here: Option<AttachmentId>,
    session: Option<Session>,
    /// The requests that have not succeeded, oldest first.
    queue: VecDeque<ClientPayload<'static>>,
    /// How many of the oldest requests are in flight. Their message ids count up from `first_id`.
    sent: usize,
    first_id: usize,
    /// The times of the recent answers, whose number is the window.
    answered_at: VecDeque<Instant>,
    /// The time of the first refusal of the oldest request, and the time of its next attempt.
    refused: Option<(Instant, Instant)>,
    /// The end of the wait after `rate_limited`, which also holds for the requests that follow one that is given up.
    paused_until: Option<Instant>,
    backoff: Backoff,
    may_move_at: Instant,
}

impl Pipeline {
    pub(super) fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            begun_here: None,
            session: None,
            queue: VecDeque::new(),
            sent: 0,
            first_id: 0,
            answered_at: VecDeque::new(),
            refused: None,
            paused_until: None,
            backoff: Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF),
            may_move_at: Instant::now(),
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < self.answered_at.len().max(1)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn push(&mut self, request: ClientPayload<'static>) {
        self.queue.push_back(request);
    }

    /// Gives up all requests.
    pub(super) fn clear(&mut self) {
        if self.sent > 0 {
            // The chunks that are still on their way would delay everything that follows.
            self.session = None;
            self.rewind();
        }
        self.queue.clear();
        self.refused = None;
    }

    /// Returns the session, after connecting if there is none.
    pub(super) async fn session(&mut self) -> Result<&mut Session, GaveUp> {
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                self.begun_here = None;
                self.dialer.connect(&Handshake { send_only: true, ..Handshake::default() }).await?
            }
        };
        Ok(self.session.insert(session))
    }

    pub(super) async fn close(&mut self) {
        self.clear();
        if let Some(session) = self.session.take() {
            session.close().await;
        }
    }

    /// Waits until the oldest request has succeeded, and returns its chunk if it is a fetch. A failure that may pass is
    /// retried for the time of `patience`. Without a request, this only keeps the connection alive. Cancel-safe.
    pub(super) async fn next(&mut self, patience: Duration) -> Result<Bytes, TransferError> {
        let mut breaks = 0;
        loop {
            if let Some(retry_at) = self.refused.map(|(_, at)| at).max(self.paused_until) {
                sleep_until(retry_at).await;
            }
            let span = self.session().await?.round_trip + QUEUEING;
            match self.exchange().await {
                Ok(Ok(data)) => {
                    self.succeeded(span);
                    return Ok(data);
                }
                Ok(Err(refusal)) => self.schedule_retry(refusal, patience)?,
                Err(error) => {
                    self.session = None;
                    self.rewind();
                    self.dialer.lost(&error)?;
                    breaks += 1;
                    if breaks >= MAX_BREAKS && self.dialer.has_failed_for(patience) {
                        return Err(TransferError::Broken(error));
                    }
                }
            }
        }
    }

    /// Fills the window, and reads the answer to the oldest request.
    async fn exchange(&mut self) -> Result<Result<Bytes, Refusal>, ClientError> {
        let session = self.session.as_mut().ok_or(ClientError::Closed)?;
        for request in self.queue.iter().take(self.answered_at.len().max(1)).skip(self.sent) {
            session.send(&(self.first_id + self.sent).to_string(), request.clone())?;
            self.sent += 1;
        }
        let id = self.first_id.to_string();
        loop {
            match session.next().await? {
                _ if self.sent == 0 => self.dialer.progressed(),
                Reply::AttachmentChunk { message_id, data } if message_id == id => return Ok(Ok(data)),
                // A frame that the node cannot read is refused with an empty id.
                Reply::Answer { message_id, refusal } if message_id == id || message_id.is_empty() => {
                    return Ok(refusal.map_or(Ok(Bytes::new()), Err));
                }
                _ => {}
            }
        }
    }

    fn succeeded(&mut self, span: Duration) {
        self.queue.pop_front();
        (self.sent, self.first_id, self.refused) = (self.sent - 1, self.first_id + 1, None);
        self.answered_at.push_front(Instant::now());
        self.answered_at.truncate(MAX_WINDOW);
        self.answered_at.retain(|at| at.elapsed() < span);
        self.backoff.reset();
        self.dialer.progressed();
    }

    fn schedule_retry(&mut self, refusal: Refusal, patience: Duration) -> Result<(), TransferError> {
        let (Refusal { reason, retry_after }, now) = (refusal, Instant::now());
        self.rewind();
        if matches!(reason.as_str(), "node_full" | "unavailable") && self.dialer.nodes() > 1 && self.may_move_at <= now
        {
            self.dialer.move_on(&ClientError::Closed);
            (self.session, self.may_move_at) = (None, now + MOVE_INTERVAL);
        }
        self.paused_until = retry_after.filter(|_| reason == "rate_limited").map(|wait| now + wait);
        let since = self.refused.map_or(now, |(since, _)| since);
        let may_pass = retry_after.is_some() || reasons::is_full(&reason);
        let error = TransferError::Refused { reason, may_pass };
        if !may_pass || now - since >= patience {
            return Err(error);
        }
        if self.refused.replace((since, now + retry_after.unwrap_or_else(|| self.backoff.next(1.0)))).is_none() {
            self.dialer.warn_once(format!("waiting, because {error}"));
        }
        Ok(())
    }

    /// Takes back the requests in flight. They get new ids, so their old answers are ignored.
    fn rewind(&mut self) {
        self.first_id += std::mem::take(&mut self.sent);
        self.answered_at.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_to_retry_outlasts_a_request_that_is_given_up() {
        let (mut pipeline, begun) = (Pipeline::new(crate::dialer::tests::failing()), Instant::now());
        let wait = 3 * pipeline.dialer.retry_for();
        let refusal = Refusal { reason: "rate_limited".to_owned(), retry_after: Some(wait) };
        pipeline.schedule_retry(refusal, Duration::ZERO).unwrap_err();
        pipeline.clear();
        pipeline.next(Duration::ZERO).await.unwrap_err();
        assert!(begun.elapsed() >= wait + pipeline.dialer.retry_for(), "it has dialed during the wait");
    }
}
