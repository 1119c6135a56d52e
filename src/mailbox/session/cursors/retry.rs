//! The holders that have failed, and wait for their retry.

use super::{DeliveryState, Holder};

/// The failures of one holder.
#[derive(Debug, Default)]
pub(super) struct Retry {
    failures: u32,
    /// Whether the holder failed and waits for its retry.
    pub(super) is_paused: bool,
    /// Number of the latest retry delay.
    pause: u64,
}

impl DeliveryState {
    /// Records a failure of a holder, which is skipped until [`DeliveryState::end_pause`] or until it answers. Returns
    /// its number of consecutive failures and the number of the retry delay that begins.
    pub fn failed(&mut self, holder: Holder) -> Option<(u32, u64)> {
        let retry = self.retry_mut(holder)?;
        retry.is_paused = true;
        retry.failures = retry.failures.saturating_add(1);
        retry.pause += 1;
        Some((retry.failures, retry.pause))
    }

    /// Whether a holder failed and waits for its retry.
    pub fn is_paused(&self, holder: Holder) -> bool {
        match holder.index() {
            None => self.retry_here.is_paused,
            Some(at) => self.others.get(at).is_some_and(|other| other.retry.is_paused),
        }
    }

    /// Whether the last request to some holder has failed.
    pub fn has_failed_holder(&self) -> bool {
        self.retry_here.failures > 0 || self.others.iter().any(|other| other.retry.failures > 0)
    }

    /// Ends the retry delay with this number. Returns true, and the holder may be retried, unless a later delay has
    /// begun.
    pub fn end_pause(&mut self, holder: Holder, pause: u64) -> bool {
        let retry = self.retry_mut(holder).filter(|retry| retry.pause == pause);
        retry.map(|retry| retry.is_paused = false).is_some()
    }

    pub fn answered(&mut self, holder: Holder) {
        if let Some(retry) = self.retry_mut(holder) {
            (retry.failures, retry.is_paused) = (0, false);
        }
    }

    fn retry_mut(&mut self, holder: Holder) -> Option<&mut Retry> {
        match holder {
            Holder::Here => Some(&mut self.retry_here),
            Holder::Other(_) => self.other_mut(holder).map(|other| &mut other.retry),
        }
    }
}
