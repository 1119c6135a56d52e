//! Limits the memory that a WebSocket keeps. Its buffers are freed after a large message and when it is idle, and a
//! transfer that stalls while others wait for memory is detected here.
//!
//! The *decoder* is tungstenite's state. Its read buffer never shrinks, so the only way to free it is to replace the
//! decoder.

use tokio::time::Instant;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketContext};

use super::decoder::{Decoder, READ_BUFFER_BYTES};
use super::{Ended, Phase, Socket};
use crate::wire::LONG_READ_BYTES;
use waystation_p2p::mailbox::Served;
use waystation_runtime::budget::SMALL_BYTES;

impl Served for Socket {
    fn is_backed_up(&self) -> bool {
        // A handshake always waits for a moment, which does not count.
        let is_paused = (self.is_held() || self.waiting.is_some()) && self.wire.received() > SMALL_BYTES as u64;
        is_paused || self.wire.is_queued() || !self.frames.is_empty()
    }

    fn awaits_budget(&self) -> bool {
        self.wire.is_queued()
    }

    fn bulk_bytes(&self) -> u64 {
        self.traffic.bulk
    }
}

impl Socket {
    /// Changes to a decoder that reads in long steps, until the message that comes next has ended.
    pub(super) fn begin_long_message(&mut self) -> Result<(), Ended> {
        self.replace_decoder(LONG_READ_BYTES)
    }

    /// Ends a message that has been handled. If it was large enough to need a permit, its memory is freed at once. The
    /// buffer of a shorter message is kept for reuse until the next tick.
    pub(super) fn end_message(&mut self, length: usize) -> Result<(), Ended> {
        self.has_grown |= length > READ_BUFFER_BYTES;
        // A closing connection keeps its decoder, and so it keeps the permit too.
        if self.phase == Phase::Open && self.wire.end_upload() { self.shrink_decoder() } else { Ok(()) }
    }

    /// Frees all buffers that are empty.
    pub(super) fn free_memory(&mut self) -> Result<(), Ended> {
        self.frames.free_memory();
        self.outbox.free_memory();
        self.shrink_decoder()
    }

    fn shrink_decoder(&mut self) -> Result<(), Ended> {
        if self.has_grown { self.replace_decoder(READ_BUFFER_BYTES) } else { Ok(()) }
    }

    /// Replaces the decoder by one with a buffer of this size, unless it holds a part of a message or is closing.
    fn replace_decoder(&mut self, buffer_bytes: usize) -> Result<(), Ended> {
        let Decoder::WebSocket(old) = &self.decoder else { return Ok(()) };
        if old.can_write() && self.wire.is_between_messages() {
            let config = old.get_config().read_buffer_size(buffer_bytes);
            // First take out the pending pongs, which are the decoder's only state between messages.
            self.queue_control()?;
            self.decoder = Decoder::WebSocket(WebSocketContext::new(Role::Server, Some(config)));
            self.has_grown = buffer_bytes > READ_BUFFER_BYTES;
        }
        Ok(())
    }

    /// Whether an upload or download of this socket has stalled while other transfers wait for memory.
    pub(super) fn is_hogging_memory(&mut self, now: Instant) -> bool {
        let mut transfers = self.write_stall.into_iter().chain(self.wire.stall().copied());
        transfers.any(|transfer| transfer.has_stalled(now)) && self.edge.budget.is_contended()
    }
}
