//! Trace spans of a blob that moves: one at the node that sends it, and one at the node that receives it.

use super::send::reason;
use crate::nodes::convert;
use crate::span::{Timer, trace_of};
use waystation_cluster::proto::{MailMoveOutcome, MailMoved, MailMoving};
use waystation_observe::trace::Outcome;
use waystation_store::TransferBlob;

/// Records that blobs were sent to the `cluster` or `node` (`kind`) with this name. Answers may be missing.
pub fn sent(timer: Option<Timer>, kind: &'static str, name: &str, blobs: &[TransferBlob], answers: &[MailMoved]) {
    let Some(timer) = timer else { return };
    for (number, blob) in blobs.iter().enumerate() {
        let outcome = answers.get(number).map_or(Outcome::Failed("unanswered"), outcome);
        trace_of(blob.position.id, &blob.body).child("mailbox.move", timer).set(kind, name).outcome(outcome);
    }
}

/// Records the answers of this node to blobs that it was offered.
pub fn received(timer: Timer, blobs: &[MailMoving], answers: &[MailMoved]) {
    for (blob, answer) in blobs.iter().zip(answers) {
        let Some(id) = convert::blob_id_from(&answer.id) else { continue };
        let mut span = trace_of(id, &blob.body).child("mailbox.import", timer);
        span.outcome(outcome(answer));
        // The message has another id here if a copy was stored before, or if its time was ahead of this node's clock.
        if let Some(here) = convert::blob_id_from(&answer.there).filter(|here| *here != id) {
            span.link(trace_of(here, &blob.body));
        }
    }
}

fn outcome(answer: &MailMoved) -> Outcome {
    match answer.outcome() {
        MailMoveOutcome::Taken => Outcome::Done("stored"),
        MailMoveOutcome::Done => Outcome::Done("acknowledged"),
        refused => Outcome::Failed(reason(refused)),
    }
}
