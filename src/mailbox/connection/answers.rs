//! Answers and refusals. A client with the extension `answers` hears of every refusal, with its reason. Any other gets
//! a bare `Failed` or nothing, as Vauchi's protocol demands.

use std::num::NonZeroU32;
use std::sync::Arc;

use super::{Connections, Request};
use crate::mailbox::MAX_NAME_BYTES;
use crate::mailbox::refusal::{BlobRefusal, FrameRefusal};
use crate::mailbox::session::{Outcome, Pipeline, Session, acknowledgment, frame, frame_as};
use crate::security::limiter::ConnectionLimiter;
use crate::wire::vauchi::extensions::{Failure, Reason};
use crate::wire::vauchi::incoming::Salvaged;
use crate::wire::vauchi::outgoing::RelayPayload;
use crate::wire::vauchi::payload::Status;

/// Refusals per minute, and in one burst, that one connection is told the reason of. Most of them use up no other
/// limit, so a flooder would get them for free.
const MAX_REFUSALS: NonZeroU32 = NonZeroU32::new(600).unwrap();

/// The close code after more refusals than that.
const TOO_MANY_REFUSALS: u16 = 4429;

/// Bounds the refusals of one connection. Most connections never have one, so the limiter is made at the first.
#[derive(Default)]
pub struct RefusalBudget(Option<Box<ConnectionLimiter>>);

impl RefusalBudget {
    /// Takes one refusal from the budget, and closes the connection if that is used up.
    pub fn charge(&mut self, session: &Session) {
        if !self.0.get_or_insert_with(|| Box::new(ConnectionLimiter::new(MAX_REFUSALS))).check() {
            session.channel.outbox.close(TOO_MANY_REFUSALS, "too_many_refusals");
        }
    }
}

impl Request<'_> {
    /// Answers without further work, after all earlier requests have been answered.
    fn answer(self, outcome: Outcome) {
        self.run(false, std::future::ready(outcome));
    }

    pub(super) fn pong(self) {
        let pong = frame_as(self.id, RelayPayload::Pong);
        self.answer(Outcome::answer(pong));
    }

    /// Drops the request. Only a client that has asked for answers is told.
    pub(super) fn drop_with(self, failure: Failure) {
        if self.session.wants_answers() {
            let outcome = explained(self.id, failure);
            self.answer(outcome);
        }
    }
}

impl Connections {
    /// Counts and drops a request to which Vauchi's protocol has no answer.
    pub(super) fn ignore(&self, request: Request<'_>, why: FrameRefusal) {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.ignored, &why, None);
        metrics.mailbox.rejected.inc();
        request.drop_with(Reason::from(why).into());
    }

    /// Like [`Self::ignore`], for a frame that was not decoded. The answer names it if its id can be found.
    pub(super) fn ignore_frame(
        &self,
        session: &Arc<Session>,
        pipeline: &mut Pipeline,
        frame: &[u8],
        why: FrameRefusal,
    ) {
        let id = if session.wants_answers() { Salvaged::from_frame(frame).message_id } else { "".into() };
        self.ignore(Request { session, pipeline, id: id_to_repeat(&id), bytes: 0 }, why);
    }

    /// Answers `Failed`, in order with the other answers of the session.
    pub(super) fn refuse(&self, request: Request<'_>, why: BlobRefusal) {
        let outcome = self.failed(request.session, request.id, why);
        request.answer(outcome);
    }

    /// Counts a request that has failed, and returns the answer `Failed`.
    pub(super) fn failed(&self, session: &Session, id: &str, why: BlobRefusal) -> Outcome {
        let failure = self.count_failure(why);
        match session.wants_answers() {
            true => explained(id, failure),
            false => Outcome::answer(acknowledgment(id, Status::Failed)),
        }
    }

    /// Counts a request that has failed, and returns what its client may be told.
    pub(super) fn count_failure(&self, why: BlobRefusal) -> Failure {
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.mailbox.failed, &why, None);
        metrics.mailbox.rejected.inc();
        Reason::from(why).into()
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

/// Returns the id by which a refusal names a message: its own, unless that is too long to be sent back.
pub fn id_to_repeat(id: &str) -> &str {
    if id.len() <= MAX_NAME_BYTES { id } else { "" }
}

fn explained(message_id: &str, failure: Failure) -> Outcome {
    let answer = frame(RelayPayload::Refusal { message_id, failure, server_time: None });
    // The blobs behind a refused one were on their way already, and have used up the rate.
    Outcome { is_charged: failure.reason != Reason::OutOfOrder, ..Outcome::answer(answer) }
}
