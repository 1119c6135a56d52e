//! The keys and ciphers that both a relay and its clients need. This crate does no input or output.
//!
//! | module | content |
//! |---|---|
//! | [`ed25519`] | the signatures with which clients prove their keys |
//! | [`identity`] | a client's key pair and id, and end-to-end encryption between two clients |
//! | [`noise`] | the encryption of a mailbox connection |
//! | [`pem`] | certificates and private keys in PEM |

pub mod ed25519;
pub mod identity;
pub mod noise;
pub mod pem;
