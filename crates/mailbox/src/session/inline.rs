//! Buffers the blobs that arrived *inline* with their announcement until the session's delivery task sends them.
//!
//! Inlining a blob is only an optimization that saves a read. An inline blob can be dropped at any time, as long as
//! its holder is then read instead.

use super::Holder;
use waystation_domain::mailbox::{BlobPosition, Stamp};
use waystation_store::{PageLimit, StoredBlob, Tail};

/// The limits for inline blobs. A recipient with this much waiting has not caught up, and reads further blobs in
/// pages. A single blob over the byte limit is never sent inline, because it would delay the other frames on a link.
pub const MAX_INLINE: PageLimit = PageLimit { blobs: 64, bytes: 512 << 10 };

/// A newly stored blob that is sent along with its announcement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inline {
    pub blob: StoredBlob,
    /// An upper bound on the stamps of all earlier blobs in the same mailbox and store. If a session's cursor has
    /// reached this stamp, the session can deliver the blob without skipping any other.
    pub follows: Stamp,
    /// Whether it was written to a key, so that only a session which has proven that key may get it.
    pub is_for_key: bool,
}

impl Inline {
    /// Prepares a blob to be sent inline. `tail` describes the mailbox before the blob was stored. Returns `None` if
    /// the blob or the mailbox's earlier contents exceed [`MAX_INLINE`].
    pub fn behind(tail: Tail, blob: StoredBlob) -> Option<Self> {
        let has_caught_up = tail.usage.blobs < MAX_INLINE.blobs as u64 && tail.usage.bytes < MAX_INLINE.bytes as u64;
        let is_small = blob.body.len() <= MAX_INLINE.bytes;
        (has_caught_up && is_small).then_some(Self { blob, follows: tail.stamp, is_for_key: false })
    }
}

/// The inline blobs of a session, each with its holder.
#[derive(Debug, Default)]
pub struct InlineBlobs(Vec<(Holder, Inline)>);

impl InlineBlobs {
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(_, waiting)| waiting.blob.body.len()).sum()
    }

    /// Adds a blob. Returns false if the buffer is full.
    #[must_use]
    pub fn push(&mut self, holder: Holder, inline: &Inline) -> bool {
        let has_room = self.0.len() < MAX_INLINE.blobs && self.bytes() < MAX_INLINE.bytes;
        if has_room {
            self.0.push((holder, inline.clone()));
        }
        has_room
    }

    /// Returns, in order, the blobs that come after their holders' cursors. The flag is true if no other blob can lie
    /// between the cursors and these blobs.
    pub fn after(mut self, cursor_of: impl Fn(Holder) -> Option<BlobPosition>) -> (Vec<(Holder, StoredBlob)>, bool) {
        // Each connection announces its own blobs, so those of two senders may arrive in either order.
        self.0.sort_by_key(|(_, inline)| inline.blob.position);
        let mut batch: Vec<(Holder, StoredBlob)> = Vec::with_capacity(self.0.len());
        let mut is_gapless = true;
        for (holder, Inline { blob, follows, .. }) in self.0 {
            let last = batch.iter().rfind(|(other, _)| *other == holder).map(|(_, last)| last.position);
            let cursor = last.or_else(|| cursor_of(holder));
            if cursor < Some(blob.position) {
                is_gapless &= follows <= cursor.map(|cursor| cursor.id.stamp()).unwrap_or_default();
                batch.push((holder, blob));
            }
        }
        (batch, is_gapless)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::mailbox::{BlobId, MessageKey, Usage};

    fn inline(follows: u64, stamp: u64, bytes: usize) -> Inline {
        let id = BlobId::new(Stamp::new(stamp).unwrap(), MessageKey::of("s", "r", "m"));
        let blob =
            StoredBlob { position: BlobPosition { rank: 0, id }, header: "".into(), body: vec![0; bytes].into() };
        Inline { blob, follows: Stamp::new(follows).unwrap(), is_for_key: false }
    }

    /// Buffers blobs, each given as its `follows` and its own stamp, and takes those after a cursor at stamp 2.
    fn after_cursor(arrivals: &[(u64, u64)]) -> (Vec<u64>, bool) {
        let mut waiting = InlineBlobs::default();
        assert!(arrivals.iter().all(|(follows, stamp)| waiting.push(Holder::Here, &inline(*follows, *stamp, 0))));
        let (batch, is_gapless) = waiting.after(|_| Some(inline(0, 2, 0).blob.position));
        (batch.iter().map(|(_, blob)| blob.position.id.stamp().get()).collect(), is_gapless)
    }

    #[test]
    fn blobs_are_sorted_and_those_that_a_page_has_had_are_dropped() {
        assert_eq!(after_cursor(&[(3, 4), (1, 2), (2, 3)]), (vec![3, 4], true));
        assert_eq!(after_cursor(&[(0, 9)]), (vec![9], true), "its mailbox was empty");
    }

    #[test]
    fn a_missing_blob_is_noticed_at_the_front_and_in_the_middle() {
        assert!(!after_cursor(&[(3, 4)]).1);
        assert!(!after_cursor(&[(2, 3), (4, 5)]).1);
    }

    #[test]
    fn a_session_keeps_no_more_than_the_limits() {
        for (bytes, most) in [(0, MAX_INLINE.blobs), (MAX_INLINE.bytes / 2, 2)] {
            let mut waiting = InlineBlobs::default();
            assert_eq!((1..100).filter(|stamp| waiting.push(Holder::Here, &inline(0, *stamp, bytes))).count(), most);
        }
    }

    #[test]
    fn no_blob_is_inline_that_is_large_or_behind_a_backlog() {
        let is_inline = |blobs: usize, bytes: usize, own_bytes| {
            let tail = Tail { usage: Usage { blobs: blobs as u64, bytes: bytes as u64 }, ..Tail::default() };
            Inline::behind(tail, inline(0, 1, own_bytes).blob).is_some()
        };
        let PageLimit { blobs, bytes } = MAX_INLINE;
        assert!(is_inline(blobs - 1, bytes - 1, bytes));
        assert!(!is_inline(blobs, 0, 0) && !is_inline(1, bytes, 0) && !is_inline(0, 0, bytes + 1));
    }
}
