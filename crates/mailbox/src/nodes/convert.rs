//! Conversion between the protobuf types of the links and the types of the domain.

use bytes::Bytes;

use crate::session::Inline;
use waystation_cluster::proto::{MailAttached, MailBlob, MailKnown, MailPlace, PullRequest, frame::Body};
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, Stamp};
use waystation_store::{PageLimit, StoredBlob};

pub fn mailbox(key: &MailboxKey) -> Bytes {
    Bytes::copy_from_slice(&key.0)
}

pub fn mailbox_from(bytes: &[u8]) -> Option<MailboxKey> {
    bytes.try_into().ok().map(MailboxKey)
}

pub fn mailboxes(keys: &[MailboxKey]) -> Bytes {
    keys.iter().map(|key| key.0).collect::<Vec<_>>().concat().into()
}

pub fn mailboxes_from(bytes: &[u8]) -> impl Iterator<Item = MailboxKey> {
    bytes.as_chunks().0.iter().copied().map(MailboxKey)
}

pub fn message(key: MessageKey) -> u64 {
    u64::from_be_bytes(key.to_bytes())
}

pub fn message_from(number: u64) -> Option<MessageKey> {
    MessageKey::from_bytes(number.to_be_bytes())
}

pub fn messages(keys: &[MessageKey]) -> Vec<u64> {
    keys.iter().map(|key| message(*key)).collect()
}

pub fn messages_from(numbers: &[u64]) -> Vec<MessageKey> {
    numbers.iter().filter_map(|number| message_from(*number)).collect()
}

pub fn position(position: BlobPosition) -> MailPlace {
    MailPlace { rank: position.rank, id: Bytes::copy_from_slice(&position.id.to_bytes()) }
}

pub fn position_from(place: &MailPlace) -> Option<BlobPosition> {
    Some(BlobPosition { rank: place.rank, id: blob_id_from(&place.id)? })
}

pub fn blob_id_from(bytes: &[u8]) -> Option<BlobId> {
    BlobId::from_bytes(bytes.try_into().ok()?)
}

pub fn blob(blob: StoredBlob) -> MailBlob {
    MailBlob { place: Some(position(blob.position)), header: blob.header, body: blob.body }
}

pub fn blob_from(blob: MailBlob) -> Option<StoredBlob> {
    Some(StoredBlob { position: position_from(blob.place.as_ref()?)?, header: blob.header, body: blob.body })
}

pub fn page_request(of: MailboxKey, after: Option<BlobPosition>, limit: PageLimit) -> PullRequest {
    PullRequest {
        mailbox: mailbox(&of),
        after: after.map(position),
        blobs: u32::try_from(limit.blobs).unwrap_or(u32::MAX),
        bytes: u32::try_from(limit.bytes).unwrap_or(u32::MAX),
        ..PullRequest::default()
    }
}

/// Returns the request that asks what a store or a cluster knows of these messages.
pub fn known_request(of: MailboxKey, keys: &[MessageKey]) -> Body {
    Body::MailKnown(MailKnown { mailbox: mailbox(&of), messages: messages(keys), ..MailKnown::default() })
}

pub fn inline(Inline { blob, follows, is_for_key }: Inline) -> MailAttached {
    MailAttached { header: blob.header, body: blob.body, follows: follows.get(), is_for_key }
}

/// Decodes an inline blob. Its bytes are slices of a whole batch of frames, so a short blob is copied out, or a slow
/// recipient would keep the whole batch in memory.
pub fn inline_from(attached: MailAttached, place: &MailPlace) -> Option<Inline> {
    const SHORT_BYTES: usize = 128 << 10;
    let MailAttached { header, body, follows, is_for_key } = attached;
    let body = if body.len() < SHORT_BYTES { Bytes::copy_from_slice(&body) } else { body };
    let blob = StoredBlob { position: position_from(place)?, header: Bytes::copy_from_slice(&header), body };
    Some(Inline { blob, follows: Stamp::new(follows)?, is_for_key })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use waystation_domain::mailbox::Stamp;

    proptest! {
        #[test]
        fn wire_types_are_decoded_as_they_were_encoded(name: String, id: String, rank: u64, stamp: u64, body: Vec<u8>) {
            let key = MailboxKey::blobs(&name);
            prop_assert_eq!(mailbox_from(&mailbox(&key)), Some(key));
            let two = [mailbox(&key), mailbox(&key)].concat();
            prop_assert_eq!(mailboxes_from(&two).collect::<Vec<_>>(), [key, key]);
            let known = MessageKey::of(&name, &name, &id);
            prop_assert_eq!(messages_from(&messages(&[known, known])), [known, known]);
            let at = BlobPosition { rank, id: BlobId::new(Stamp::new(stamp >> 4).unwrap(), known) };
            let stored = StoredBlob { position: at, header: id.into(), body: body.into() };
            prop_assert_eq!(blob_from(blob(stored.clone())), Some(stored));
        }

        #[test]
        fn malformed_keys_and_ids_are_ignored(bytes: Vec<u8>, number: u64) {
            prop_assert_eq!(mailboxes_from(&bytes).count(), bytes.len() / size_of::<MailboxKey>());
            prop_assert_eq!(message_from(number).map(message), Some(number).filter(|n| n >> 62 == 0));
            let place = MailPlace { rank: 0, id: bytes.clone().into() };
            if let Some(read) = position_from(&place) {
                prop_assert_eq!(&read.id.to_bytes()[..], &bytes[..]);
            }
        }
    }
}
