//! Clients over TCP and TLS.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};

use crate::runtime::listener::{Listener, secure};
use crate::runtime::supervisor::Supervisor;
use crate::security::address::AddressKey;
use crate::security::admission::Refusal;

use super::client::Transport;
use super::outbox::Outbox;
use super::refusal::TurnRefusal;
use super::settings::TurnTls;
use super::socket_io::CHANNEL_HEADER_BYTES;
use super::worker::Workers;

/// Time that a client may take for its first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for which a connection may exist without an allocation.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for which a client may read the last responses after it has closed its side.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest message of a client that has no allocation: requests are short.
const MAX_REQUEST_BYTES: usize = 2048;

const STUN_HEADER_BYTES: usize = 20;

/// The fifth to eighth byte of each STUN message.
const MAGIC_COOKIE: [u8; 4] = 0x2112_a442_u32.to_be_bytes();

/// Buffer space for each read.
const READ_BYTES: usize = 4096;

/// Connections that wait to be accepted.
const BACKLOG: i32 = 1024;

pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // The port can be opened although connections of an earlier process linger on it.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

pub async fn accept(workers: Arc<Workers>, listener: TcpListener, tls: Option<TurnTls>, supervisor: Supervisor) {
    let shared = &workers.shared;
    let mut listener = Listener::new(listener, "cannot accept a TURN client");
    loop {
        let (tcp, address) = listener.accept().await;
        let key = AddressKey::from(address.ip());
        let permit = match shared.admission.connection(Some(key)) {
            Ok(permit) => permit,
            Err(refusal) => {
                let refusal = match refusal {
                    Refusal::Full => TurnRefusal::Connections,
                    Refusal::AddressFull => TurnRefusal::AddressConnections,
                };
                shared.metrics.refuse(&shared.metrics.turn.refused, &refusal, Some(key));
                continue;
            }
        };
        let workers = workers.clone();
        let transport = if tls.is_some() { Transport::Tls } else { Transport::Tcp };
        let tls = tls.as_ref().map(TurnTls::current);
        let deadline = Instant::now() + FIRST_MESSAGE_TIMEOUT;
        supervisor.spawn_quiet_until_stopped(async move {
            let _permit = permit;
            match secure(tcp, tls, FIRST_MESSAGE_TIMEOUT).await {
                Ok(socket) => serve_stream(&workers, socket, address, transport, deadline).await,
                Err(error) => tracing::debug!(%address, %error, "the TLS handshake of a TURN client failed"),
            }
        });
    }
}

/// Serves a client until one side closes the connection.
pub async fn serve_stream(
    workers: &Workers,
    stream: impl AsyncRead + AsyncWrite,
    address: SocketAddr,
    transport: Transport,
    deadline: Instant,
) {
    let (mut reader, writer) = tokio::io::split(stream);
    let (outbox, messages) = Outbox::new();
    let client = workers.open_stream(address, transport, outbox);
    let mut writing = pin!(messages.write_to(writer));
    let reading = async {
        let mut buffer = BytesMut::new();
        let mut deadline = deadline;
        let mut is_first = true;
        loop {
            let has_allocation = workers.has_allocation(client);
            if !is_turn(&buffer) {
                return workers.shared.refuse(TurnRefusal::Malformed);
            }
            match message_bytes(&buffer) {
                Some(length) if !has_allocation && length > MAX_REQUEST_BYTES => return,
                Some(length) if buffer.len() >= length => {
                    workers.receive(client, &buffer[..length]);
                    buffer.advance(length);
                    if std::mem::take(&mut is_first) {
                        deadline = Instant::now() + IDLE_TIMEOUT;
                    }
                    // One read can bring hundreds of messages. This lets other tasks of the thread run.
                    consume_budget().await;
                    continue;
                }
                _ => {}
            }
            buffer.reserve(READ_BYTES);
            match timeout_at(deadline, reader.read_buf(&mut buffer)).await {
                Ok(Ok(1..)) => {}
                Err(_) if has_allocation => deadline = Instant::now() + IDLE_TIMEOUT,
                _ => return,
            }
        }
    };
    let is_written = tokio::select! { () = &mut writing => true, () = reading => false };
    // This drops the outbox, so nothing more is queued.
    workers.close_stream(client);
    if !is_written {
        // A client may close its side and still wait for responses. If it does not read them, they are lost.
        timeout(FLUSH_TIMEOUT, writing).await.unwrap_or_default();
    }
}

/// Whether this may be the beginning of a STUN message or of a channel's data.
fn is_turn(buffer: &[u8]) -> bool {
    match buffer.first() {
        Some(0x00..=0x3f) => buffer.iter().skip(4).zip(MAGIC_COOKIE).all(|(found, expected)| *found == expected),
        Some(first) => *first <= 0x7f,
        None => true,
    }
}

/// The length of the first message with its padding; `None`: the buffer is too short to tell, or has no message.
fn message_bytes(buffer: &[u8]) -> Option<usize> {
    let [first, _, l0, l1, ..] = *buffer else { return None };
    let length = usize::from(u16::from_be_bytes([l0, l1]));
    match first {
        0x00..=0x3f => Some(STUN_HEADER_BYTES + length),
        0x40..=0x7f => Some(CHANNEL_HEADER_BYTES + length.next_multiple_of(4)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::turn::relay::padded;

    #[test]
    fn the_length_of_a_message_includes_its_padding() {
        assert_eq!(message_bytes(&[0x00, 0x01, 0]), None);
        assert_eq!(message_bytes(&[0x00, 0x01, 0, 8, 0x21]), Some(28));
        assert_eq!(message_bytes(&[0x40, 0x00, 0, 5]), Some(12));
        assert_eq!(
            message_bytes(b"GET / HTTP/1.1"),
            Some(4 + usize::from(u16::from_be_bytes(*b"T ")).next_multiple_of(4))
        );
        assert_eq!(message_bytes(&[0x80, 0, 0, 0]), None);
        assert_eq!(padded(&[0x40, 0, 0, 5], b"north").len(), 12);
    }
}
