//! Where sweeps go on, so that they do not scan entries that earlier sweeps deleted.
//!
//! For blobs by age it is the stamp below which no blob is left. It stays correct while older blobs are imported from
//! another store. In the indexes by expiry it is the entry that was deleted last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use super::clock_check::ClockCheck;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};

/// The progress of a process's sweeps.
#[derive(Debug, Default)]
pub(super) struct SweepState {
    pub(super) by_age: SweepCursor,
    pub(super) blobs_by_expiry: ExpiryCursor<BlobPosition>,
    pub(super) tombstones_by_expiry: ExpiryCursor<MessageKey>,
    /// Whether the clock was behind the ids of blobs at the last sweep. Then new blobs get an expiry time. Puts do not
    /// compare the clock themselves: if it is wrong for a moment, that time may be in the past once it is right.
    pub(super) is_clock_behind: AtomicBool,
    pub(super) clock_check: ClockCheck,
}

/// The last entry that was deleted from an index by expiry; `None`: a sweep begins at the front. An entry may be
/// written before it, so a sweep that finds nothing more after it begins again.
pub(super) type ExpiryCursor<T> = Mutex<Option<(Millis, MailboxKey, T)>>;

/// The stamp below which this process knows no blob to be left.
///
/// Without it, a sweep would read past the deletion markers of the last one. A blob that is put has a greater stamp
/// than all before it. One imported from another store may have a lower stamp, so it is [held](SweepCursor::hold)
/// before it is written.
#[derive(Debug, Default)]
pub(super) struct SweepCursor(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    cursor: u64,
    /// The stamps of blobs that are being imported, and how many blobs have each.
    held: BTreeMap<u64, usize>,
    /// Number of steps of sweeps that have begun.
    steps: u64,
    /// The least stamp of a blob that was being imported since the last of them began.
    least_held: u64,
}

/// A step of a sweep: it lists expired blobs, and deletes them.
#[derive(Debug, Clone, Copy)]
pub(super) struct SweepStep {
    number: u64,
    /// The stamp to read from.
    pub(super) start: u64,
}

/// Registers a blob that is being imported: the cursor does not pass its stamp before this is dropped, which must be
/// after the blob is written.
#[derive(Debug)]
pub(super) struct SweepHold {
    cursor: Arc<Mutex<State>>,
    stamp: u64,
}

impl SweepCursor {
    /// The cursor: the least stamp that a blob may have.
    pub(super) fn get(&self) -> u64 {
        self.0.lock().cursor
    }

    /// Registers a blob with this stamp before it is written; `None` if the cursor has passed the stamp, so that no
    /// sweep would find the blob.
    pub(super) fn hold(&self, stamp: u64) -> Option<SweepHold> {
        let mut state = self.0.lock();
        if stamp < state.cursor {
            return None;
        }
        *state.held.entry(stamp).or_default() += 1;
        state.least_held = state.least_held.min(stamp);
        Some(SweepHold { cursor: self.0.clone(), stamp })
    }

    /// Begins a step, before it reads. A step that finds nothing or fails need not be ended.
    pub(super) fn begin_step(&self) -> SweepStep {
        let mut state = self.0.lock();
        state.steps += 1;
        state.least_held = state.held.first_key_value().map_or(u64::MAX, |(stamp, _)| *stamp);
        SweepStep { number: state.steps, start: state.cursor }
    }

    /// Ends a step that has deleted all expired blobs below `stamp`. If steps overlap, only the last to begin moves the
    /// cursor: the imports since then are known.
    pub(super) fn end_step(&self, step: SweepStep, stamp: u64) {
        let mut state = self.0.lock();
        if step.number == state.steps {
            state.cursor = state.cursor.max(stamp.min(state.least_held));
        }
    }
}

impl Drop for SweepHold {
    fn drop(&mut self) {
        let mut state = self.cursor.lock();
        if let Some(count) = state.held.get_mut(&self.stamp) {
            *count -= 1;
            if *count == 0 {
                state.held.remove(&self.stamp);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_blob_below_the_cursor_can_be_imported() {
        let cursor = SweepCursor::default();
        cursor.end_step(cursor.begin_step(), 5);
        assert_eq!(cursor.get(), 5);
        assert!(cursor.hold(4).is_none() && cursor.hold(5).is_some());
    }

    #[test]
    fn the_cursor_does_not_pass_a_blob_that_is_being_imported() {
        // Three imports: begun before the step and ended since; begun and ended since; begun since and not ended.
        let cursor = SweepCursor::default();
        let before = cursor.hold(3);
        let step = cursor.begin_step();
        drop(before);
        cursor.end_step(step, 9);
        assert_eq!(cursor.get(), 3);
        let step = cursor.begin_step();
        drop(cursor.hold(4));
        cursor.end_step(step, 9);
        assert_eq!(cursor.get(), 4);
        let step = cursor.begin_step();
        let _since = cursor.hold(5);
        cursor.end_step(step, 9);
        assert_eq!(cursor.get(), 5);
        cursor.end_step(cursor.begin_step(), 9);
        assert_eq!(cursor.get(), 5);
    }

    #[test]
    fn of_overlapping_steps_only_the_last_to_begin_moves_the_cursor() {
        let cursor = SweepCursor::default();
        let first = cursor.begin_step();
        drop(cursor.hold(2));
        let second = cursor.begin_step();
        cursor.end_step(first, 9);
        assert_eq!(cursor.get(), 0, "the first has not seen the import");
        cursor.end_step(second, 9);
        assert_eq!(cursor.get(), 9);
    }
}
