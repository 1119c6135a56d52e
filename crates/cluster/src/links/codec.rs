//! Encodes the batches of a link as gRPC messages. Frames are encoded when they are queued, and HTTP/2 sends them from
//! that same buffer.

use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt};
use http_body_util::{BodyStream, Full, StreamBody};
use prost::{Message, length_delimiter_len};

use super::queue::FrameBuffer;
use crate::proto::{Batch, Frame, Hello, frame::Body};

/// Most bytes in a batch of more than one frame.
pub const BATCH_BYTES: usize = 256 << 10;

/// Protobuf key before each frame in an encoded `Batch`: field 2, length-delimited.
const FRAMES_KEY: u8 = 2 << 3 | 2;

/// A gRPC message begins with a byte that is zero unless it is compressed, and four bytes of length.
pub const PREFIX_BYTES: usize = 5;

/// An encoded `Batch`, behind room for its prefix. Its memory is used again once it has been written.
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
        self.reserve(PREFIX_BYTES + size);
        if self.is_empty() {
            self.put_bytes(0, PREFIX_BYTES);
        }
        self.put_u8(FRAMES_KEY);
        // A slice takes the single bytes of keys and numbers faster than a growing buffer.
        let start = self.len();
        self.resize(start + size - 1, 0);
        let encoded = frame.encode_length_delimited(&mut &mut self[start..]);
        debug_assert!(encoded.is_ok(), "the size is that of the frame");
    }

    fn take(&mut self) -> Self {
        self.split()
    }
}

/// Encodes the first batch of a link, like those of its queue.
pub fn first_batch(hello: Hello) -> BytesMut {
    let mut batch = BytesMut::zeroed(PREFIX_BYTES);
    batch.put_slice(&Batch { hello: Some(hello), frames: Vec::new() }.encode_to_vec());
    batch
}

/// Returns the body of a link's request.
pub fn request_body(batches: impl Stream<Item = BytesMut> + Send + 'static) -> tonic::body::Body {
    tonic::body::Body::new(StreamBody::new(batches.flat_map(|batch| BodyStream::new(Full::new(with_prefix(batch))))))
}

fn with_prefix(mut batch: BytesMut) -> Bytes {
    // The other node refuses a batch that is anywhere near this limit.
    let length = u32::try_from(batch.len() - PREFIX_BYTES).unwrap_or(u32::MAX);
    batch[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    batch.freeze()
}
