//! Makes room in a full mailbox by deleting its expired blobs at once, so that a sender is not refused merely because
//! the next sweep has not run yet.

use super::calls::{MAX_SCANNED, SWEEP_STEP, deletion_size};
use super::counts::set_oldest;
use super::{Moment, expiry, reads};
use crate::StoreError;
use crate::backend::{Backend, Outcome};
use crate::clock_check::is_short_lived;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::MailboxKey;

/// Deletes the expired blobs among the first [`MAX_SCANNED`] messages of a mailbox. If the node's clock may be ahead,
/// this deletes only [short-lived](is_short_lived) blobs.
pub(super) async fn reclaim<B: Backend>(backend: &B, mailbox: MailboxKey, at: Moment) -> Result<(), StoreError> {
    let is_doubtful = backend.sweep_state().clock_check.may_be_ahead(at.now);
    let horizon = if is_doubtful { Millis(0) } else { at.horizon };
    let part = backend.read(move |database| reads::stored_until(database, mailbox, None, horizon, MAX_SCANNED)).await?;
    for expired in part.positions.chunks(SWEEP_STEP) {
        let expired: Vec<_> = expired.iter().map(|position| (mailbox, *position)).collect();
        backend.commit(deletion_size(expired.len()), move |stage| expiry::delete_expired(stage, &expired)).await?;
    }
    let (early, left): (Vec<_>, Vec<_>) = part.expiring.into_iter().partition(|(expires, _, position)| {
        *expires <= at.now && (!is_doubtful || is_short_lived(position.id.time(), *expires))
    });
    for expired in early.chunks(SWEEP_STEP).map(<[_]>::to_vec) {
        backend
            .commit(deletion_size(expired.len()), move |stage| expiry::delete_expired_early(stage, &expired))
            .await?;
    }
    match part.oldest_other {
        Some(oldest) if part.next.is_none() && left.is_empty() => {
            backend.commit(deletion_size(1), move |stage| set_oldest(stage, mailbox, oldest).map(Outcome::Commit)).await
        }
        _ => Ok(()),
    }
}
