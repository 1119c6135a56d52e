//! Wire formats: converts bytes from outside to domain types and back, with one module for each protocol. This code
//! does no input or output.

pub mod blob;
pub mod dcp;
pub mod expo;
pub mod gossip;
pub mod p2p;
pub mod turn_link;
pub mod vauchi;
