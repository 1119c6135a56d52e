//! Rebuilds the entries that older formats wrote differently.
//!
//! Up to format 3 the index by age had the mailbox in the value, and so one entry for all blobs with the same id. The
//! index itself does not say which blobs lack an entry, so it is rebuilt from the entries of the messages.

use super::entries::{Message, decode_message};
use super::layout::{age_key, decode_message_key, encode_age};
use crate::StoreError;
use crate::stage::{Changes, Family, Scan, Value};

/// Entries read at a time.
const STEP: usize = 4096;

/// Bytes of a key of the index by age up to format 3: an id.
const OLD_AGE_KEY_BYTES: usize = 16;

/// Returns the changes for some entries from a key on, and the key to continue from; `None` after the last. It may be
/// repeated.
pub(crate) type Rebuild = fn(&dyn Scan, &[u8]) -> Result<(Changes, Option<Vec<u8>>), StoreError>;

/// All rebuilds, in this order.
pub(crate) const REBUILDS: &[Rebuild] = &[ages_of_messages, delete_old_ages];

/// Writes an entry in the index by age for each stored blob.
fn ages_of_messages(database: &dyn Scan, from: &[u8]) -> Result<(Changes, Option<Vec<u8>>), StoreError> {
    step(database, Family::Messages, from, |changes, key, value| {
        match (decode_message_key(key), decode_message(value)) {
            (Ok((mailbox, _)), Ok(Message::Live(live))) => {
                let position = live.position;
                let rank = encode_age(live.position.rank);
                changes.push(Family::BlobsByAge, &age_key(position.id, mailbox), Some(Value::Small(&rank)));
            }
            (Ok(_), Ok(Message::Tombstone(_) | Message::Forwarded(_))) => {}
            // The damaged entry stays as it was, and its readers get an error; the upgrade goes on for the others.
            (Err(error), _) | (_, Err(error)) => tracing::error!(%error, "store upgrade skipped a damaged message"),
        }
    })
}

/// Deletes the old entries of the index by age.
fn delete_old_ages(database: &dyn Scan, from: &[u8]) -> Result<(Changes, Option<Vec<u8>>), StoreError> {
    step(database, Family::BlobsByAge, from, |changes, key, _| {
        if key.len() == OLD_AGE_KEY_BYTES {
            changes.push(Family::BlobsByAge, key, None);
        }
    })
}

fn step(
    database: &dyn Scan,
    family: Family,
    from: &[u8],
    mut visit: impl FnMut(&mut Changes, &[u8], &[u8]),
) -> Result<(Changes, Option<Vec<u8>>), StoreError> {
    let mut changes = Changes::default();
    let mut count = 0;
    let mut next = None;
    database.scan(family, from, None, &mut |key, value| {
        if count == STEP {
            next = Some(key.to_vec());
            return Ok(false);
        }
        count += 1;
        visit(&mut changes, key, value);
        Ok(true)
    })?;
    Ok((changes, next))
}
