//! Messages of identify (specs/identify), reduced to a peer's listen addresses and its signed peer record. They are
//! framed by [`super::delimited`].

use bytes::Bytes;
use prost::Message;

/// Largest message that stock peers write.
pub const MAX_MESSAGE_BYTES: usize = 8 << 10;

/// Most messages in one response: go-libp2p sends the signed record in a separate message if the whole is long.
pub const MAX_MESSAGES: usize = 10;

/// The listen addresses of a peer. The messages of one response are merged.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Identify {
    /// The unsigned addresses.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub addresses: Vec<Bytes>,
    /// The peer record in a signed envelope.
    #[prost(bytes = "bytes", optional, tag = "8")]
    pub signed_peer_record: Option<Bytes>,
}
