//! Tells new work from the messages that complete work, and refuses new work for an overloaded node.

use std::borrow::Cow;
use std::time::Duration;

use super::answers::refusal_with_reason;
use super::{Connections, MailboxProtocol, Request};
use crate::refusal::BlobRefusal;
use crate::session::Outcome;
use waystation_runtime::protocol::{Incoming, Priority};
use waystation_wire::vauchi::extensions::Failure;
use waystation_wire::vauchi::incoming::type_of;
use waystation_wire::vauchi::multicast::MAX_RECIPIENTS;
use waystation_wire::vauchi::payload::ClientPayload;

/// A longer frame carries contents, so it is new work, and takes much memory while it waits.
pub const SHORT_FRAME_BYTES: usize = 4096;

/// When to retry a request for which there was no memory.
const MEMORY_RETRY: Duration = Duration::from_secs(2);

/// Whether a message of this type brings something to an end, or keeps its connection alive.
pub fn completes(kind: &str) -> bool {
    matches!(kind, "Acknowledgment" | "DeviceSyncAck" | "Ping" | "AttachmentFetch" | "AttachmentRelease")
}

impl MailboxProtocol {
    /// Only a client with the extension `answers` can be told to retry, so the others just wait.
    pub(super) fn priority_of(&mut self, message: Incoming<'_>) -> Priority {
        let Some(session) = self.session.get() else { return Priority::Deferrable };
        let mut priority = if session.wants_answers() { Priority::Refusable } else { Priority::Deferrable };
        if let Incoming::Binary(message) = message
            && message.len() <= SHORT_FRAME_BYTES
            && let Some(frame) = self.channel.receive(message)
        {
            if type_of(&frame).is_some_and(|kind| completes(&kind)) {
                priority = Priority::Completes;
            }
            if let Cow::Owned(frame) = frame {
                self.decrypted = Some(frame);
            }
        }
        priority
    }
}

impl Connections {
    /// Returns a time to retry if the request is large and the unfinished ones have used up the memory.
    pub(super) fn lacks_memory(&self, bytes: usize, payload: &ClientPayload<'_>) -> Option<Duration> {
        let is_large = bytes > SHORT_FRAME_BYTES || matches!(payload, ClientPayload::MulticastUpdate(_));
        (is_large && self.context.throttle.is_overdrawn()).then_some(MEMORY_RETRY)
    }

    /// Refuses new work. That does not count against the connection, because a reconnect would be even more work.
    pub(super) fn shed(&self, mut request: Request<'_>, payload: &ClientPayload<'_>, retry_after: Duration) {
        if let ClientPayload::MulticastUpdate(update) = payload {
            for to in update.recipients.iter().take(MAX_RECIPIENTS) {
                drop(request.chain(&to.recipient_id, to.chain));
            }
        }
        // The frame does not stay in memory.
        request.bytes = 0;
        let failure = Failure { retry_after: Some(retry_after), ..self.count_failure(BlobRefusal::Overloaded) };
        let outcome = Outcome { is_charged: false, ..refusal_with_reason(request.id, failure) };
        request.answer(outcome);
    }
}

#[cfg(test)]
mod tests;
