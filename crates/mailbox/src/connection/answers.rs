//! Sends the answers to a client's requests, and counts and reports refusals.
//!
//! A client with the extension `answers` is told of every refusal, with a reason. Other clients get a bare `Failed` or
//! no answer at all, as Vauchi's protocol demands.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{Connections, Request};
use crate::MAX_NAME_BYTES;
use crate::refusal::{BlobRefusal, FrameRefusal};
use crate::session::{MailboxKind, Outcome, Pipeline, Session, acknowledgment, frame, frame_as};
use waystation_observe::refusals::Refusal;
use waystation_security::limiter::ConnectionLimiter;
use waystation_wire::vauchi::extensions::{Failure, Reason};
use waystation_wire::vauchi::incoming::Salvaged;
use waystation_wire::vauchi::outgoing::RelayPayload;
use waystation_wire::vauchi::payload::Status;

/// Maximum number of explained refusals per minute on one connection, and also the size of a burst. Most refused
/// requests count against no other rate limit, so without this one a client could send them without bound.
const MAX_REFUSALS: NonZeroU32 = NonZeroU32::new(600).unwrap();

/// When to retry a blob whose sender has too many pushes waiting.
const BACKLOG_RETRY: Duration = Duration::from_secs(5);

/// The WebSocket close code for a connection that exceeds [`MAX_REFUSALS`].
const TOO_MANY_REFUSALS: u16 = 4429;

/// Rate-limits the refusals of one connection. Most connections never have a refusal, so the limiter is allocated only
/// when the first one occurs.
#[derive(Default)]
pub struct RefusalBudget(Option<Box<ConnectionLimiter>>);

impl RefusalBudget {
    /// Counts one refusal, and closes the connection if it has exceeded the limit.
    pub fn charge(&mut self, session: &Session) {
        if !self.0.get_or_insert_with(|| Box::new(ConnectionLimiter::new(MAX_REFUSALS))).check() {
            session.channel.outbox.close(TOO_MANY_REFUSALS, "too_many_refusals");
        }
    }
}

impl Request<'_> {
    /// Answers without further work, after all earlier requests have been answered.
    pub(super) fn answer(self, outcome: Outcome) {
        self.run(false, std::future::ready(outcome));
    }

    pub(super) fn pong(self) {
        let pong = frame_as(self.id, RelayPayload::Pong);
        self.answer(Outcome::answer(pong));
    }

    /// Refuses the request for a reason that has been counted.
    pub(super) fn fail_with(self, failure: Failure) {
        let outcome = refusal_for(self.session, self.id, failure);
        self.answer(outcome);
    }
}

impl Connections {
    /// Counts and discards a request for which Vauchi's protocol has no failure answer.
    pub(super) fn ignore(&self, request: Request<'_>, why: FrameRefusal) {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.ignored, &why, None);
        metrics.mailbox.rejected.inc();
        if request.session.wants_answers() {
            request.fail_with(Reason::from(why).into());
        } else if why == FrameRefusal::Oversize {
            self.report_untold(&why);
        }
    }

    /// Like [`Self::ignore`], for a frame that could not be decoded. The refusal carries the frame's message id, if the
    /// id can be salvaged.
    pub(super) fn ignore_frame(
        &self,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        frame: &[u8],
        why: FrameRefusal,
    ) {
        let id = if session.wants_answers() { Salvaged::from_frame(frame).message_id } else { "".into() };
        let throttle = &self.context.throttle;
        self.ignore(Request { session, pipeline, throttle, id: id_to_echo(&id), bytes: 0 }, why);
    }

    /// Runs a request that only the mailbox's owner may make, with no other beside it. `work` may return the frame of
    /// an answer, and the answer is `Stored` otherwise.
    ///
    /// It needs a proven key. Anybody may read a mailbox that no key owns, but a stranger's settings would remain after
    /// the rightful owner had claimed the mailbox.
    pub(super) fn as_owner<F: Future<Output = Result<Option<Bytes>, BlobRefusal>> + Send>(
        self: &Arc<Self>,
        request: Request<'_>,
        work: impl FnOnce(Arc<Self>, Arc<Session>) -> F + Send + 'static,
    ) {
        if request.session.who.key.is_none() {
            return self.refuse(request, BlobRefusal::Unproven);
        }
        let (this, session, id) = (self.clone(), request.session.clone(), request.id.to_owned());
        request.run(true, async move {
            let done = match session.require_access(MailboxKind::Blobs).await {
                Ok(()) => work(this.clone(), session.clone()).await,
                Err(why) => Err(why),
            };
            match done {
                Ok(answer) => Outcome::answer(answer.unwrap_or_else(|| acknowledgment(&id, Status::Stored))),
                Err(why) => this.failed(&session, &id, why),
            }
        });
    }

    /// Answers `Failed`, in order with the other answers of the session.
    pub(super) fn refuse(&self, request: Request<'_>, why: BlobRefusal) {
        let outcome = self.failed(request.session, request.id, why);
        request.answer(outcome);
    }

    /// Counts a request that has failed, and returns the answer `Failed`.
    pub(super) fn failed(&self, session: &Session, id: &str, why: BlobRefusal) -> Outcome {
        // Vauchi's client leaves without reading its answers, and does not send the message again.
        if !session.wants_answers() && session.channel.outbox.is_closed() {
            self.report_untold(&why);
        }
        refusal_for(session, id, self.count_failure(why))
    }

    /// Raises a problem if a setting is behind a refusal of which its client does not learn.
    fn report_untold(&self, why: &dyn Refusal) {
        if let Some(setting) = why.settings().first().map(|setting| setting.name()) {
            let detail = format_args!("messages are dropped because of {setting}, and their senders cannot be told");
            self.context.report_drop(setting, detail);
        }
    }

    /// Counts a failed request in the metrics, and returns the reason to give to its client.
    pub(super) fn count_failure(&self, why: BlobRefusal) -> Failure {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.failed, &why, None);
        metrics.mailbox.rejected.inc();
        if why == BlobRefusal::PushBacklog { Failure::rate_limited(BACKLOG_RETRY) } else { Reason::from(why).into() }
    }

    /// Sends the answer of a finished request, and announces the blob that it stored.
    pub(super) fn answer(&self, session: &Session, outcome: Outcome) {
        if let Some(answer) = outcome.answer
            && session.send(answer)
        {
            self.context.metrics.mailbox.sent.inc();
        }
        if outcome.holds_receipts {
            session.release_receipts();
        }
        self.announce(outcome.stored);
    }
}

/// Returns the message id to echo in a refusal, or an empty string if the client's id is too long.
pub fn id_to_echo(id: &str) -> &str {
    if id.len() <= MAX_NAME_BYTES { id } else { "" }
}

/// Returns the answer `Failed`, with its reason if the client has asked for reasons.
fn refusal_for(session: &Session, id: &str, failure: Failure) -> Outcome {
    match session.wants_answers() {
        true => refusal_with_reason(id, failure),
        false => Outcome::answer(acknowledgment(id, Status::Failed)),
    }
}

pub(super) fn refusal_with_reason(message_id: &str, failure: Failure) -> Outcome {
    let answer = frame(RelayPayload::Refusal { message_id, failure, server_time: None });
    // `OutOfOrder` does not count against the refusal limit. The client had sent the rest of the chain before it could
    // learn of the first refusal, and those blobs have already counted against its message rate. Nor does
    // `RecipientGone`, or a long list of lost devices would cut a sender off from its other recipients.
    let is_charged = !matches!(failure.reason, Reason::OutOfOrder | Reason::RecipientGone);
    Outcome { is_charged, ..Outcome::answer(answer) }
}
