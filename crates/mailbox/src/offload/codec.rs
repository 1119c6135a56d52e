//! Encodes a blob for its transfer to another store, and checks and decodes it there.

use bytes::Bytes;

use super::receive::Origin;
use crate::nodes::convert;
use waystation_cluster::proto::MailMoving;
use waystation_domain::clock::Millis;
use waystation_domain::digest;
use waystation_domain::mailbox::{BlobId, SenderKey, Stamp};
use waystation_store::{Moment, TransferBlob};

/// Maximum time by which a blob of a federated cluster may be ahead of the receiver's clock, in milliseconds.
const MAX_LEAD_MILLIS: u64 = 60_000;

/// Encodes a blob. `hops` is the number of its moves between clusters after this transfer. It expires when it would
/// here.
pub fn encode(blob: &TransferBlob, hops: u8, at: Moment) -> MailMoving {
    let ends = blob.expires.unwrap_or_else(|| at.expiry_of(blob.position.id.time()));
    let mut moving = MailMoving {
        mailbox: convert::mailbox(&blob.mailbox),
        place: Some(convert::position(blob.position)),
        sender: Bytes::copy_from_slice(&blob.from.0),
        header: blob.header.clone(),
        receipt: blob.receipt.clone(),
        body: blob.body.clone(),
        delivered: blob.delivered,
        ends_ms: ends.0,
        hops: hops.into(),
        // The caller sets the fields that the checksum does not cover.
        ..MailMoving::default()
    };
    moving.sha256 = Bytes::copy_from_slice(&sum(&moving));
    moving
}

/// Decodes and checks a blob; `None` if it is damaged, too far ahead of the clock, or has moved more than `most_hops`
/// times. A node of this cluster may date blobs far ahead, because its clock was ahead before.
///
/// A blob whose time is ahead of the clock gets the current time, after `last`, so that the blobs of one batch keep
/// their order. Otherwise every blob stored here later would get its time, because new blobs sort after all existing
/// ones.
pub fn decode(moving: MailMoving, most_hops: u8, from: Origin, at: Moment, last: &mut Stamp) -> Option<TransferBlob> {
    if moving.sha256[..] != sum(&moving) {
        return None;
    }
    let mut position = convert::position_from(moving.place.as_ref()?)?;
    let hops = u8::try_from(moving.hops).ok().filter(|hops| *hops <= most_hops)?;
    // Less than a lifetime after 1970, this node's clock is not set yet, and every blob is ahead of it.
    let is_checked = !from.is_near() || at.horizon == Millis(0);
    if is_checked && position.id.time().0 > at.now.0.saturating_add(MAX_LEAD_MILLIS) {
        return None;
    }
    position.id = not_ahead(position.id, at.now, last)?;
    // A blob that expires no earlier than others of its age needs no expiry of its own.
    let ends = Some(Millis(moving.ends_ms)).filter(|ends| *ends < at.expiry_of(position.id.time()));
    Some(TransferBlob {
        mailbox: convert::mailbox_from(&moving.mailbox)?,
        position,
        from: SenderKey(moving.sender[..].try_into().ok()?),
        delivered: moving.delivered,
        hops,
        expires: ends,
        header: moving.header,
        receipt: moving.receipt,
        body: moving.body,
    })
}

/// Returns the id, or one of the current time, after `last`, if its time is ahead. `None` past the year 10889.
pub fn not_ahead(id: BlobId, now: Millis, last: &mut Stamp) -> Option<BlobId> {
    if id.time() <= now {
        // Update `last` here too: a later blob of the batch may be given the same millisecond, and must still sort
        // after this blob.
        *last = id.stamp().max(*last);
        return Some(id);
    }
    *last = last.next(now)?;
    Some(BlobId::new(*last, id.message()))
}

fn sum(moving: &MailMoving) -> [u8; 32] {
    let place = moving.place.clone().unwrap_or_default();
    digest(&[
        b"moving",
        &moving.mailbox,
        &place.rank.to_be_bytes(),
        &place.id,
        &moving.sender,
        &moving.header,
        &moving.receipt,
        &moving.body,
        &[u8::from(moving.delivered)],
        &moving.ends_ms.to_be_bytes(),
        &moving.hops.to_be_bytes(),
    ])
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use waystation_domain::mailbox::{BlobPosition, MailboxKey, MessageKey};

    const AT: Moment = Moment { now: Millis(1_000_000), horizon: Millis(400_000) };

    fn blob(millis: u64) -> TransferBlob {
        let id = BlobId::new(Stamp::new(millis << 12).unwrap(), MessageKey::of("s", "r", "m"));
        TransferBlob {
            mailbox: MailboxKey::blobs("r"),
            position: BlobPosition { rank: 0, id },
            from: SenderKey([7; 16]),
            delivered: true,
            hops: 0,
            expires: None,
            header: "header".into(),
            receipt: "receipt".into(),
            body: "body".into(),
        }
    }

    fn taken(moving: MailMoving, most_hops: u8, at: Moment) -> Option<TransferBlob> {
        decode(moving, most_hops, Origin::Cluster, at, &mut Stamp::default())
    }

    #[test]
    fn a_blob_is_decoded_as_it_was_encoded_with_the_earlier_expiry() {
        let sent = blob(900_000);
        assert_eq!(taken(encode(&sent, 1, AT), 1, AT), Some(TransferBlob { hops: 1, ..sent.clone() }));
        // Other stores have a longer or shorter time to live.
        let (long, short) = (Moment { horizon: Millis(0), ..AT }, Moment { horizon: Millis(800_000), ..AT });
        let ends = |at| taken(encode(&sent, 1, AT), 1, at).unwrap().expires;
        assert_eq!((ends(long), ends(short)), (Some(Millis(1_500_000)), None));
    }

    #[test]
    fn blobs_with_too_many_hops_or_a_time_too_far_ahead_are_refused() {
        assert_eq!(taken(encode(&blob(900_000), 2, AT), 1, AT), None);
        let ahead = encode(&blob(1_060_001), 1, AT);
        assert_eq!(taken(ahead.clone(), 1, AT), None);
        let from_node = decode(ahead, 1, Origin::Node, AT, &mut Stamp::default()).unwrap();
        assert_eq!((from_node.position.id.time(), from_node.expires), (AT.now, None));
    }

    #[test]
    fn blobs_from_a_clock_that_is_ahead_get_the_current_time_and_keep_their_order() {
        let mut last = Stamp::default();
        let mut id =
            |millis| decode(encode(&blob(millis), 1, AT), 1, Origin::Cluster, AT, &mut last).unwrap().position.id;
        let (past, now, ahead, far) = (id(999_999), id(1_000_000), id(1_000_001), id(1_060_000));
        assert_eq!((past, now), (blob(999_999).position.id, blob(1_000_000).position.id));
        assert!([ahead, far].iter().all(|id| id.time() == AT.now && id.message() == past.message()));
        assert!(ahead < far);
        let ends = |millis| {
            let sent = TransferBlob { expires: Some(Millis(millis)), ..blob(1_060_000) };
            taken(encode(&sent, 1, AT), 1, AT).unwrap().expires
        };
        assert_eq!([ends(1_599_999), ends(1_600_000)], [Some(Millis(1_599_999)), None]);
    }

    #[test]
    fn a_damaged_byte_is_detected_wherever_it_is() {
        let whole = encode(&blob(900_000), 1, AT).encode_to_vec();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            let taken = MailMoving::decode(&damaged[..]).ok().and_then(|moving| taken(moving, 1, AT));
            assert_eq!(taken, None, "byte {at}");
        }
    }
}
