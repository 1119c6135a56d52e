//! Codec for link batches. Frames are encoded when they are queued, so that it only copies bytes.

use bytes::{BufMut, Bytes, BytesMut};
use prost::{Message, length_delimiter_len};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

use super::queue::FrameBuffer;
use crate::proto::{Frame, Welcome, frame::Body};

/// Most bytes in a batch of more than one frame: eight times the chunk that tonic writes.
pub const BATCH_BYTES: usize = 256 << 10;

/// Protobuf key before each frame in an encoded `Batch`: field 2, length-delimited.
const FRAMES_KEY: u8 = 2 << 3 | 2;

/// Size of the buffer in which batches are copied to HTTP/2. Most of them fit as a whole.
const BUFFER_BYTES: usize = 64 << 10;

/// An encoded `Batch`. Its memory is used again once it has been written.
impl FrameBuffer for BytesMut {
    type Frame = Frame;

    const BATCH_BYTES: usize = BATCH_BYTES;

    fn size(frame: &Frame) -> usize {
        let length = frame.encoded_len();
        1 + length_delimiter_len(length) + length
    }

    fn may_wait(frame: &Frame) -> bool {
        matches!(frame.body, Some(Body::Accepted(_)))
    }

    fn add(&mut self, frame: Frame, size: usize) {
        self.reserve(size);
        self.put_u8(FRAMES_KEY);
        let encoded = frame.encode_length_delimited(self);
        debug_assert!(encoded.is_ok(), "a growing buffer has room");
    }

    fn take(&mut self) -> Self {
        self.split()
    }
}

/// Codec for the outbound end of a link.
#[derive(Debug, Clone, Copy)]
pub struct LinkCodec;

impl Codec for LinkCodec {
    type Encode = Bytes;
    type Decode = Welcome;
    type Encoder = Self;
    type Decoder = ProstDecoder<Welcome>;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> ProstDecoder<Welcome> {
        ProstDecoder::default()
    }
}

impl Encoder for LinkCodec {
    type Item = Bytes;
    type Error = Status;

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFER_BYTES)
    }

    fn encode(&mut self, batch: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(batch);
        Ok(())
    }
}
