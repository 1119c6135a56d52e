//! The end-to-end format of an attachment, as `clients/js/FORMATS.md` specifies it: the chunks that the relay stores
//! once, and the *pointer* that each recipient gets as a message. Only clients use this module.
//!
//! Every recipient knows the key of the chunks, so encryption alone would let one change the file for the others. Each
//! chunk is therefore signed, together with its index, by a key pair whose public half is the attachment's id.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::blob::IdError;
use waystation_crypto::ed25519::{PUBLIC_KEY_BYTES, PublicKey, SIGNATURE_BYTES, SeedRejected, SigningKey};
use waystation_crypto::identity::{BoxKey, KEY_BYTES, NONCE_BYTES, TAG_BYTES};

/// A stored chunk is this much larger than its data.
pub const OVERHEAD_BYTES: usize = SIGNATURE_BYTES + NONCE_BYTES + TAG_BYTES;

/// The data in a chunk, unless the relay takes only smaller blobs.
pub const USUAL_CHUNK_BYTES: u32 = 256 * 1024;

/// The sizes of chunks that a reader accepts.
pub const CHUNK_BYTES: RangeInclusive<u32> = 1024..=1 << 20;

/// The most chunks of one file.
pub const MAX_CHUNKS: u64 = 1 << 24;

/// The longest name of a file, in bytes.
pub const MAX_NAME_BYTES: usize = 1024;

/// The longest media type, in bytes.
pub const MAX_TYPE_BYTES: usize = 255;

/// The longest caption, in bytes.
pub const MAX_CAPTION_BYTES: usize = 8192;

/// The id of an attachment, which is the public key that verifies its chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AttachmentId(pub [u8; PUBLIC_KEY_BYTES]);

impl fmt::Display for AttachmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for AttachmentId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        hex::FromHex::from_hex(text).map(Self).map_err(|_| IdError::Attachment)
    }
}

/// Writes the id as text.
impl Serialize for AttachmentId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for AttachmentId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// Encrypts and signs the chunks of one file.
#[derive(Debug)]
pub struct ChunkSealer {
    signing: SigningKey,
    key: BoxKey,
}

impl ChunkSealer {
    /// Takes two independent secrets, which no other file may have. The recipients learn only `key`.
    ///
    /// # Errors
    /// [`SeedRejected`] if the cryptography library refuses the seed.
    pub fn new(seed: &[u8; 32], key: [u8; KEY_BYTES]) -> Result<Self, SeedRejected> {
        Ok(Self { signing: SigningKey::from_seed(seed)?, key: BoxKey(key) })
    }

    /// Returns the id of the attachment.
    #[must_use]
    pub fn id(&self) -> AttachmentId {
        AttachmentId(self.signing.public_key().0)
    }

    /// Returns a chunk as the relay stores it.
    #[must_use]
    pub fn seal(&self, index: u32, data: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let mut chunk = [&[0; SIGNATURE_BYTES][..], &nonce].concat();
        self.key.seal_into(&mut chunk, &nonce, &[data]);
        let (signature, sealed) = chunk.split_at_mut(SIGNATURE_BYTES);
        signature.copy_from_slice(&self.signing.sign(&signed_text(index, sealed)));
        chunk
    }

    /// Returns the pointer to the file, without a caption. The caller keeps to this module's limits.
    #[must_use]
    pub fn pointer(&self, size: u64, chunk_bytes: u32, name: String, media_type: String) -> Pointer {
        Pointer { id: self.id(), key: self.key.0, size, chunk_bytes, name, media_type, caption: Bytes::new() }
    }
}

fn signed_text(index: u32, nonce_and_box: &[u8]) -> Vec<u8> {
    [b"waystation attachment", &index.to_be_bytes()[..], digest(&SHA256, nonce_and_box).as_ref()].concat()
}

/// All that a recipient needs to fetch and decrypt a file. Its texts are the sender's, and may hold any character.
#[derive(Clone, PartialEq, Eq)]
pub struct Pointer {
    /// The id, which identifies the attachment together with its sender.
    pub id: AttachmentId,
    key: [u8; KEY_BYTES],
    /// The size of the file.
    pub size: u64,
    /// The data in each chunk but the last.
    pub chunk_bytes: u32,
    /// The name of the file, which may be empty.
    pub name: String,
    /// The media type, which may be empty.
    pub media_type: String,
    /// The application's own data, which may be empty.
    pub caption: Bytes,
}

impl Pointer {
    /// Reads the data of a message. Returns `None` if a field is missing or beyond its limit.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Self> {
        let (id, rest) = data.split_first_chunk()?;
        let (key, mut rest) = rest.split_first_chunk()?;
        let (size, chunk_bytes) = (rest.try_get_u64().ok()?, rest.try_get_u32().ok()?);
        let mut text = |most| {
            let length = usize::from(rest.try_get_u16().ok()?);
            Some(String::from_utf8_lossy(rest.split_off(..length).filter(|_| length <= most)?).into_owned())
        };
        let (name, media_type) = (text(MAX_NAME_BYTES)?, text(MAX_TYPE_BYTES)?);
        let is_cut_well = CHUNK_BYTES.contains(&chunk_bytes) && size <= MAX_CHUNKS * u64::from(chunk_bytes);
        let caption = (is_cut_well && rest.len() <= MAX_CAPTION_BYTES).then(|| Bytes::copy_from_slice(rest))?;
        Some(Self { id: AttachmentId(*id), key: *key, size, chunk_bytes, name, media_type, caption })
    }

    /// Returns the data of the message.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut data = [&self.id.0[..], &self.key, &self.size.to_be_bytes(), &self.chunk_bytes.to_be_bytes()].concat();
        for text in [&self.name, &self.media_type] {
            data.put_u16(u16::try_from(text.len()).unwrap_or(u16::MAX));
            data.put_slice(text.as_bytes());
        }
        data.put_slice(&self.caption);
        data.into()
    }

    /// Returns the number of chunks. An empty file has one.
    #[must_use]
    pub fn chunks(&self) -> u32 {
        self.size.div_ceil(self.chunk_bytes.into()).clamp(1, MAX_CHUNKS) as u32
    }

    /// Returns the number of the file's bytes that precede a chunk.
    #[must_use]
    pub fn offset(&self, index: u32) -> u64 {
        self.size.min(u64::from(index) * u64::from(self.chunk_bytes))
    }

    /// Returns the number of the file's bytes in a chunk.
    #[must_use]
    pub fn bytes_in(&self, index: u32) -> usize {
        (self.offset(index + 1) - self.offset(index)) as usize
    }

    /// Decrypts a chunk. Returns `None` unless the sender has made it for this place in the file.
    #[must_use]
    pub fn open(&self, index: u32, chunk: &[u8]) -> Option<Vec<u8>> {
        let (signature, nonce_and_box) = chunk.split_first_chunk()?;
        let (nonce, sealed) = nonce_and_box.split_first_chunk()?;
        let is_genuine = index < self.chunks()
            && chunk.len() == self.bytes_in(index) + OVERHEAD_BYTES
            && PublicKey(self.id.0).verify(&signed_text(index, nonce_and_box), signature);
        is_genuine.then(|| BoxKey(self.key).open(nonce, sealed))?
    }
}

/// Leaves out the key.
impl fmt::Debug for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pointer({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sealer(seed: u8) -> ChunkSealer {
        ChunkSealer::new(&[seed; 32], [9; 32]).unwrap()
    }

    proptest! {
        #[test]
        fn a_chunk_opens_only_unchanged_and_in_its_place(size in 0..3000_usize, at: prop::sample::Index) {
            let pointer = sealer(1).pointer(size as u64, 1024, String::new(), String::new());
            let index = at.index(pointer.chunks() as usize) as u32;
            let data = vec![7; 1024.min(size - 1024 * index as usize)];
            let mut chunk = sealer(1).seal(index, &data);
            prop_assert_eq!(pointer.open(index, &chunk), Some(data.clone()));
            prop_assert_eq!(pointer.open(index ^ 1, &chunk), None);
            *at.get_mut(&mut chunk) ^= 1;
            let by_recipient = sealer(2).seal(index, &data);
            let longer = sealer(1).seal(index, &vec![7; data.len() + 1]);
            prop_assert_eq!([chunk, by_recipient, longer].iter().find_map(|wrong| pointer.open(index, wrong)), None);
        }

        #[test]
        fn a_pointer_is_read_as_it_was_written(size in 0..1_u64 << 34, cut in CHUNK_BYTES, texts: [String; 3]) {
            let [name, media_type, caption] = texts;
            let pointer = Pointer { caption: caption.into(), ..sealer(1).pointer(size, cut, name, media_type) };
            let data = pointer.encode();
            prop_assert!((0..data.len() - pointer.caption.len()).all(|end| Pointer::decode(&data[..end]).is_none()));
            prop_assert_eq!(Pointer::decode(&data), Some(pointer));
        }
    }

    #[test]
    fn each_field_of_a_pointer_has_a_limit() {
        let mut largest = sealer(1).pointer(1 << 44, 1 << 20, "n".repeat(1024), "t".repeat(255));
        largest.caption = vec![0; 8192].into();
        assert!(Pointer::decode(&largest.encode()).is_some());
        for wrong in [
            Pointer { size: largest.size + 1, ..largest.clone() },
            Pointer { chunk_bytes: largest.chunk_bytes + 1, ..largest.clone() },
            Pointer { size: 0, chunk_bytes: 1023, ..largest.clone() },
            Pointer { name: "n".repeat(1025), ..largest.clone() },
            Pointer { media_type: "t".repeat(256), ..largest.clone() },
            Pointer { caption: vec![0; 8193].into(), ..largest.clone() },
        ] {
            assert_eq!(Pointer::decode(&wrong.encode()), None);
        }
    }
}
