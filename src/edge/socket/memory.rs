//! Gives the memory of a WebSocket back: after a large message, when it is idle, and when it stalls while others wait.

use std::time::Instant;

use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketContext};

use super::{Ended, Phase, READ_BUFFER_BYTES, Socket};

impl Socket {
    /// Frees the memory of a large message that has been handled. That of a shorter one serves until the next tick.
    pub(super) fn end_message(&mut self, length: usize) -> Result<(), Ended> {
        self.has_grown |= length > READ_BUFFER_BYTES;
        // A closing connection keeps its decoder, and so it keeps the permit too.
        if self.phase == Phase::Open && self.wire.end_upload() { self.replace_decoder() } else { Ok(()) }
    }

    /// Frees all buffers that are empty.
    pub(super) fn free_memory(&mut self) -> Result<(), Ended> {
        self.frames.free_memory();
        self.outbox.free_memory();
        self.replace_decoder()
    }

    fn replace_decoder(&mut self) -> Result<(), Ended> {
        if self.has_grown && self.ws.can_write() && self.wire.is_between_messages() {
            // This takes out the pongs that the decoder holds back, which are all the state that it has now.
            self.queue_control()?;
            self.ws = WebSocketContext::new(Role::Server, Some(*self.ws.get_config()));
            self.has_grown = false;
        }
        Ok(())
    }

    /// Whether the client keeps others waiting with a transfer that has stalled.
    pub(super) fn is_in_the_way(&mut self, now: Instant) -> bool {
        let mut transfers = self.write_stall.into_iter().chain(self.wire.stall().copied());
        transfers.any(|transfer| transfer.has_stalled(now)) && self.edge.budget.is_contended()
    }
}
