//! Encoding of the entry that a mailbox keeps for a message: see [`layout`](super::layout).

use bytes::{Buf, Bytes};
use smallvec::SmallVec;

use super::Moment;
use super::layout::{DecodeError, corrupt, joined, message_key, take, take_bool, take_id};
use crate::StoreError;
use crate::stage::{Family, Lookup};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, BlobPosition, MailboxKey, MessageKey, SenderKey};

const LIVE: u8 = b'L';
const LIVE_IMPORTED: u8 = b'T';
const TOMBSTONE: u8 = b'D';
const FORWARDED: u8 = b'M';

/// The entry of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// Its blob is stored.
    Live(LiveEntry),
    /// A tombstone: the message was acknowledged or purged. Live until just before this time.
    Tombstone(Millis),
    /// A forwarding entry: its blob was moved to another store.
    Forwarded(ForwardingEntry),
}

/// A forwarding entry: where a blob is stored that was moved from this store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardingEntry {
    /// When the blob expires in the other store; the entry expires with it.
    pub expires: Millis,
    /// The blob's id in the other store.
    pub id: BlobId,
    /// Whether the message was acknowledged or purged here, and the other store has not confirmed that it knows.
    pub ack_pending: bool,
    /// The name of the other store, as given to [`Mailboxes::forward`](super::Mailboxes::forward).
    pub destination: Bytes,
}

/// A message whose blob is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LiveEntry {
    pub(super) position: BlobPosition,
    pub(super) charge: u64,
    pub(super) from: SenderKey,
    pub(super) delivered: bool,
    /// How often the blob was moved.
    pub(super) hops: u8,
    /// The expiry time, if it is earlier than the blob's age implies.
    pub(super) expires: Option<Millis>,
    pub(super) receipt: Bytes,
}

impl Message {
    /// A tombstone that expires at `until`; `None` if it would have expired already.
    pub(super) fn tombstone(until: Millis, at: &Moment) -> Option<Self> {
        (at.now < until).then_some(Self::Tombstone(until))
    }

    /// Whether the entry has expired. It then counts as absent, although it stays until it is swept.
    pub(super) fn is_expired(&self, at: &Moment) -> bool {
        match self {
            Self::Live(live) => live.is_expired(at),
            Self::Tombstone(expires) | Self::Forwarded(ForwardingEntry { expires, .. }) => *expires <= at.now,
        }
    }

    /// When the entry expires, if it is a tombstone or a forwarding entry.
    pub(super) fn expiry(&self) -> Option<Millis> {
        match self {
            Self::Live(_) => None,
            Self::Tombstone(expires) | Self::Forwarded(ForwardingEntry { expires, .. }) => Some(*expires),
        }
    }
}

impl LiveEntry {
    /// When the blob expires.
    pub(super) fn expiry(&self, at: &Moment) -> Millis {
        expiry_of(self.position, self.expires, at)
    }

    /// Whether it has expired.
    pub(super) fn is_expired(&self, at: &Moment) -> bool {
        at.is_blob_expired(self.position.id, self.expires)
    }
}

/// When a blob expires that may have an expiry time of its own. Its age sets the latest time.
pub(super) fn expiry_of(position: BlobPosition, own: Option<Millis>, at: &Moment) -> Millis {
    let by_age = at.expiry_of(position.id.time());
    own.map_or(by_age, |own| own.min(by_age))
}

/// An encoded entry; with the receipts that clients cause it needs no allocation.
pub(super) type EncodedMessage = SmallVec<u8, 256>;

pub(super) fn encode_message(message: &Message) -> EncodedMessage {
    match message {
        Message::Live(LiveEntry { position, charge, from, delivered, hops, expires, receipt }) => {
            let is_imported = *hops > 0 || expires.is_some();
            let kind = if is_imported { LIVE_IMPORTED } else { LIVE };
            let rank = position.rank.to_be_bytes();
            let id = position.id.to_bytes();
            let charge = charge.to_be_bytes();
            let fixed: [u8; 50] = joined([&[kind], &rank, &id, &charge, &from.0, &[u8::from(*delivered)]]);
            let mut value = EncodedMessage::from(&fixed);
            if is_imported {
                value.push(*hops);
                value.extend(expires.map_or(0, |expires| expires.0).to_be_bytes());
            }
            value.extend(receipt);
            value
        }
        Message::Tombstone(expires) => {
            let mut value = EncodedMessage::from(&[TOMBSTONE]);
            value.extend(expires.0.to_be_bytes());
            value
        }
        Message::Forwarded(ForwardingEntry { expires, id, ack_pending, destination }) => {
            let fixed: [u8; 26] =
                joined([&[FORWARDED], &expires.0.to_be_bytes(), &id.to_bytes(), &[u8::from(*ack_pending)]]);
            let mut value = EncodedMessage::from(&fixed);
            value.extend(destination);
            value
        }
    }
}

/// Returns the entry of a message in committed data.
pub(super) fn stored_message(
    database: &dyn Lookup,
    mailbox: MailboxKey,
    message: MessageKey,
) -> Result<Option<Message>, StoreError> {
    let stored = database.get(Family::Messages, &message_key(mailbox, message))?;
    stored.map(|value| decode_message(&value)).transpose()
}

pub(super) fn decode_message(mut value: &[u8]) -> Result<Message, StoreError> {
    let mut read = || match value.try_get_u8()? {
        kind @ (LIVE | LIVE_IMPORTED) => {
            let position = BlobPosition { rank: value.try_get_u64()?, id: take_id(&mut value)? };
            let charge = value.try_get_u64()?;
            let from = SenderKey(take(&mut value)?);
            let delivered = take_bool(&mut value)?;
            let (hops, expires) = match kind {
                LIVE_IMPORTED => (value.try_get_u8()?, value.try_get_u64()?),
                _ => (0, 0),
            };
            let expires = Some(Millis(expires)).filter(|expires| expires.0 > 0);
            let receipt = Bytes::copy_from_slice(value);
            Ok(Message::Live(LiveEntry { position, charge, from, delivered, hops, expires, receipt }))
        }
        TOMBSTONE => Ok(Message::Tombstone(Millis(value.try_get_u64()?))),
        FORWARDED => Ok(Message::Forwarded(ForwardingEntry {
            expires: Millis(value.try_get_u64()?),
            id: take_id(&mut value)?,
            ack_pending: take_bool(&mut value)?,
            destination: Bytes::copy_from_slice(value),
        })),
        _ => Err(DecodeError),
    };
    read().map_err(|DecodeError| corrupt("an entry of a message"))
}
