//! The changes that delete expired entries from a key-value store: blobs, *tombstones*, which keep an acknowledged
//! message from being stored again, and *forwarding entries*, which say to which store a blob has moved.
//!
//! The caller finds the expired entries in a separate read, so an entry may have changed by the time it is deleted.
//! Each function therefore checks every entry again.

use super::changes::{delete_blob, delete_message, live, message};
use super::layout::{age_key, blob_expiry_key, tombstone_expiry_key};
use crate::StoreError;
use crate::backend::Outcome;
use crate::stage::{Family, Stage};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};

/// Deletes the listed blobs, which are older than the relay keeps any blob. Skips blobs that are gone. Returns the
/// number deleted.
pub(super) fn delete_expired(
    stage: &mut Stage<'_>,
    expired: &[(MailboxKey, BlobPosition)],
) -> Result<Outcome<usize>, StoreError> {
    let mut deleted = 0;
    for (mailbox, position) in expired {
        match live(stage, *mailbox, position.id.message())? {
            Some(live) if live.position == *position => {
                delete_blob(stage, *mailbox, &live, None)?;
                deleted += 1;
            }
            // Deleted since the list was made.
            _ => stage.delete(Family::BlobsByAge, &age_key(position.id, *mailbox)),
        }
    }
    Ok(Outcome::Commit(deleted))
}

/// Deletes the listed blobs, whose individual expiry time has passed, such as a lifetime set by the sender. Skips blobs
/// that are gone or whose expiry has changed. Returns the number deleted.
pub(super) fn delete_expired_early(
    stage: &mut Stage<'_>,
    expired: &[(Millis, MailboxKey, BlobPosition)],
) -> Result<Outcome<usize>, StoreError> {
    let mut deleted = 0;
    for (expires, mailbox, position) in expired {
        match live(stage, *mailbox, position.id.message())? {
            Some(live) if live.position == *position && live.expires == Some(*expires) => {
                delete_blob(stage, *mailbox, &live, None)?;
                deleted += 1;
            }
            // Deleted or extended since the list was made.
            _ => stage.delete(Family::BlobsByExpiry, &blob_expiry_key(*expires, *mailbox, *position)),
        }
    }
    Ok(Outcome::Commit(deleted))
}

/// Deletes the listed tombstones and forwarding entries. Skips those that are gone or whose expiry has changed. Returns
/// the number deleted.
pub(super) fn delete_tombstones(
    stage: &mut Stage<'_>,
    expired: &[(Millis, MailboxKey, MessageKey)],
) -> Result<Outcome<usize>, StoreError> {
    let mut deleted = 0;
    for (until, mailbox, key) in expired {
        match message(stage, *mailbox, *key)? {
            Some(old) if old.expiry() == Some(*until) => {
                delete_message(stage, *mailbox, *key, &old)?;
                deleted += 1;
            }
            _ => stage.delete(Family::TombstonesByExpiry, &tombstone_expiry_key(*until, *mailbox, *key)),
        }
    }
    Ok(Outcome::Commit(deleted))
}
