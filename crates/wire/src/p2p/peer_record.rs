//! Peer records (libp2p RFC 0003): the addresses of a peer, in a signed envelope.

use bytes::Bytes;
use prost::Message;

use super::envelope::Envelope;

/// A format of signed peer records: the signature's domain and the payload's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Format {
    /// The domain string that the signature covers.
    pub domain: &'static str,
    /// The payload type in the envelope.
    pub payload_type: &'static [u8],
}

/// Index in [`FORMATS`] of the format of the specification.
pub const STANDARD: usize = 0;

/// Index in [`FORMATS`] of the format of rust-libp2p's rendezvous.
pub const LEGACY: usize = 1;

/// The formats in use: that of the specification, which go-libp2p and js-libp2p write, and that of rust-libp2p. Each
/// library reads only the format that it writes, and rust-libp2p and js-libp2p drop a whole rendezvous response if one
/// record has the other format.
pub const FORMATS: [Format; 2] = [
    Format { domain: "libp2p-peer-record", payload_type: &[0x03, 0x01] },
    Format { domain: "libp2p-routing-state", payload_type: b"/libp2p/routing-state-record" },
];

/// Returns the index in [`FORMATS`] of the format that a record claims. The signature is not verified.
#[must_use]
pub fn format_of(record: &[u8]) -> Option<usize> {
    let envelope = Envelope::decode(record).ok()?;
    FORMATS.iter().position(|form| form.payload_type == envelope.payload_type)
}

/// Most addresses in a record.
pub const MAX_ADDRESSES: usize = 64;

/// The addresses of a peer.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PeerRecord {
    /// The peer id.
    #[prost(bytes = "bytes", tag = "1")]
    pub peer_id: Bytes,
    /// The sequence number; the larger is the newer record.
    #[prost(uint64, tag = "2")]
    pub seq: u64,
    /// The addresses.
    #[prost(message, repeated, tag = "3")]
    pub addresses: Vec<Address>,
}

/// An address of a record.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Address {
    /// The address in binary form.
    #[prost(bytes = "bytes", tag = "1")]
    pub multiaddr: Bytes,
}
