//! Version 1 of the Vauchi mailbox protocol, as clients of January 2026 use it.
//!
//! Its origin is the GitHub project `vauchi/relay`. A WebSocket message is a frame: a length of four bytes, then JSON
//! in which byte strings are arrays of integers. [`incoming`] reads the messages of clients, whose content
//! [`payload`] defines, and [`outgoing`] writes the relay's. The bytes of a blob are written once when it is
//! received, into a buffer of their own, and once when it is delivered, into the frame ([`mod@array`]).
//! New clients may ask for [`extensions`], one of which does without the arrays. Such a client reads the
//! relay's messages with [`reply`].
//!
//! The reader stands in for serde, which takes seven times as long for arrays of bytes. Tests compare the two.

pub mod array;
mod cursor;
pub mod extensions;
pub mod frame;
pub mod handshake;
pub mod incoming;
mod members;
pub mod multicast;
pub mod outgoing;
pub mod payload;
pub mod proof;
pub mod reply;
mod table;
#[cfg(test)]
mod tests;
mod values;
mod writer;
