//! The interface of the protocol to sockets and clocks.

use std::io;
use std::net::SocketAddr;

use waystation_domain::clock::Millis;
use waystation_domain::ids::NodeRun;

use super::client::Client;
use super::family::Family;

/// Size of the header of data on a channel: the channel's number and the length of the data.
pub const CHANNEL_HEADER_BYTES: usize = 4;

/// Type, length, cookie and transaction id of a STUN message.
pub const STUN_HEADER_BYTES: usize = 20;

/// The fifth to eighth byte of each STUN message since RFC 5389.
pub const MAGIC_COOKIE: [u8; 4] = 0x2112_a442_u32.to_be_bytes();

/// Largest datagram that can be relayed.
pub const MAX_DATAGRAM_BYTES: usize = 65_507;

/// The current time by both clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// The monotonic clock, for lifetimes.
    pub monotonic: Millis,
    /// The wall clock, for credentials and nonces.
    pub wall: Millis,
}

/// The sockets of a worker.
pub trait Io {
    /// Opens the socket of a relayed port.
    ///
    /// # Errors
    /// That of the system, which is [`io::ErrorKind::AddrInUse`] if another program uses the port.
    fn open(&mut self, family: Family, port: u16) -> io::Result<()>;
    /// Closes the socket of a relayed port.
    fn close(&mut self, family: Family, port: u16);
    /// Sends a STUN message to a client.
    fn to_client(&mut self, client: Client, message: &[u8]);
    /// Sends data to a client on a channel.
    fn channel_to_client(&mut self, client: Client, channel: u16, data: &[u8]);
    /// Sends data from a relayed port to a peer.
    fn to_peer(&mut self, family: Family, port: u16, peer: SocketAddr, data: &[u8]);
    /// Passes data between two relayed addresses to the worker of the second. If `node` is given, the data is a
    /// client's datagram that has come in there, and goes to the worker with the client's allocation.
    fn to_worker(&mut self, worker: usize, node: Option<&NodeRun>, from: SocketAddr, to: SocketAddr, data: &[u8]);
    /// Sends a datagram to the link of another node.
    fn to_node(&mut self, link: SocketAddr, datagram: &[u8]);
}
