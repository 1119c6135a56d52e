//! Holds back a blob's receipts until its sender has been answered `Stored`.
//!
//! A blob is announced only after that answer. But a recipient that is already reading its mailbox can find the blob
//! sooner. The sender would then get `Delivered` before `Stored`, and the message's status would seem to go backwards.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::Session;

/// Maximum number of receipts that are held back for a blob, which has only two. Any more belong to other blobs with
/// the same message id.
const MAX_RECEIPTS: usize = 2;

/// The blobs of a session that await their answer, oldest first. The window of the pipeline bounds their number.
#[derive(Default)]
pub struct Unanswered(VecDeque<Blob>);

struct Blob {
    message_id: Arc<str>,
    receipts: Vec<Bytes>,
}

impl Unanswered {
    /// Holds back a receipt if its blob is unanswered. Returns the receipt to send now: this one if the blob is
    /// answered, or the oldest held one if [`MAX_RECEIPTS`] is exceeded.
    fn pass(&mut self, message_id: &str, receipt: Bytes) -> Option<Bytes> {
        let Some(blob) = self.0.iter_mut().find(|blob| *blob.message_id == *message_id) else { return Some(receipt) };
        blob.receipts.push(receipt);
        (blob.receipts.len() > MAX_RECEIPTS).then(|| blob.receipts.remove(0))
    }

    /// Forgets the oldest blob, and returns the receipts that have waited for its answer.
    fn pop(&mut self) -> Vec<Bytes> {
        let oldest = self.0.pop_front();
        if self.0.is_empty() {
            // Most connections are idle, and should keep no memory for this.
            self.0.shrink_to_fit();
        }
        oldest.map(|blob| blob.receipts).unwrap_or_default()
    }
}

impl Session {
    /// Holds the receipts of a blob back until [`Session::release_receipts`] is called for it.
    pub fn hold_receipts(&self, message_id: Arc<str>) {
        self.unanswered.lock().0.push_back(Blob { message_id, receipts: Vec::new() });
    }

    /// Sends the receipts that have waited for the oldest unanswered blob, whose answer has just been queued.
    pub fn release_receipts(&self) {
        // The lock delays new receipts until these are sent, which keeps their order.
        let mut unanswered = self.unanswered.lock();
        for receipt in unanswered.pop() {
            self.send_receipt(receipt);
        }
    }

    /// Sends a receipt, or holds it back until its blob has been answered. Returns false if a receipt had to be
    /// dropped.
    pub fn send_receipt_after_answer(&self, message_id: &str, receipt: Bytes) -> bool {
        let mut unanswered = self.unanswered.lock();
        unanswered.pass(message_id, receipt).is_none_or(|receipt| self.send_receipt(receipt))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::session;

    #[test]
    fn a_reused_message_id_holds_back_two_receipts_at_most_and_loses_none() {
        let session = session(1, None, None);
        session.hold_receipts("m".into());
        session.hold_receipts("m".into());
        let mut unanswered = session.unanswered.lock();
        let sent: Vec<_> =
            ["1", "2", "3", "4"].into_iter().filter_map(|text| unanswered.pass("m", text.into())).collect();
        assert_eq!(sent, ["1", "2"]);
        assert_eq!(unanswered.pop(), ["3", "4"]);
        assert!(unanswered.pop().is_empty());
        assert_eq!(unanswered.0.capacity(), 0);
        assert_eq!(unanswered.pass("m", "5".into()).unwrap(), "5");
    }
}
