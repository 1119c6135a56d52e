//! The encrypted blobs that clients exchange through mailboxes, as `clients/js/FORMATS.md` specifies them. Only clients
//! use this module, because a node never looks into a blob.
//!
//! Each blob is one chunk of a message, and is authenticated by itself. Format 1 has the chunk's data in a *box*, which
//! is NaCl's `crypto_box` between the keys of sender and recipient. Format 2 has only the key and the hash of a body in
//! that box, so that several recipients can share one upload of the body. They all learn its key, so the hash keeps
//! them from changing it for each other.

use std::fmt;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use aws_lc_rs::digest::{Digest, SHA256, digest};
use bytes::{Buf, Bytes};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::attachment::Pointer;
use waystation_crypto::ed25519::PUBLIC_KEY_BYTES;
use waystation_crypto::identity::{BoxKey, ClientId, Identity, KEY_BYTES, KeyError, NONCE_BYTES, TAG_BYTES};
use waystation_domain::clock::Millis;

/// The largest message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 100_000_000;

/// The version, the sender's id and the nonce, which precede the box.
const ENVELOPE_BYTES: usize = 1 + PUBLIC_KEY_BYTES + NONCE_BYTES;

/// The ids of sender and recipient, the message id, the message's size and the chunk's offset, inside the box.
const HEADER_BYTES: usize = 2 * PUBLIC_KEY_BYTES + 16 + 8 + 4 + 4;

/// A blob of format 1 is this much larger than its data.
pub const OVERHEAD_BYTES: usize = ENVELOPE_BYTES + TAG_BYTES + HEADER_BYTES;

/// Length of the part of a blob of format 2 that differs between recipients. Its box adds the kind, the body's key and
/// the body's SHA-256 to the header.
pub const PREFIX_BYTES: usize = OVERHEAD_BYTES + 1 + KEY_BYTES + 32;

/// A blob of format 2 is this much larger than its data.
pub const SHARED_OVERHEAD_BYTES: usize = PREFIX_BYTES + TAG_BYTES;

/// Every body has a key of its own, so a constant nonce is safe.
const BODY_NONCE: [u8; NONCE_BYTES] = [0; NONCE_BYTES];

/// JavaScript counts exactly only below this number.
pub const SEQUENCE_LIMIT: u64 = 1 << 53;

/// The id of a message, which is unique for its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct MessageId {
    /// Random bytes that a sender keeps for one recipient while the sender runs.
    pub stream: [u8; 16],
    /// The number of the message. The first number in a stream is the sender's time in microseconds, and each later one
    /// is one more.
    pub sequence: u64,
}

impl MessageId {
    /// Returns the first id of a new stream. The zeros at the stream's end tell a recipient that its sequence begins at
    /// a multiple of 1,000, so that the recipient notices if the first messages are missing.
    #[must_use]
    pub fn first(now: Millis) -> Self {
        let mut stream: [u8; 16] = rand::random();
        stream[12..].fill(0);
        Self { stream, sequence: now.0.saturating_mul(1000) }
    }

    /// Returns a new id, which you can save with a message before you send it.
    #[must_use]
    pub fn generate() -> Self {
        Self::first(Millis(0).plus(UNIX_EPOCH.elapsed().unwrap_or_default()))
    }

    /// Returns the id of the next message to the same recipient, who can then tell if this one is missing.
    #[must_use]
    pub fn successor(self) -> Self {
        Self { sequence: self.sequence.saturating_add(1), ..self }
    }

    /// Returns the least number of earlier messages in the stream, if the stream says where it has begun.
    #[doc(hidden)]
    #[must_use]
    pub fn earlier(self) -> Option<u64> {
        self.stream.ends_with(&[0; 4]).then_some(self.sequence % 1000)
    }
}

/// Writes the id as the JavaScript library does.
impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", hex::encode(self.stream), self.sequence)
    }
}

/// Why a text is no id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdError {
    /// It is no id of a message.
    #[error("the id of a message is 32 hex digits, a hyphen and a number below 2^53")]
    Message,
    /// It is no id of an attachment.
    #[error("the id of an attachment is 64 hex digits")]
    Attachment,
}

impl FromStr for MessageId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (stream, sequence) = text.split_once('-').ok_or(IdError::Message)?;
        let stream = hex::FromHex::from_hex(stream).map_err(|_| IdError::Message)?;
        let sequence = sequence.parse().ok().filter(|sequence| *sequence < SEQUENCE_LIMIT).ok_or(IdError::Message)?;
        Ok(Self { stream, sequence })
    }
}

/// Writes the id as text.
impl Serialize for MessageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MessageId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// The meaning of a message's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The data is the application's.
    Message = 0,
    /// The data lists the ids of messages that their recipient has handled.
    Receipt = 1,
    /// The data is a [`Pointer`] to an attachment. Such a message is always one chunk, in format 2.
    Pointer = 2,
}

/// A part of a message. Chunks may arrive in any order, and may overlap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The kind of the message.
    pub kind: Kind,
    /// The message that the chunk belongs to.
    pub id: MessageId,
    /// The size of the whole message, at most [`MAX_MESSAGE_BYTES`].
    pub total: usize,
    /// The position of `data` in the message.
    pub offset: usize,
    /// The chunk's part of the message.
    pub data: Bytes,
}

impl Chunk {
    /// Whether this is an empty chunk of a message that is not empty. With it, the sender says that it has given the
    /// message up, so that the other chunks can be deleted.
    #[must_use]
    pub fn is_withdrawal(&self) -> bool {
        self.data.is_empty() && self.total > 0
    }
}

/// The data of a chunk, encrypted once for all its recipients.
#[derive(Debug)]
pub struct SharedBody {
    ciphertext: Vec<u8>,
    key: BoxKey,
    hash: Digest,
}

impl SharedBody {
    /// Encrypts `data` with a new random key.
    #[must_use]
    pub fn seal(data: &[u8]) -> Self {
        let key = BoxKey(rand::random());
        let mut ciphertext = Vec::with_capacity(TAG_BYTES + data.len());
        key.seal_into(&mut ciphertext, &BODY_NONCE, &[data]);
        Self { hash: digest(&SHA256, &ciphertext), ciphertext, key }
    }

    /// Returns the bytes that follow the prefix in each recipient's blob.
    #[must_use]
    pub fn ciphertext(&self) -> &[u8] {
        &self.ciphertext
    }
}

/// Makes the blobs of one sender for one recipient.
#[derive(Debug)]
pub struct Sealer {
    from: ClientId,
    to: ClientId,
    key: BoxKey,
}

impl Sealer {
    /// Agrees on the key with the recipient.
    ///
    /// # Errors
    /// [`KeyError::NotOnCurve`] if `to` is no public key.
    pub fn new(from: &Identity, to: ClientId) -> Result<Self, KeyError> {
        Ok(Self { from: from.id(), to, key: from.shared_key(to)? })
    }

    /// Returns the recipient's id.
    #[must_use]
    pub fn recipient(&self) -> ClientId {
        self.to
    }

    /// Returns a blob of format 1, or of format 2 if the kind needs that.
    #[must_use]
    pub fn seal(&self, chunk: &Chunk) -> Vec<u8> {
        if chunk.kind == Kind::Message {
            return self.envelope(1, &[&self.header(chunk), &chunk.data]);
        }
        let body = SharedBody::seal(&chunk.data);
        [self.seal_prefix(chunk, &body), body.ciphertext].concat()
    }

    /// Returns the first [`PREFIX_BYTES`] of a blob of format 2. `body` must have been made from the chunk's data.
    #[must_use]
    pub fn seal_prefix(&self, chunk: &Chunk, body: &SharedBody) -> Vec<u8> {
        self.envelope(2, &[&[chunk.kind as u8], &self.header(chunk), &body.key.0, body.hash.as_ref()])
    }

    fn header(&self, Chunk { id, total, offset, .. }: &Chunk) -> Vec<u8> {
        let [total, offset] = [total, offset].map(|size| u32::try_from(*size).unwrap_or(u32::MAX).to_be_bytes());
        [&self.from.0[..], &self.to.0, &id.stream, &id.sequence.to_be_bytes(), &total, &offset].concat()
    }

    fn envelope(&self, version: u8, plaintext: &[&[u8]]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let mut blob = [&[version][..], &self.from.0, &nonce].concat();
        self.key.seal_into(&mut blob, &nonce, plaintext);
        blob
    }
}

/// Why a blob holds no chunk for this recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The blob is in no format of Waystation's clients, or its pointer is invalid.
    #[error("it is not a message of a Waystation client")]
    Format,
    /// The box opens, but the version or the kind is unknown. A later release may read the blob, so keep it.
    #[error("it is in a later format than this version knows")]
    LaterFormat,
    /// The box or the body does not open, or the box names another sender or recipient.
    #[error("it was not encrypted for this key, or has been altered")]
    Authentication,
    /// The sender has written impossible numbers into the header.
    #[error("its number, size or offset is out of range")]
    Range,
}

/// Decrypts a blob, and returns its authenticated sender and its chunk.
///
/// # Errors
/// [`Unreadable`] unless the blob is a valid chunk that its sender has sealed for `recipient`.
pub fn open(recipient: &Identity, blob: &[u8]) -> Result<(ClientId, Chunk), Unreadable> {
    let (version, (envelope, body)) = match blob.first() {
        Some(1) if blob.len() >= OVERHEAD_BYTES => (1, blob.split_at(blob.len())),
        Some(2) if blob.len() >= SHARED_OVERHEAD_BYTES => (2, blob.split_at(PREFIX_BYTES)),
        Some(2..) if has_known_box(recipient, blob) => return Err(Unreadable::LaterFormat),
        _ => return Err(Unreadable::Format),
    };
    // The lengths above guarantee that the envelope and the plaintext have all the fields that are taken from them.
    let Some((from, mut plaintext)) = open_box(recipient, envelope) else {
        let is_later = version == 2 && open_box(recipient, blob).is_some();
        return Err(if is_later { Unreadable::LaterFormat } else { Unreadable::Authentication });
    };
    let kind = match (version == 2).then(|| plaintext.get_u8()) {
        None | Some(0) => Kind::Message,
        Some(1) => Kind::Receipt,
        Some(2) => Kind::Pointer,
        Some(_) => return Err(Unreadable::LaterFormat),
    };
    // Both directions have the same key, so without this check a blob could be reflected to its sender.
    if [take(&mut plaintext), take(&mut plaintext)] != [from.0, recipient.id().0] {
        return Err(Unreadable::Authentication);
    }
    let id = MessageId { stream: take(&mut plaintext), sequence: plaintext.get_u64() };
    let (total, offset) = (plaintext.get_u32() as usize, plaintext.get_u32() as usize);
    let data = if version == 1 { plaintext } else { open_body(plaintext, body).ok_or(Unreadable::Authentication)? };
    if id.sequence >= SEQUENCE_LIMIT || total > MAX_MESSAGE_BYTES || offset.saturating_add(data.len()) > total {
        return Err(Unreadable::Range);
    }
    if kind == Kind::Pointer && (data.len() < total || Pointer::decode(&data).is_none()) {
        return Err(Unreadable::Format);
    }
    Ok((from, Chunk { kind, id, total, offset, data }))
}

/// Returns the sender and the plaintext of an envelope that ends with its box.
fn open_box(recipient: &Identity, envelope: &[u8]) -> Option<(ClientId, Bytes)> {
    let (from, rest) = envelope.get(1..)?.split_first_chunk()?;
    let (nonce, sealed) = rest.split_first_chunk()?;
    let from = ClientId(*from);
    Some((from, recipient.shared_key(from).ok()?.open(nonce, sealed)?.into()))
}

/// Whether the blob has a box that opens at the size of format 1 or 2, which every later format keeps.
fn has_known_box(recipient: &Identity, blob: &[u8]) -> bool {
    blob.get(..PREFIX_BYTES).into_iter().chain([blob]).any(|envelope| open_box(recipient, envelope).is_some())
}

fn open_body(mut key_and_hash: Bytes, body: &[u8]) -> Option<Bytes> {
    let key = BoxKey(take(&mut key_and_hash));
    (digest(&SHA256, body).as_ref() == key_and_hash).then(|| key.open(&BODY_NONCE, body))?.map(Bytes::from)
}

fn take<const N: usize>(bytes: &mut impl Buf) -> [u8; N] {
    let mut field = [0; N];
    bytes.copy_to_slice(&mut field);
    field
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(number: u8) -> Identity {
        Identity::from_seed([number; 32]).unwrap()
    }

    fn chunk() -> Chunk {
        let id = MessageId { stream: [3; 16], sequence: 4 };
        Chunk { kind: Kind::Message, id, total: 20, offset: 15, data: "Hello".into() }
    }

    fn in_both_formats(sealer: &Sealer, chunk: &Chunk) -> [Vec<u8>; 2] {
        let body = SharedBody::seal(&chunk.data);
        [sealer.seal(chunk), [sealer.seal_prefix(chunk, &body), body.ciphertext].concat()]
    }

    #[test]
    fn only_the_recipient_opens_a_blob_and_only_if_it_is_unchanged() {
        let (alice, bob) = (identity(1), identity(2));
        let blobs = in_both_formats(&Sealer::new(&alice, bob.id()).unwrap(), &chunk());
        assert_eq!(blobs.each_ref().map(Vec::len), [169 + 5, 234 + 16 + 5]);
        for blob in blobs {
            assert_eq!(open(&bob, &blob), Ok((alice.id(), chunk())));
            assert_eq!(open(&identity(3), &blob), Err(Unreadable::Authentication));
            for at in 0..blob.len() {
                let mut altered = blob.clone();
                altered[at] ^= 3;
                assert!(open(&bob, &altered).is_err() && open(&bob, &blob[..at]).is_err(), "byte {at}");
            }
        }
    }

    #[test]
    fn a_later_format_is_one_whose_box_opens() {
        let bob = identity(2);
        let sealer = Sealer::new(&identity(1), bob.id()).unwrap();
        let mut later = in_both_formats(&sealer, &chunk()).to_vec();
        later.iter_mut().for_each(|blob| blob[0] = 3);
        let unknown_kind = sealer.envelope(2, &[&[3], &sealer.header(&chunk()), &[0; 64]]);
        later.push([unknown_kind, vec![0; TAG_BYTES]].concat());
        for mut blob in later {
            assert_eq!(open(&bob, &blob), Err(Unreadable::LaterFormat));
            blob[ENVELOPE_BYTES] ^= 1;
            assert!(open(&bob, &blob).is_err_and(|cause| cause != Unreadable::LaterFormat));
        }
    }

    #[test]
    fn ids_parse_as_they_print_and_are_text_for_serde() {
        let ids = (identity(1).id(), MessageId::generate(), crate::attachment::AttachmentId([7; 32]));
        let json = format!(r#"["{}","{}","{}"]"#, ids.0, ids.1, ids.2);
        assert_eq!(serde_json::to_string(&ids).unwrap(), json);
        assert_eq!(ids, serde_json::from_str(&json).unwrap());
        for wrong in [String::new(), "07-1".to_owned(), format!("{}-{SEQUENCE_LIMIT}", "07".repeat(16))] {
            assert_eq!(wrong.parse::<MessageId>(), Err(IdError::Message));
        }
    }

    #[test]
    fn a_blob_cannot_be_reflected_to_its_sender() {
        let (alice, bob) = (identity(1), identity(2));
        for mut blob in in_both_formats(&Sealer::new(&alice, bob.id()).unwrap(), &chunk()) {
            blob[1..33].copy_from_slice(&bob.id().0);
            assert_eq!(open(&alice, &blob), Err(Unreadable::Authentication));
        }
    }

    #[test]
    fn one_member_of_a_group_cannot_replace_the_body_for_another() {
        let (alice, bob) = (identity(1), identity(2));
        let body = SharedBody::seal(&chunk().data);
        let mut forged = Sealer::new(&alice, bob.id()).unwrap().seal_prefix(&chunk(), &body);
        body.key.seal_into(&mut forged, &BODY_NONCE, &[b"Adieu"]);
        assert_eq!(open(&bob, &forged), Err(Unreadable::Authentication));
    }

    #[test]
    fn a_pointer_must_be_valid_and_in_one_chunk() {
        let (alice, bob) = (identity(1), identity(2));
        let sealer = Sealer::new(&alice, bob.id()).unwrap();
        let data = Bytes::from([&[0; 72][..], &1024_u32.to_be_bytes(), &[0; 4]].concat());
        let valid = Chunk { kind: Kind::Pointer, total: 80, offset: 0, data, ..chunk() };
        assert_eq!(open(&bob, &sealer.seal(&valid)), Ok((alice.id(), valid.clone())));
        for wrong in [Chunk { total: 81, ..valid.clone() }, Chunk { data: vec![0; 80].into(), ..valid }] {
            assert_eq!(open(&bob, &sealer.seal(&wrong)), Err(Unreadable::Format));
        }
    }

    #[test]
    fn numbers_out_of_range_are_refused() {
        let (alice, bob) = (identity(1), identity(2));
        let sealer = Sealer::new(&alice, bob.id()).unwrap();
        let id = MessageId { sequence: SEQUENCE_LIMIT, ..chunk().id };
        let total = MAX_MESSAGE_BYTES + 1;
        for wrong in [Chunk { offset: 16, ..chunk() }, Chunk { total, ..chunk() }, Chunk { id, ..chunk() }] {
            assert_eq!(open(&bob, &sealer.seal(&wrong)), Err(Unreadable::Range));
        }
    }
}
