//! The receiving side of [lanes](super::lanes): reassembles large frames from their pieces, and confirms each piece so
//! that the sender can send more. Incomplete frames count against the sender's memory quota.

use std::collections::HashMap;

use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Inner;
use super::lanes::{PIECE_BYTES, WAITING_BYTES};
use super::progress::Progress;
use super::proto::{Batch, Frame, Piece, frame::Body};
use super::queue::Queue;
use super::read_limits::{BATCH_BYTES, BATCH_LIMIT, RETRY_INTERVAL};
use waystation_cluster::links::bounded_codec::decode;
use waystation_cluster::quota::{Permit, Tenant};

/// Most incomplete frames on a link. A correct sender's lanes cannot hold more frames that need several pieces.
const MAX_INCOMPLETE: usize = WAITING_BYTES / PIECE_BYTES;

/// The receiving end of a link.
pub struct Reassembly<'a> {
    inner: &'a Inner,
    /// The queue of the opposite direction, which sends this side's confirmations and is told of those that arrive.
    queue: &'a Queue,
    tenant: Tenant,
    progress: Progress,
    incomplete: HashMap<u64, Incomplete>,
}

struct Incomplete {
    length: usize,
    bytes: Vec<u8>,
    _permit: Permit,
}

impl<'a> Reassembly<'a> {
    /// Incomplete frames count towards the quota of `tenant`. Each confirmation that arrives advances `progress`.
    pub fn new(inner: &'a Inner, queue: &'a Queue, tenant: Tenant, progress: Progress) -> Self {
        Self { inner, queue, tenant, progress, incomplete: HashMap::new() }
    }

    /// Handles the pieces and confirmations in a batch, and returns all other frames along with those now complete.
    ///
    /// # Errors
    /// If a piece is invalid or there is no memory for its frame. The refusal is counted, and the caller must end the
    /// link.
    pub async fn frames(&mut self, batch: Batch) -> Result<Vec<Frame>, Status> {
        self.inner.metrics.federation.frames_received.inc_by(batch.frames.len() as u64);
        let (mut complete, mut pieces) = (Vec::with_capacity(batch.frames.len()), 0);
        for frame in batch.frames {
            match frame.body {
                Some(Body::Piece(piece)) => {
                    pieces += 1;
                    complete.extend(self.add(piece).await.map_err(|why| {
                        self.inner.refuse("pieces", why);
                        Status::invalid_argument(why)
                    })?);
                }
                Some(Body::Confirmed(pieces)) => {
                    self.progress.advance();
                    self.queue.confirmed(pieces);
                }
                _ => complete.push(frame),
            }
        }
        if pieces > 0 {
            self.queue.confirm(pieces);
        }
        Ok(complete)
    }

    /// Appends a piece to the incomplete frame of its lane, and returns the frame if it is now complete.
    async fn add(&mut self, Piece { lane, length, data }: Piece) -> Result<Option<Frame>, &'static str> {
        let mut frame = match self.incomplete.remove(&lane) {
            Some(frame) => frame,
            None if length == data.len() as u64 => return decode_frame(data).map(Some),
            None => self.begin(usize::try_from(length).unwrap_or(usize::MAX)).await?,
        };
        if frame.bytes.len() + data.len() > frame.length {
            return Err("the pieces of a frame exceed its length");
        }
        frame.bytes.extend_from_slice(&data);
        if frame.bytes.len() == frame.length {
            return decode_frame(frame.bytes.into()).map(Some);
        }
        self.incomplete.insert(lane, frame);
        Ok(None)
    }

    /// Waits for quota, and allocates the buffer for a frame of `length` bytes.
    async fn begin(&self, length: usize) -> Result<Incomplete, &'static str> {
        if length > BATCH_LIMIT || self.incomplete.len() >= MAX_INCOMPLETE {
            return Err("the frames that come in pieces are too long or too many");
        }
        let room = async {
            loop {
                if let Some(permit) = self.inner.inbound.reading.take(&self.tenant, length) {
                    return permit;
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        // Without a timeout, links with incomplete frames could wait for each other's permits for ever.
        let permit =
            timeout(self.inner.bulk_timeout(), room).await.map_err(|_| "there is no room for a large frame")?;
        Ok(Incomplete { length, bytes: Vec::with_capacity(length), _permit: permit })
    }
}

fn decode_frame(bytes: bytes::Bytes) -> Result<Frame, &'static str> {
    decode(bytes, BATCH_BYTES).map_err(|_| "a frame that came in pieces cannot be read")
}
