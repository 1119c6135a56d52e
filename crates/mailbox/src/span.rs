//! Trace spans of a blob: a root where it is stored, and a child for each later step, on whichever node.
//!
//! No trace context is stored or sent. Each node derives the ids from the blob, so a trace outlasts restarts and passes
//! nodes that do not trace. Spans contain no names, ids or addresses of clients, and no sizes.

use super::refusal::BlobRefusal;
use waystation_domain::digest;
use waystation_domain::mailbox::BlobId;
use waystation_observe::refusals::Refusal;
pub use waystation_observe::trace::Timer;
use waystation_observe::trace::{DerivedTrace, Outcome};
use waystation_store::{Put, StoredBlob};

/// Number of bytes at the end of a blob that enter its trace id. They hold the tag of a ciphertext, and bound the cost.
const TAIL_BYTES: usize = 256;

/// Returns the trace of a blob.
///
/// The relay chooses the stamp in the id, so a client cannot choose whether its blob is sampled. The id alone would not
/// do: it is made of the time and a hash of sender, recipient and message id, so a reader of traces could test guesses
/// of who wrote to whom. That reader does not have the ciphertext.
pub fn trace_of(id: BlobId, body: &[u8]) -> DerivedTrace {
    let tail = &body[body.len().saturating_sub(TAIL_BYTES)..];
    DerivedTrace::of(digest(&[b"trace", &id.to_bytes(), tail]))
}

/// Records a put. One that stores nothing new is a trace of its own, because the trace of a blob has one root.
pub fn store(timer: Timer, body: &[u8], put: Result<Put, BlobRefusal>) {
    let trace = match put {
        Ok(Put::Stored(id)) => trace_of(id, body),
        _ => DerivedTrace::of(rand::random()),
    };
    trace.root("mailbox.store", timer).outcome(match put {
        Ok(Put::Stored(_)) => Outcome::Done("stored"),
        Ok(Put::Duplicate(_) | Put::Tombstone) => Outcome::Done("repeat"),
        Ok(Put::Refused(full)) => Outcome::Failed(BlobRefusal::from(full).label()),
        Err(why) => Outcome::Failed(why.label()),
    });
}

/// Records that this node has read blobs from its store for another node.
pub fn read(timer: Option<Timer>, blobs: &[StoredBlob]) {
    let Some(timer) = timer else { return };
    for blob in blobs {
        trace_of(blob.position.id, &blob.body).child("mailbox.read", timer);
    }
}

/// Records that this node has pulled blobs from another store.
pub fn pull(timer: Option<Timer>, blobs: &[StoredBlob], store: &str) {
    let Some(timer) = timer else { return };
    for blob in blobs {
        trace_of(blob.position.id, &blob.body).child("mailbox.pull", timer).set("store", store);
    }
}

/// Records that blobs were written to their recipient's socket, or that it closed before all of them were.
pub fn deliver(timer: Option<Timer>, traces: &[DerivedTrace], is_written: bool) {
    let Some(timer) = timer else { return };
    let outcome = if is_written { Outcome::Done("written") } else { Outcome::Failed("closed") };
    for trace in traces {
        trace.child("mailbox.deliver", timer).outcome(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::{MessageKey, Stamp};

    fn id(stamp: u64) -> BlobId {
        BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("sender", "recipient", "1"))
    }

    #[test]
    fn neither_the_id_nor_the_content_alone_gives_the_trace_of_a_blob() {
        let body = |last| [vec![0; 4 * TAIL_BYTES], vec![last]].concat();
        assert_eq!(trace_of(id(1), &body(1)), trace_of(id(1), &body(1)));
        assert_ne!(trace_of(id(1), &body(1)), trace_of(id(1), &body(2)));
        assert_ne!(trace_of(id(1), &body(1)), trace_of(id(2), &body(1)));
        assert_ne!(trace_of(id(1), b""), trace_of(id(2), b""));
    }
}
