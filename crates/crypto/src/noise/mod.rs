//! Noise inside a WebSocket, for Vauchi clients that know the relay's public key.
//!
//! The pattern is `Noise_NK_25519_ChaChaPoly_BLAKE2s` without a prologue. The client starts, stays anonymous, and knows
//! the relay's [`StaticKey`]. After one message each way, both sides have a [`Transport`]. The bytes that mark a Noise
//! connection on the wire precede both handshake messages and belong to neither; the caller handles them.
//!
//! This module does no input or output, and its memory is bounded: a message has at most [`MAX_MESSAGE_BYTES`], and a
//! connection keeps two keys and two counters.

mod handshake;
mod key;
mod transport;

pub use handshake::{Initiator, Responder};
pub use key::{KeyError, PAIR_BYTES, StaticKey};
pub use transport::Transport;

/// The only supported pattern.
const PATTERN: &str = "Noise_NK_25519_ChaChaPoly_BLAKE2s";

/// Length of an X25519 key, private or public.
pub const KEY_BYTES: usize = 32;

/// Bytes that encryption adds to a frame.
pub const TAG_BYTES: usize = 16;

/// Length of each handshake message without payload: an ephemeral key and a tag.
pub const HANDSHAKE_BYTES: usize = KEY_BYTES + TAG_BYTES;

/// Longest Noise message, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 65_535;

/// Longest frame in one message, in bytes. Frames are not split.
pub const MAX_FRAME_BYTES: usize = MAX_MESSAGE_BYTES - TAG_BYTES;

/// Why a handshake or a message failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoiseError {
    /// A handshake message that is too short, too long, or made for another key.
    #[error("this is no Noise handshake for the relay's key: take the key from /pubkey")]
    Handshake,
    /// A frame of this many bytes cannot be sealed.
    #[error("a frame of {0} bytes does not fit into one Noise message: it may have 65519")]
    TooLarge(usize),
    /// A message that the other side has not encrypted, that is not the next one, or that was changed. It is ignored,
    /// and the connection can go on.
    #[error("this message cannot be opened: it is not the next one that was sealed for this connection")]
    Sealed,
    /// The cryptographic library failed unexpectedly, or 2^64 messages were encrypted.
    #[error("Noise does not work on this connection any more: connect again")]
    Broken,
}
