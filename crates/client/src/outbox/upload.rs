//! The state of one message on its way to several mailboxes: which bytes each recipient still lacks, and which frames
//! the node has yet to answer. It does no I/O.
//!
//! Recipients who lack the same chunk share one frame. A recipient can join chunks in any order, so a refused or
//! unanswered chunk simply goes back to the recipient's list of missing ranges. If there was no room for it, a
//! small query goes first, and the chunk follows only when the node says that it would fit.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::Error;
use waystation_domain::mailbox::BLOB_OVERHEAD_BYTES;
use waystation_platform::backoff::Backoff;
use waystation_wire::blob::{OVERHEAD_BYTES, PREFIX_BYTES, SHARED_OVERHEAD_BYTES};
use waystation_wire::vauchi::multicast::MAX_RECIPIENTS;
use waystation_wire::vauchi::reply::Terms;

/// The largest chunk. At this size, the 25 MB that a sender may store by default need less than the default burst of 60
/// messages.
pub(super) const MAX_CHUNK_BYTES: usize = 512 * 1024;

/// The room in a frame for a message id that is longer than the UUID which the node assumes, and for a lifetime.
const SPARE_BYTES: usize = 128;

/// The room that one recipient takes in a frame for a group: the prefix, and less than 200 bytes of JSON.
const COPY_BYTES: usize = PREFIX_BYTES + 200;

/// The bounds of the backoff for a mailbox that has no room.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(15);

/// How a message is cut into frames for one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) chunk_bytes: usize,
    pub(super) copies_per_frame: usize,
}

impl Cut {
    /// Chooses the largest chunks that the node takes. For a group, a chunk leaves a quarter of the frame to
    /// recipients.
    pub(super) fn new(terms: &Terms, recipients: usize) -> Self {
        let frame_bytes = terms.blob_bytes.unwrap_or(usize::MAX).saturating_sub(SPARE_BYTES);
        let shared_bytes = MAX_CHUNK_BYTES.min(frame_bytes / 4 * 3);
        let copies_per_frame = MAX_RECIPIENTS.min((frame_bytes - shared_bytes) / COPY_BYTES);
        if recipients > 1 && copies_per_frame > 1 {
            return Self { chunk_bytes: shared_bytes, copies_per_frame };
        }
        Self { chunk_bytes: frame_bytes.saturating_sub(OVERHEAD_BYTES).clamp(1, MAX_CHUNK_BYTES), copies_per_frame: 1 }
    }

    /// Checks that a message fits into a sender's share of an empty mailbox. Otherwise only a recipient that saves
    /// chunks as they come can get it.
    pub(super) fn check_fits(self, total: usize, terms: &Terms) -> Result<(), String> {
        let lowest = |limits: [Option<usize>; 2]| limits.into_iter().flatten().min().unwrap_or(usize::MAX);
        let bytes = lowest([terms.sender_bytes, terms.mailbox_bytes]);
        let blobs = lowest([terms.sender_blobs, terms.mailbox_blobs]);
        let chunks = total.div_ceil(self.chunk_bytes).max(1);
        let overhead = if self.copies_per_frame > 1 { SHARED_OVERHEAD_BYTES } else { OVERHEAD_BYTES };
        let needed = total.saturating_add(chunks.saturating_mul(overhead + BLOB_OVERHEAD_BYTES as usize));
        let (needed, limit, unit, setting) = match (needed > bytes, chunks > blobs) {
            (true, _) => (needed, bytes, "bytes", "RELAY_MAX_STORAGE_PER_USER"),
            (_, true) => (chunks, blobs, "blobs", "RELAY_MAX_BLOBS_PER_USER"),
            _ => return Ok(()),
        };
        Err(format!(
            "the message takes {needed} {unit}, but the relay lets a sender store only {limit} in a mailbox: split the \
             message, or ask the operator to raise {setting}"
        ))
    }
}

/// One chunk for one or several recipients, who are identified by their positions in the upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) range: Range<usize>,
    /// The recipients whose copies are unanswered, in the order in which the node answers.
    pub(super) recipients: VecDeque<usize>,
    /// Whether the frame only asks if the chunk would fit. It then has one recipient.
    pub(super) is_query: bool,
}

/// The message for one recipient.
#[derive(Debug)]
struct Transfer {
    /// The ranges that are neither stored nor in flight, in ascending order.
    missing: VecDeque<Range<usize>>,
    in_flight: usize,
    stored_bytes: usize,
    /// The values of `missing` and `stored_bytes` at the stores that the upload has left.
    elsewhere: HashMap<usize, (VecDeque<Range<usize>>, usize)>,
    /// Whether the relay may have some chunks of the message, which are of no use without the others.
    is_partly_sent: bool,
    /// The time of the first refusal since a chunk was stored, and the time of the next attempt.
    refused: Option<(Instant, Instant)>,
    /// Whether the next frame has to ask for room.
    must_ask: bool,
    backoff: Backoff,
    failure: Option<Error>,
}

impl Transfer {
    fn is_stored(&self) -> bool {
        self.missing.is_empty() && self.in_flight == 0
    }

    fn is_over(&self) -> bool {
        self.is_stored() || self.failure.is_some()
    }

    /// Returns the next chunk, if one may be sent. After a refusal, a single chunk probes for room.
    fn next_chunk(&self, cut: Cut, now: Instant) -> Option<Range<usize>> {
        let may_send = self.refused.is_none_or(|(_, retry_at)| retry_at <= now && self.in_flight == 0);
        let range = self.missing.front().filter(|_| may_send && self.failure.is_none())?;
        Some(range.start..range.end.min(range.start + cut.chunk_bytes))
    }

    fn put_back(&mut self, range: Range<usize>) {
        self.in_flight -= 1;
        self.missing.insert(self.missing.partition_point(|other| other.start < range.start), range);
    }
}

/// The transfers of one message.
#[derive(Debug)]
pub(super) struct Upload {
    transfers: Vec<Transfer>,
    in_flight: VecDeque<Frame>,
    bytes: usize,
    /// The [number](super::stores::Stores::number) of the store that the frames go to.
    store: usize,
}

impl Upload {
    /// Starts to send `bytes` to each of `recipients`. An upload of zero bytes sends one empty chunk.
    pub(super) fn new(bytes: usize, recipients: usize) -> Self {
        let transfer = |_| Transfer {
            missing: std::iter::once(0..bytes).collect(),
            in_flight: 0,
            stored_bytes: 0,
            elsewhere: HashMap::new(),
            is_partly_sent: false,
            refused: None,
            must_ask: false,
            backoff: Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF),
            failure: None,
        };
        Self { transfers: (0..recipients).map(transfer).collect(), in_flight: VecDeque::new(), bytes, store: 0 }
    }

    /// Returns the frame to send now, and counts it as in flight. The chunk with the lowest offset goes first, so that
    /// recipients who have fallen behind catch up and share frames again. `admits` says whether it is a recipient's
    /// turn for a frame, which either has the whole message or not.
    pub(super) fn next_frame(&mut self, cut: Cut, now: Instant, admits: impl Fn(usize, bool) -> bool) -> Option<Frame> {
        let next = |recipient: usize, transfer: &Transfer| {
            let range = transfer.next_chunk(cut, now)?;
            admits(recipient, range.len() == self.bytes && !transfer.must_ask).then_some((range, transfer.must_ask))
        };
        let chunks = self.transfers.iter().enumerate().filter_map(|(recipient, transfer)| next(recipient, transfer));
        let wanted = chunks.min_by_key(|(range, _)| range.start)?;
        let ((range, is_query), mut recipients) = (wanted.clone(), VecDeque::new());
        let copies = if is_query { 1 } else { cut.copies_per_frame };
        for (recipient, transfer) in self.transfers.iter_mut().enumerate() {
            if recipients.len() < copies && next(recipient, transfer).as_ref() == Some(&wanted) {
                let rest = transfer.missing.pop_front().map(|first| range.end..first.end);
                rest.into_iter().filter(|rest| !rest.is_empty()).for_each(|rest| transfer.missing.push_front(rest));
                transfer.in_flight += 1;
                transfer.is_partly_sent |= range.len() < self.bytes;
                recipients.push_back(recipient);
            }
        }
        self.in_flight.push_back(Frame { range, recipients, is_query });
        self.in_flight.back().cloned()
    }

    /// Returns the frame that the node answers next.
    pub(super) fn oldest_frame(&self) -> Option<&Frame> {
        self.in_flight.front()
    }

    /// Records that the node has stored the oldest unanswered copy, or has room for it if that was the question.
    pub(super) fn stored(&mut self) {
        let is_query = self.oldest_frame().is_some_and(|frame| frame.is_query);
        let Some((recipient, range)) = self.take_oldest_copy() else { return };
        let transfer = &mut self.transfers[recipient];
        transfer.must_ask = false;
        if is_query {
            return transfer.put_back(range);
        }
        transfer.in_flight -= 1;
        transfer.stored_bytes += range.len();
        transfer.refused = None;
        transfer.backoff.reset();
    }

    /// Records that the node has refused the oldest unanswered copy, which is sent again after `retry_after` or else
    /// after a backoff. Returns the recipient, and for how long its copies have been refused without a success.
    pub(super) fn refused(&mut self, retry_after: Option<Duration>, now: Instant) -> Option<(usize, Duration)> {
        let (recipient, range) = self.take_oldest_copy()?;
        let transfer = &mut self.transfers[recipient];
        transfer.put_back(range);
        let since = transfer.refused.map_or(now, |(since, _)| since);
        // The refusals of the chunks that were in flight together count as one attempt.
        let backoff = || if transfer.in_flight == 0 { transfer.backoff.next(1.0) } else { FIRST_BACKOFF };
        transfer.refused = Some((since, now + retry_after.unwrap_or_else(backoff)));
        Some((recipient, now - since))
    }

    /// Makes a refused recipient ask for room before its next chunk.
    pub(super) fn ask_first(&mut self, recipient: usize) {
        self.transfers[recipient].must_ask = true;
    }

    /// Takes back the oldest unanswered copy, which was not stored through no fault of its own.
    pub(super) fn put_back_oldest(&mut self) {
        if let Some((recipient, range)) = self.take_oldest_copy() {
            self.transfers[recipient].put_back(range);
        }
    }

    /// Takes back the latest frame, which could not be made.
    pub(super) fn put_back_newest(&mut self) {
        if let Some(Frame { range, recipients, .. }) = self.in_flight.pop_back() {
            recipients.into_iter().for_each(|recipient| self.transfers[recipient].put_back(range.clone()));
        }
    }

    /// Goes on at this store, which needs all chunks of the unfinished transfers that it has not confirmed itself.
    /// Returns whether that undoes any progress. No frame may be unanswered.
    pub(super) fn move_to(&mut self, store: usize) -> bool {
        let (left, mut is_setback) = (std::mem::replace(&mut self.store, store), false);
        for transfer in self.transfers.iter_mut().filter(|it| left != store && !it.is_over()) {
            transfer.elsewhere.insert(left, (std::mem::take(&mut transfer.missing), transfer.stored_bytes));
            let (missing, stored_bytes) =
                transfer.elsewhere.remove(&store).unwrap_or_else(|| (std::iter::once(0..self.bytes).collect(), 0));
            is_setback |= stored_bytes < transfer.stored_bytes;
            (transfer.missing, transfer.stored_bytes) = (missing, stored_bytes);
        }
        is_setback
    }

    /// Gives up on one recipient, unless its message is stored or has failed already.
    pub(super) fn fail(&mut self, recipient: usize, cause: &Error) {
        let transfer = &mut self.transfers[recipient];
        if !transfer.is_stored() {
            transfer.failure.get_or_insert_with(|| cause.clone());
        }
    }

    /// Gives up on all recipients whose message is not stored.
    pub(super) fn fail_all(&mut self, cause: &Error) {
        (0..self.transfers.len()).for_each(|recipient| self.fail(recipient, cause));
    }

    /// Whether the message is stored or has failed for every recipient.
    pub(super) fn is_over(&self) -> bool {
        self.transfers.iter().all(Transfer::is_over)
    }

    pub(super) fn is_over_for(&self, recipient: usize) -> bool {
        self.transfers[recipient].is_over()
    }

    /// Whether no copy for this recipient is in flight.
    pub(super) fn is_answered(&self, recipient: usize) -> bool {
        self.transfers[recipient].in_flight == 0
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.transfers.iter().any(|transfer| transfer.failure.is_none() && !transfer.missing.is_empty())
    }

    pub(super) fn unanswered_bytes(&self) -> usize {
        self.in_flight.iter().filter(|frame| !frame.is_query).map(|frame| frame.range.len()).sum()
    }

    /// Returns the next time after `now` at which a refused recipient may be tried again.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.transfers.iter().filter_map(|transfer| Some(transfer.refused?.1)).filter(|at| *at > now).min()
    }

    /// Returns the bytes that are stored, as an average over the recipients who have not failed.
    pub(super) fn stored_bytes(&self) -> usize {
        let live = || self.transfers.iter().filter(|transfer| transfer.failure.is_none());
        live().map(|transfer| transfer.stored_bytes).sum::<usize>() / live().count().max(1)
    }

    /// Returns the cause if the message has failed for this recipient.
    pub(super) fn failure(&self, recipient: usize) -> Option<&Error> {
        let transfer = &self.transfers[recipient];
        transfer.failure.as_ref().filter(|_| !transfer.is_stored())
    }

    /// Whether this recipient's mailbox may hold chunks of a message that will never be complete.
    pub(super) fn needs_withdrawal(&self, recipient: usize) -> bool {
        self.failure(recipient).is_some() && self.transfers[recipient].is_partly_sent
    }

    fn take_oldest_copy(&mut self) -> Option<(usize, Range<usize>)> {
        let frame = self.in_flight.front_mut()?;
        let copy = (frame.recipients.pop_front()?, frame.range.clone());
        if frame.recipients.is_empty() {
            self.in_flight.pop_front();
        }
        Some(copy)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PAIRS: Cut = Cut { chunk_bytes: 10, copies_per_frame: 2 };

    fn frames(upload: &mut Upload, cut: Cut, now: Instant) -> Vec<(Range<usize>, Vec<usize>)> {
        std::iter::from_fn(|| upload.next_frame(cut, now, |_, _| true))
            .map(|frame| (frame.range, frame.recipients.into()))
            .collect()
    }

    #[test]
    fn recipients_share_frames_as_far_as_a_frame_has_room() {
        let sent = frames(&mut Upload::new(15, 3), PAIRS, Instant::now());
        assert_eq!(sent, [(0..10, vec![0, 1]), (0..10, vec![2]), (10..15, vec![0, 1]), (10..15, vec![2])]);
    }

    #[test]
    fn a_full_mailbox_delays_nobody_else_and_is_probed_with_one_chunk() {
        let (mut upload, now) = (Upload::new(20, 2), Instant::now());
        for _ in frames(&mut upload, PAIRS, now) {
            assert_eq!(upload.refused(None, now), Some((0, Duration::ZERO)));
            upload.stored();
        }
        assert!(frames(&mut upload, PAIRS, now).is_empty() && !upload.is_over());

        let later = upload.next_retry(now).unwrap();
        assert_eq!(frames(&mut upload, PAIRS, later), [(0..10, vec![0])]);
        assert_eq!(upload.refused(None, later), Some((0, FIRST_BACKOFF)));
        upload.fail_all(&Error::Expired);
        assert!(matches!([upload.failure(0), upload.failure(1)], [Some(Error::Expired), None]));
        assert_eq!([upload.needs_withdrawal(0), upload.needs_withdrawal(1)], [true, false]);
    }

    proptest! {
        #[test]
        fn an_upload_ends_only_when_one_store_has_every_byte_for_every_recipient(
            bytes in 0..60_usize,
            steps in prop::collection::vec((0..5_u8, 1..20_usize), 0..60),
        ) {
            let (mut upload, mut now, mut store) = (Upload::new(bytes, 3), Instant::now(), 0);
            let mut stored = vec![vec![None::<Vec<bool>>; 2]; 3];
            // Each step may be at a node with another chunk size. After the faults, every copy is stored.
            let mut steps = steps.into_iter().chain(std::iter::repeat_n((0, 7), 200));
            while !upload.is_over() {
                let (fault, chunk_bytes) = steps.next().unwrap();
                now += LONGEST_BACKOFF;
                frames(&mut upload, Cut { chunk_bytes, copies_per_frame: 2 }, now);
                let Frame { range, recipients, is_query } = upload.oldest_frame().unwrap().clone();
                match fault {
                    2 => drop(upload.refused(None, now)),
                    3 => {
                        store = chunk_bytes % 2;
                        while upload.oldest_frame().is_some() {
                            upload.put_back_oldest();
                        }
                        upload.move_to(store);
                    }
                    4 => upload.refused(None, now).into_iter().for_each(|(to, _)| upload.ask_first(to)),
                    _ if is_query => upload.stored(),
                    _ => {
                        stored[recipients[0]][store].get_or_insert(vec![false; bytes])[range].fill(true);
                        upload.stored();
                    }
                }
            }
            prop_assert!(stored.iter().all(|stores| stores.contains(&Some(vec![true; bytes]))));
            prop_assert_eq!(upload.stored_bytes(), bytes);
        }
    }
}
