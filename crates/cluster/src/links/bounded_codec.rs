//! A protobuf codec that bounds the memory of a decoded message.
//!
//! Two bytes on the wire can become an element of a few hundred bytes in memory, so a limit on message size does not
//! bound memory. This codec counts the decoder's reads instead: it reads a key and a length for every element of every
//! list, at any depth. At the limit the input appears to end, and the message is rejected. Only the elements decoded
//! until then have used memory.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// Codec for messages that may take at most `READS` reads of keys, lengths and values to decode.
#[derive(Debug, Clone)]
pub struct BoundedCodec<T, U, const READS: usize>(PhantomData<(T, U)>);

/// Codec between nodes of one cluster. Its limit is one read for each byte of the largest batch with more than one
/// frame, so no such batch exceeds it, whatever it contains.
pub type NodeCodec<T, U> = BoundedCodec<T, U, { super::codec::BATCH_BYTES }>;

/// Why a message was not decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Undecoded {
    /// The bytes are not a valid message of this type.
    #[error("a message that cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// The message needs more reads than the limit.
    #[error("a message of more than {0} parts")]
    TooMany(usize),
}

/// Decodes a message with at most `reads` reads of keys, lengths and values.
///
/// # Errors
/// [`Undecoded`].
pub fn decode<M: Message + Default>(bytes: impl Buf, reads: usize) -> Result<M, Undecoded> {
    let mut counting = Counting { bytes, left: reads, is_over: false };
    let decoded = M::decode(&mut counting);
    // Input that ends between two elements decodes without an error, so the limit is checked here.
    if counting.is_over { Err(Undecoded::TooMany(reads)) } else { Ok(decoded?) }
}

impl<T, U, const READS: usize> Default for BoundedCodec<T, U, READS> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U, const READS: usize> Codec for BoundedCodec<T, U, READS>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U, READS>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> BoundedDecoder<U, READS> {
        BoundedDecoder(PhantomData)
    }
}

/// The decoder of [`BoundedCodec`].
#[derive(Debug, Clone)]
pub struct BoundedDecoder<U, const READS: usize>(PhantomData<U>);

impl<U: Message + Default + Send + 'static, const READS: usize> Decoder for BoundedDecoder<U, READS> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        match decode(bytes.copy_to_bytes(bytes.remaining()), READS) {
            Ok(message) => Ok(Some(message)),
            Err(malformed @ Undecoded::Malformed(_)) => Err(Status::internal(malformed.to_string())),
            Err(many @ Undecoded::TooMany(_)) => Err(Status::resource_exhausted(many.to_string())),
        }
    }
}

/// A buffer that appears to end after a number of reads.
struct Counting<B> {
    bytes: B,
    left: usize,
    is_over: bool,
}

impl<B: Buf> Counting<B> {
    /// Counts a read of `bytes` bytes. Each read that takes any bytes counts once, so no message needs more reads than
    /// it has bytes.
    #[inline]
    fn count(&mut self, bytes: usize) {
        match self.left.checked_sub(bytes.min(1)) {
            Some(left) => self.left = left,
            None => self.is_over = true,
        }
    }
}

impl<B: Buf> Buf for Counting<B> {
    #[inline]
    fn remaining(&self) -> usize {
        if self.is_over { 0 } else { self.bytes.remaining() }
    }

    #[inline]
    fn chunk(&self) -> &[u8] {
        if self.is_over { &[] } else { self.bytes.chunk() }
    }

    #[inline]
    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.count(count);
    }

    /// Reads one byte. A varint may pass the limit in the middle: the decoder has checked that all its bytes are there,
    /// and reads them.
    #[inline]
    fn get_u8(&mut self) -> u8 {
        let byte = self.bytes.get_u8();
        self.count(1);
        byte
    }

    /// Shares the bytes instead of copying them, if the underlying buffer can.
    #[inline]
    fn copy_to_bytes(&mut self, length: usize) -> Bytes {
        let taken = self.bytes.copy_to_bytes(length);
        self.count(length);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{Batch, Frame, MailHinted, MailKnown, Notify, OwnersFound, Reply, frame::Body, reply};

    fn reads(message: &impl Message) -> usize {
        let bytes = Bytes::from(message.encode_to_vec());
        let mut counting = Counting { bytes, left: usize::MAX, is_over: false };
        Batch::decode(&mut counting).unwrap();
        usize::MAX - counting.left
    }

    fn batch(body: Body) -> Batch {
        Batch { hello: None, frames: vec![body.into()] }
    }

    #[test]
    fn every_element_counts_however_deep_it_lies() {
        let of = |frames: usize| Batch { hello: None, frames: vec![Frame::default(); frames] };
        assert_eq!(reads(&of(100)), 200, "a key and a length each");
        let replied = |body| batch(Body::Reply(Reply { ask: 0, body: Some(body) }));
        let owners = |count| replied(reply::Body::Owners(OwnersFound { keys: vec![Bytes::new(); count] }));
        let hints = |count| {
            replied(reply::Body::MailHinted(MailHinted { hints: vec![Default::default(); count], clusters: vec![] }))
        };
        let known = |count| batch(Body::MailKnown(MailKnown { messages: vec![7; count], ..MailKnown::default() }));
        for (name, few, many) in [
            ("names", reads(&owners(1)), reads(&owners(101))),
            ("hints", reads(&hints(1)), reads(&hints(101))),
            ("numbers", reads(&known(1)), reads(&known(101))),
        ] {
            assert!(many - few >= 100, "{name}: {few}, {many}");
        }
    }

    #[test]
    fn a_message_is_read_up_to_its_bound_and_not_an_element_farther() {
        let message = Batch { hello: None, frames: vec![Frame::default(); 100] };
        let bytes = Bytes::from(message.encode_to_vec());
        assert_eq!(decode(bytes.clone(), 200), Ok(message));
        // With 198 reads the input ends between two frames, where protobuf sees a complete message.
        for fewer in [198, 199] {
            assert_eq!(decode::<Batch>(bytes.clone(), fewer), Err(Undecoded::TooMany(fewer)));
        }
        assert!(matches!(decode::<Batch>(Bytes::from_static(&[0x12, 7]), 200), Err(Undecoded::Malformed(_))));
    }

    #[test]
    fn bytes_are_not_copied() {
        let message = batch(Body::Notify(Notify { vault_id: String::new(), frame: vec![7; 1000].into() }));
        let bytes = Bytes::from(message.encode_to_vec());
        let mut decoded: Batch = decode(bytes.clone(), 100).unwrap();
        let Some(Body::Notify(notify)) = decoded.frames.remove(0).body else { panic!("a notification") };
        assert!(bytes.as_ptr_range().contains(&notify.frame.as_ptr()));
    }

    #[test]
    fn no_message_has_more_parts_than_bytes() {
        let owners = reply::Body::Owners(OwnersFound { keys: vec![Bytes::new(); 1000] });
        let replied = batch(Body::Reply(Reply { ask: 1, body: Some(owners) }));
        for message in [replied, Batch { hello: None, frames: vec![Frame::default(); 1000] }] {
            let bytes = Bytes::from(message.encode_to_vec());
            assert_eq!(decode(bytes.clone(), bytes.len()), Ok(message));
        }
    }
}
