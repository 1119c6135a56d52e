//! Tracks which of a session's holders have failed and are in backoff. A delivery skips these holders, so that one
//! store that is down does not delay the blobs of the others.

use super::{DeliveryState, Holder};

/// The backoff state of one holder.
#[derive(Debug, Default)]
pub(super) struct Retry {
    /// The number of consecutive failures.
    failures: u32,
    pub(super) is_backing_off: bool,
    /// Identifies the latest backoff, so that the timer of an earlier backoff cannot end it.
    backoff_id: u64,
}

impl DeliveryState {
    /// Records a failure of a holder, and starts a backoff that lasts until [`DeliveryState::end_backoff`] or until the
    /// holder answers. Returns the number of consecutive failures and the id of the backoff.
    pub fn failed(&mut self, holder: Holder) -> Option<(u32, u64)> {
        let retry = self.retry_mut(holder)?;
        retry.is_backing_off = true;
        retry.failures = retry.failures.saturating_add(1);
        retry.backoff_id += 1;
        Some((retry.failures, retry.backoff_id))
    }

    /// Whether a holder has failed, and must not be read until its backoff ends.
    pub fn is_backing_off(&self, holder: Holder) -> bool {
        match holder.index() {
            None => self.retry_here.is_backing_off,
            Some(at) => self.others.get(at).is_some_and(|other| other.retry.is_backing_off),
        }
    }

    /// Whether the last request to some holder has failed.
    pub fn has_failed_holder(&self) -> bool {
        self.retry_here.failures > 0 || self.others.iter().any(|other| other.retry.failures > 0)
    }

    /// Ends the backoff with this id, so that the holder is retried. Returns false, and does nothing, if a later
    /// backoff has begun.
    pub fn end_backoff(&mut self, holder: Holder, backoff_id: u64) -> bool {
        let retry = self.retry_mut(holder).filter(|retry| retry.backoff_id == backoff_id);
        retry.map(|retry| retry.is_backing_off = false).is_some()
    }

    /// Records that a holder has answered, which resets its backoff.
    pub fn answered(&mut self, holder: Holder) {
        if let Some(retry) = self.retry_mut(holder) {
            (retry.failures, retry.is_backing_off) = (0, false);
        }
    }

    fn retry_mut(&mut self, holder: Holder) -> Option<&mut Retry> {
        match holder {
            Holder::Here => Some(&mut self.retry_here),
            Holder::Other(_) => self.other_mut(holder).map(|other| &mut other.retry),
        }
    }
}
