//! Wire formats: converts bytes from outside to domain types and back, with one module for each protocol. This code
//! does no input or output.
//!
//! | module | content |
//! |---|---|
//! | [`dcp`], [`expo`] | the vault service's protocol, and its push notifications |
//! | [`vauchi`], [`blob`], [`attachment`] | the mailbox protocol, and the encrypted blobs and files of its clients |
//! | [`p2p`] | the protocols of libp2p peers |
//! | [`gossip`], [`turn_link`] | the encrypted datagrams between the nodes of a cluster |

pub mod attachment;
pub mod blob;
#[cfg(feature = "server")]
pub mod dcp;
#[cfg(feature = "server")]
pub mod expo;
#[cfg(feature = "server")]
pub mod gossip;
#[cfg(feature = "server")]
pub mod p2p;
#[cfg(feature = "server")]
pub mod turn_link;
pub mod vauchi;
