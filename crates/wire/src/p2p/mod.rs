//! Messages of libp2p peers: circuit relay version 2 and its signed records, rendezvous, gossipsub, AutoNAT, yamux
//! frames, and the protocols of Dusk.
//!
//! Messages follow the specifications and are parsed strictly: if a required member is missing or unknown, the error
//! has the status that the specification gives for it. Peer ids and addresses are plain bytes here; the callers parse
//! them.
//!
//! Encoders of proto3, such as py-libp2p's, leave out a field that has the value 0. So a request without a type has the
//! first type of its protocol, as it does for go-libp2p.

pub mod autonat;
pub mod cbor;
pub mod circuit;
pub mod delimited;
pub mod directory;
pub mod envelope;
pub mod gif;
pub mod identify;
pub mod peer_record;
pub mod pubsub;
pub mod rendezvous;
pub mod turn_credentials;
pub mod voucher;
pub mod yamux;

/// Reads the hex digits of an example; spaces are ignored.
#[cfg(test)]
fn bytes(hex: &str) -> Vec<u8> {
    hex::decode(hex.replace(' ', "")).unwrap()
}
