//! Encodes and decodes gossip messages by sending them through the library's own UDP socket on loopback.
//!
//! A call of chitchat's encoder would do, but it is private (quickwit-oss/chitchat#207). Delete this file when that
//! changes.
//!
//! There are two sockets: the library's (`inner`) and ours (`shim`). Ours is connected to the library's, so the kernel
//! drops datagrams from other processes. The library's cannot be connected; messages that other processes send to it
//! are recognised by their source address and counted as injected.
//!
//! Linux delivers a datagram on loopback before the call that sends it returns, so ours is read at once. Until the
//! runtime reports a datagram, several gossip intervals can pass on a busy machine.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, Socket, UdpSocket as LibrarySocket};
use tokio::net::UdpSocket;
use tokio::time::Instant;

/// Time-out for a message on loopback. It arrives within microseconds, unless the library cannot decode it or the
/// machine is out of buffers.
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(50);

/// The two loopback sockets.
pub struct Exchange {
    inner: LibrarySocket,
    shim: std::net::UdpSocket,
    /// The same socket, to wait for a message that has not arrived yet.
    awaited_shim: UdpSocket,
    shim_address: SocketAddr,
    /// The message that the library is decoding: its sender, and when it times out. It is kept here and not in a
    /// future, because the library drops its receiving future at every tick.
    decoding: Option<(SocketAddr, Instant)>,
    buffer: Vec<u8>,
}

/// Result of reading the library's socket.
pub enum Received {
    /// A message, with the address of the node that sent it.
    Message(RecvOutcome),
    /// A message that another process of this machine injected.
    Injected,
    /// A message that arrived after its time-out, so that its sender is no longer known.
    Late,
    /// The bytes are not a message that the library can decode.
    Unreadable,
}

impl Exchange {
    /// Binds both sockets to loopback.
    ///
    /// # Errors
    /// If loopback cannot be bound.
    pub async fn open() -> anyhow::Result<Self> {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let inner = LibrarySocket::open(loopback).await?;
        let shim = std::net::UdpSocket::bind(loopback)?;
        shim.set_nonblocking(true)?;
        shim.connect(inner.local_addr()?)?;
        let shim_address = shim.local_addr()?;
        let awaited_shim = UdpSocket::from_std(shim.try_clone()?)?;
        Ok(Self { inner, shim, awaited_shim, shim_address, decoding: None, buffer: vec![0; 1 << 16] })
    }

    /// Encodes `message`. Returns `None` if it was lost on loopback.
    ///
    /// # Errors
    /// If loopback fails, or the message is too long for a datagram.
    pub async fn encode(&mut self, message: ChitchatEnvelope) -> anyhow::Result<Option<&[u8]>> {
        // Discards messages that arrived after the time-out of an earlier call.
        while self.shim.recv(&mut self.buffer).is_ok() {}
        self.inner.send(self.shim_address, message).await?;
        let length = match self.shim.recv(&mut self.buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let arrival = self.awaited_shim.recv(&mut self.buffer);
                match tokio::time::timeout(EXCHANGE_TIMEOUT, arrival).await {
                    Ok(length) => length?,
                    Err(_) => return Ok(None),
                }
            }
            length => length?,
        };
        Ok(self.buffer.get(..length))
    }

    /// Whether the library can decode a message now: it decodes one at a time.
    pub fn is_free(&self) -> bool {
        self.decoding.is_none()
    }

    /// Passes bytes that `from` sent to the library for decoding. Returns false if loopback does not accept them.
    pub fn start_decoding(&mut self, from: SocketAddr, bytes: &[u8], now: Instant) -> bool {
        let is_sent = self.is_free() && self.shim.send(bytes).is_ok();
        if is_sent {
            self.decoding = Some((from, now + EXCHANGE_TIMEOUT));
        }
        is_sent
    }

    /// Waits for a message from the library's socket. The future can be dropped without losing one.
    ///
    /// # Errors
    /// If the library's socket is broken.
    pub async fn recv(&mut self) -> anyhow::Result<Received> {
        let Some((from, deadline)) = self.decoding else {
            let unasked = self.inner.recv().await?;
            return Ok(if unasked.from_addr == self.shim_address { Received::Late } else { Received::Injected });
        };
        let Ok(received) = tokio::time::timeout_at(deadline, self.inner.recv()).await else {
            self.decoding = None;
            return Ok(Received::Unreadable);
        };
        let mut message = received?;
        if message.from_addr != self.shim_address {
            return Ok(Received::Injected);
        }
        self.decoding = None;
        message.from_addr = from;
        Ok(Received::Message(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chitchat::{ChitchatMessage, ProtocolVersion};

    fn message() -> ChitchatEnvelope {
        ChitchatEnvelope { version: ProtocolVersion::V1, message: ChitchatMessage::BadCluster }
    }

    #[tokio::test]
    async fn a_message_goes_out_as_bytes_and_comes_back_from_its_sender() {
        let (mut one, mut other) = (Exchange::open().await.unwrap(), Exchange::open().await.unwrap());
        let bytes = one.encode(message()).await.unwrap().unwrap().to_vec();
        let from = ([10, 0, 0, 1], 7).into();
        assert!(other.start_decoding(from, &bytes, Instant::now()));
        assert!(!other.start_decoding(from, &bytes, Instant::now()), "one at a time");
        let Received::Message(received) = other.recv().await.unwrap() else { panic!("no message") };
        assert_eq!((received.from_addr, received.envelope), (from, message()));
        assert!(other.is_free());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreadable_message_does_not_block_the_next() {
        let mut exchange = Exchange::open().await.unwrap();
        assert!(exchange.start_decoding(([10, 0, 0, 1], 7).into(), b"nonsense", Instant::now()));
        let begun = Instant::now();
        assert!(matches!(exchange.recv().await.unwrap(), Received::Unreadable));
        assert_eq!(begun.elapsed(), EXCHANGE_TIMEOUT);
        assert!(exchange.is_free());
    }

    #[tokio::test]
    async fn another_process_cannot_inject_even_while_a_message_is_awaited() {
        let mut exchange = Exchange::open().await.unwrap();
        let mut intruder = LibrarySocket::open((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let target = exchange.inner.local_addr().unwrap();
        intruder.send(target, message()).await.unwrap();
        assert!(matches!(exchange.recv().await.unwrap(), Received::Injected));
        intruder.send(target, message()).await.unwrap();
        let bytes = Exchange::open().await.unwrap().encode(message()).await.unwrap().unwrap().to_vec();
        assert!(exchange.start_decoding(([10, 0, 0, 1], 7).into(), &bytes, Instant::now()));
        assert!(matches!(exchange.recv().await.unwrap(), Received::Injected));
        assert!(matches!(exchange.recv().await.unwrap(), Received::Message(_)));
    }
}
