//! Reads messages in the framing of a socket's transport.

use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::delimited::Delimited;
use crate::wire::{Transport, Wire};

/// Size of the buffer that tungstenite reads into, in bytes. tungstenite allocates and clears it at the first read, so
/// its default of 128 KiB would be the cost of each idle connection. System calls read more than this at once (see
/// [`Wire`]), and a buffer that a longer message has grown is replaced.
pub(super) const READ_BUFFER_BYTES: usize = 512;

/// Most bytes of control frames that tungstenite holds back besides those in [`Wire`].
const MAX_HELD_CONTROL_BYTES: usize = 4096;

#[allow(clippy::large_enum_variant, reason = "most sockets are WebSockets")]
pub(super) enum Decoder {
    WebSocket(WebSocketContext),
    /// The stream of a libp2p peer, which has no control frames.
    Peer(Delimited),
}

impl Decoder {
    pub(super) fn new(wire: &mut Wire) -> Self {
        if let Transport::Right(_) = wire.stream {
            return Self::Peer(Delimited::new(wire));
        }
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(MAX_HELD_CONTROL_BYTES)
            .max_message_size(Some(wire.limits.read))
            .max_frame_size(Some(wire.limits.read));
        Self::WebSocket(WebSocketContext::new(Role::Server, Some(config)))
    }

    pub(super) fn is_of_peer(&self) -> bool {
        matches!(self, Self::Peer(_))
    }

    pub(super) fn read(&mut self, wire: &mut Wire) -> Result<Message, Error> {
        match self {
            Self::WebSocket(decoder) => decoder.read(wire),
            Self::Peer(decoder) => decoder.read(wire),
        }
    }
}
