//! Reads past damaged blobs: one that cannot be read must not keep the others from being delivered and moved.

use bytes::Bytes;

use super::layout::blob_key;
use super::reads::{get, stored_until};
use super::{Moment, Page, PageLimit};
use crate::StoreError;
use crate::stage::{Family, Lookup, Scan};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobPosition, MailboxKey};

/// Returns the encoded blob at a position; `None` if there is none, or if it is damaged.
pub(super) fn encoded_blob(
    database: &dyn Lookup,
    mailbox: MailboxKey,
    position: BlobPosition,
) -> Result<Option<Bytes>, StoreError> {
    match database.get(Family::Blobs, &blob_key(mailbox, position)) {
        Err(error) if error.is_damage() => {
            tracing::error!(%error, ?mailbox, blob = %position.id, "a damaged blob is neither delivered nor moved");
            Ok(None)
        }
        value => value,
    }
}

/// One page of a mailbox without its damaged blobs. A scan of the blobs would end at the first of them, so this looks
/// up each blob that the entries of the messages name.
pub(super) fn page_without_damaged(
    database: &dyn Scan,
    mailbox: MailboxKey,
    after: Option<BlobPosition>,
    limit: PageLimit,
    at: Moment,
) -> Result<Page, StoreError> {
    let mut positions = stored_until(database, mailbox, None, Millis(u64::MAX), usize::MAX)?.positions;
    positions.retain(|position| Some(*position) > after);
    positions.sort_unstable();
    let mut page = Page::default();
    let mut bytes = 0;
    for position in positions {
        page.more = limit.is_reached(page.blobs.len(), bytes);
        if page.more {
            break;
        }
        if let Some(blob) = get(database, mailbox, position, at)? {
            bytes += blob.header.len() + blob.body.len();
            page.blobs.push(blob);
        }
    }
    Ok(page)
}
