//! Encoding of the keys and values of the mailboxes. Numbers are big-endian, so that keys sort like the values that
//! they encode. The tables give lengths in bytes.
//!
//! | family | key | value |
//! |---|---|---|
//! | blobs | mailbox 32, rank 8, id 16 | length of the header 2; if its highest bit is set, expiry 8; header, body |
//! | messages | mailbox 32, message 8 | live: `L`, rank 8, id 16, charge 8, sender 16, delivered 1, receipt |
//! | | | live, moved or with an expiry: `T`, the same with hops 1, expiry 8 or 0 before the receipt |
//! | | | tombstone: `D`, expiry 8 |
//! | | | forwarding entry: `M`, expiry 8, id there 16, acknowledgment pending 1, where |
//! | ages | id 16, mailbox 32 | rank 8 |
//! | done | expiry 8, mailbox 32, message 8 | nothing: tombstones and forwarding entries by expiry |
//! | ends | expiry 8, mailbox 32, rank 8, id 16 | nothing: blobs with an expiry of their own |
//! | moved | mailbox 32, message 8 | nothing: forwarding entries by mailbox |
//! | usage | `totals` | blobs 8, bytes 8, last stamp 8, tombstones and forwarding entries 8 |
//! | usage | mailbox 32 | blobs 8, bytes 8, a time 8 before which none of them was stored; |
//! | | | of one of its senders: sender 16, blobs 8, bytes 8 |
//! | usage | mailbox 32, sender 16 | of each other sender: blobs 8, bytes 8 |

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use smallvec::SmallVec;

use crate::StoreError;
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, SenderKey, Stamp, Usage};

/// The key of [`Totals`].
pub(super) const TOTALS: &[u8] = b"totals";

/// Flag in the length of a header: the blob's expiry time follows.
const HAS_EXPIRY: u16 = 0x8000;

/// Blobs and bytes in the whole store, the last stamp given out, and the number of tombstones and forwarding entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Totals {
    pub(super) used: Usage,
    pub(super) last_stamp: Stamp,
    pub(super) tombstones: u64,
}

/// Blobs and bytes in a mailbox, a time before which none of them was stored, and the share of one of its senders,
/// which therefore has no entry of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct MailboxUsage {
    pub(super) total: Usage,
    pub(super) oldest: Millis,
    pub(super) first_sender: Option<(SenderKey, Usage)>,
}

/// An encoded [`MailboxUsage`].
pub(super) type EncodedMailboxUsage = SmallVec<u8, 56>;

pub(super) fn blob_key(mailbox: MailboxKey, position: BlobPosition) -> [u8; 56] {
    joined([&mailbox.0, &position.rank.to_be_bytes(), &position.id.to_bytes()])
}

pub(super) fn decode_blob_key(mut key: &[u8]) -> Result<BlobPosition, StoreError> {
    let mut read = || {
        take::<32>(&mut key)?;
        Ok(BlobPosition { rank: key.try_get_u64()?, id: take_id(&mut key)? })
    };
    read().map_err(|DecodeError| corrupt("a key of a blob"))
}

pub(super) fn encode_blob(expires: Option<Millis>, header: &[u8], body: &[u8]) -> Bytes {
    let mut value = BytesMut::with_capacity(10 + header.len() + body.len());
    let length = u16::try_from(header.len()).unwrap_or(u16::MAX);
    match expires {
        None => value.put_u16(length),
        Some(expires) => {
            value.put_u16(length | HAS_EXPIRY);
            value.put_u64(expires.0);
        }
    }
    value.put_slice(header);
    value.put_slice(body);
    value.freeze()
}

/// The header and the body; they share the memory of the value.
pub(super) fn decode_blob(mut value: Bytes) -> Result<(Bytes, Bytes), StoreError> {
    let mut read = || {
        let length = value.try_get_u16()?;
        if length & HAS_EXPIRY != 0 {
            value.try_get_u64()?;
        }
        let header = usize::from(length & !HAS_EXPIRY);
        if header > value.len() { Err(DecodeError) } else { Ok((value.split_to(header), value.clone())) }
    };
    read().map_err(|DecodeError| corrupt("a blob"))
}

/// The expiry time of a blob that has one of its own, earlier than its age implies.
pub(super) fn decode_expiry(mut value: &[u8]) -> Result<Option<Millis>, StoreError> {
    let mut read = || match value.try_get_u16()? & HAS_EXPIRY {
        0 => Ok(None),
        _ => Ok(Some(Millis(value.try_get_u64()?))),
    };
    read().map_err(|DecodeError| corrupt("a blob"))
}

pub(super) fn message_key(mailbox: MailboxKey, message: MessageKey) -> [u8; 40] {
    joined([&mailbox.0, &message.to_bytes()])
}

pub(super) fn decode_message_key(mut key: &[u8]) -> Result<(MailboxKey, MessageKey), StoreError> {
    let mut read = || Ok((MailboxKey(take(&mut key)?), take_message(&mut key)?));
    read().map_err(|DecodeError| corrupt("a key of a message"))
}

/// The mailbox is part of the key because ids are not unique: another store chooses those of the blobs that it offers.
pub(super) fn age_key(id: BlobId, mailbox: MailboxKey) -> [u8; 48] {
    joined([&id.to_bytes(), &mailbox.0])
}

/// The least key that a blob with this stamp can have.
pub(super) fn age_start(stamp: u64) -> Vec<u8> {
    [&(stamp >> 12 << 16 | 0x7000 | (stamp & 0xfff)).to_be_bytes()[..], &[0; 8]].concat()
}

pub(super) fn encode_age(rank: u64) -> [u8; 8] {
    rank.to_be_bytes()
}

pub(super) fn decode_age(mut key: &[u8], mut value: &[u8]) -> Result<(MailboxKey, BlobPosition), StoreError> {
    let mut read = || {
        let id = take_id(&mut key)?;
        let mailbox = MailboxKey(take(&mut key)?);
        Ok((mailbox, BlobPosition { rank: value.try_get_u64()?, id }))
    };
    read().map_err(|DecodeError| corrupt("an entry of the order by age"))
}

pub(super) fn tombstone_expiry_key(expires: Millis, mailbox: MailboxKey, message: MessageKey) -> [u8; 48] {
    joined([&expires.0.to_be_bytes(), &mailbox.0, &message.to_bytes()])
}

pub(super) fn decode_tombstone_expiry_key(mut key: &[u8]) -> Result<(Millis, MailboxKey, MessageKey), StoreError> {
    let mut read = || Ok((Millis(key.try_get_u64()?), MailboxKey(take(&mut key)?), take_message(&mut key)?));
    read().map_err(|DecodeError| corrupt("an entry of the tombstones by expiry"))
}

pub(super) fn blob_expiry_key(expires: Millis, mailbox: MailboxKey, position: BlobPosition) -> [u8; 64] {
    joined([&expires.0.to_be_bytes(), &blob_key(mailbox, position)])
}

pub(super) fn decode_blob_expiry_key(mut key: &[u8]) -> Result<(Millis, MailboxKey, BlobPosition), StoreError> {
    let mut read = || {
        let expires = Millis(key.try_get_u64()?);
        let mailbox = MailboxKey(take(&mut key)?);
        Ok((expires, mailbox, BlobPosition { rank: key.try_get_u64()?, id: take_id(&mut key)? }))
    };
    read().map_err(|DecodeError| corrupt("an entry of the blobs by expiry"))
}

pub(super) fn mailbox_usage_key(mailbox: MailboxKey) -> [u8; 32] {
    mailbox.0
}

pub(super) fn encode_mailbox_usage(usage: &MailboxUsage) -> EncodedMailboxUsage {
    let mut value =
        EncodedMailboxUsage::from(&numbers::<3, 24>([usage.total.blobs, usage.total.bytes, usage.oldest.0]));
    if let Some((sender, used)) = &usage.first_sender {
        value.extend(sender.0);
        value.extend(encode_usage(*used));
    }
    value
}

pub(super) fn decode_mailbox_usage(value: &[u8]) -> Result<MailboxUsage, StoreError> {
    let (usage, mut first_sender) = value.split_at_checked(24).ok_or_else(|| corrupt("a count"))?;
    let [blobs, bytes, oldest] = read_numbers(usage)?;
    let first_sender = match first_sender {
        [] => None,
        _ => {
            let sender = take(&mut first_sender).map_err(|DecodeError| corrupt("a count"))?;
            Some((SenderKey(sender), decode_usage(first_sender)?))
        }
    };
    Ok(MailboxUsage { total: Usage { blobs, bytes }, oldest: Millis(oldest), first_sender })
}

pub(super) fn sender_usage_key(mailbox: MailboxKey, sender: SenderKey) -> [u8; 48] {
    joined([&mailbox.0, &sender.0])
}

pub(super) fn encode_usage(usage: Usage) -> [u8; 16] {
    numbers([usage.blobs, usage.bytes])
}

pub(super) fn decode_usage(value: &[u8]) -> Result<Usage, StoreError> {
    let [blobs, bytes] = read_numbers(value)?;
    Ok(Usage { blobs, bytes })
}

pub(super) fn encode_totals(totals: &Totals) -> [u8; 32] {
    numbers([totals.used.blobs, totals.used.bytes, totals.last_stamp.get(), totals.tombstones])
}

pub(super) fn decode_totals(value: &[u8]) -> Result<Totals, StoreError> {
    let [blobs, bytes, last_stamp, tombstones] = read_numbers(value)?;
    let last_stamp = Stamp::new(last_stamp).ok_or_else(|| corrupt("the totals"))?;
    Ok(Totals { used: Usage { blobs, bytes }, last_stamp, tombstones })
}

/// The error for an entry that cannot be decoded.
pub(super) fn corrupt(what: &str) -> StoreError {
    StoreError::Read { detail: format!("{what} is damaged") }
}

/// Concatenates parts that have `BYTES` bytes in all.
pub(super) fn joined<const PARTS: usize, const BYTES: usize>(parts: [&[u8]; PARTS]) -> [u8; BYTES] {
    let mut joined = [0; BYTES];
    let mut rest = &mut joined[..];
    parts.iter().for_each(|part| rest.put_slice(part));
    debug_assert!(rest.is_empty());
    joined
}

fn numbers<const N: usize, const BYTES: usize>(numbers: [u64; N]) -> [u8; BYTES] {
    let bytes = numbers.map(u64::to_be_bytes);
    joined(bytes.each_ref().map(<[u8; 8]>::as_slice))
}

fn read_numbers<const N: usize>(mut value: &[u8]) -> Result<[u64; N], StoreError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = value.try_get_u64().map_err(|_| corrupt("a count"))?;
    }
    if value.is_empty() { Ok(numbers) } else { Err(corrupt("a count")) }
}

/// Bytes that cannot be decoded.
pub(super) struct DecodeError;

impl From<TryGetError> for DecodeError {
    fn from(_: TryGetError) -> Self {
        Self
    }
}

pub(super) fn take<const N: usize>(from: &mut impl Buf) -> Result<[u8; N], DecodeError> {
    let mut bytes = [0; N];
    from.try_copy_to_slice(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn take_id(from: &mut impl Buf) -> Result<BlobId, DecodeError> {
    BlobId::from_bytes(take(from)?).ok_or(DecodeError)
}

pub(super) fn take_bool(from: &mut impl Buf) -> Result<bool, DecodeError> {
    match from.try_get_u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError),
    }
}

fn take_message(from: &mut impl Buf) -> Result<MessageKey, DecodeError> {
    MessageKey::from_bytes(take(from)?).ok_or(DecodeError)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::entries::{ForwardingEntry, LiveEntry, Message, decode_message, encode_message};
    use super::*;

    fn mailbox() -> impl Strategy<Value = MailboxKey> {
        any::<[u8; 32]>().prop_map(MailboxKey)
    }

    fn message_key_of(bits: u64) -> MessageKey {
        MessageKey::from_bytes((bits >> 2).to_be_bytes()).unwrap()
    }

    fn position() -> impl Strategy<Value = BlobPosition> {
        any::<(u64, u64, u64)>().prop_map(|(rank, stamp, bits)| BlobPosition {
            rank,
            id: BlobId::new(Stamp::new(stamp >> 4).unwrap(), message_key_of(bits)),
        })
    }

    fn message() -> impl Strategy<Value = Message> {
        let moves = (0_u8..2, prop::option::of((1..u64::MAX).prop_map(Millis)));
        let live = (position(), any::<u64>(), any::<[u8; 16]>(), any::<bool>(), moves, any::<Vec<u8>>());
        let forwarded = (any::<u64>(), position(), any::<bool>(), any::<Vec<u8>>());
        prop_oneof![
            live.prop_map(|(position, charge, from, delivered, (hops, expires), receipt)| Message::Live(LiveEntry {
                position,
                charge,
                from: SenderKey(from),
                delivered,
                hops,
                expires,
                receipt: receipt.into()
            })),
            any::<u64>().prop_map(|expires| Message::Tombstone(Millis(expires))),
            forwarded.prop_map(|(expires, at, ack_pending, destination)| Message::Forwarded(ForwardingEntry {
                expires: Millis(expires),
                id: at.id,
                ack_pending,
                destination: destination.into()
            })),
        ]
    }

    proptest! {
        #[test]
        fn entries_survive_a_round_trip(
            mailbox in mailbox(), position in position(), message in message(), header: Vec<u8>, body: Vec<u8>,
            n: [u64; 4],
        ) {
            prop_assert_eq!(decode_blob_key(&blob_key(mailbox, position)), Ok(position));
            for expires in [None, Some(Millis(n[0]))] {
                let value = encode_blob(expires, &header, &body);
                prop_assert_eq!(decode_expiry(&value), Ok(expires));
                prop_assert_eq!(decode_blob(value), Ok((header.clone().into(), body.clone().into())));
            }
            let expires = Millis(n[0]);
            let by_expiry = blob_expiry_key(expires, mailbox, position);
            prop_assert_eq!(decode_blob_expiry_key(&by_expiry), Ok((expires, mailbox, position)));
            prop_assert_eq!(decode_message(&encode_message(&message)), Ok(message));
            let key = position.id.message();
            prop_assert_eq!(decode_message_key(&message_key(mailbox, key)), Ok((mailbox, key)));
            let age = (age_key(position.id, mailbox), encode_age(position.rank));
            prop_assert_eq!(decode_age(&age.0, &age.1), Ok((mailbox, position)));
            let by_expiry = tombstone_expiry_key(expires, mailbox, key);
            prop_assert_eq!(decode_tombstone_expiry_key(&by_expiry), Ok((expires, mailbox, key)));
            let used = Usage { blobs: n[0], bytes: n[1] };
            for first_sender in [None, Some((SenderKey([n[3] as u8; 16]), used))] {
                let usage = MailboxUsage { total: used, oldest: Millis(n[2]), first_sender };
                prop_assert_eq!(decode_mailbox_usage(&encode_mailbox_usage(&usage)), Ok(usage));
            }
            prop_assert_eq!(decode_usage(&encode_usage(used)), Ok(used));
            let totals = Totals { used, last_stamp: position.id.stamp(), tombstones: n[3] };
            prop_assert_eq!(decode_totals(&encode_totals(&totals)), Ok(totals));
        }

        #[test]
        fn keys_sort_like_their_values(mailbox in mailbox(), a in position(), b in position(), u: u64, v: u64) {
            prop_assert_eq!(blob_key(mailbox, a).cmp(&blob_key(mailbox, b)), a.cmp(&b));
            prop_assert_eq!(age_key(a.id, mailbox).cmp(&age_key(b.id, mailbox)), a.id.cmp(&b.id));
            let tombstone = |expires| tombstone_expiry_key(Millis(expires), mailbox, a.id.message());
            prop_assert_eq!(tombstone(u).cmp(&tombstone(v)), u.cmp(&v));
            prop_assert!(u >= v || blob_expiry_key(Millis(u), mailbox, a) < blob_expiry_key(Millis(v), mailbox, b));
            let start = age_start(b.id.stamp().get());
            prop_assert_eq!(age_key(a.id, mailbox)[..] < start[..], a.id.stamp() < b.id.stamp());
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            if let Ok(message) = decode_message(&bytes) {
                prop_assert_eq!(decode_message(&encode_message(&message)), Ok(message));
            }
            if let Ok((header, body)) = decode_blob(bytes.clone().into()) {
                prop_assert_eq!(encode_blob(decode_expiry(&bytes).unwrap(), &header, &body), bytes.clone());
            }
            drop((decode_blob_expiry_key(&bytes), decode_expiry(&bytes)));
            drop((decode_blob_key(&bytes), decode_message_key(&bytes), decode_age(&bytes, &bytes)));
            drop((decode_tombstone_expiry_key(&bytes), decode_mailbox_usage(&bytes)));
            drop((decode_usage(&bytes), decode_totals(&bytes)));
        }
    }
}
