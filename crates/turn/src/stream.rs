//! Clients over TCP and TLS.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};

use super::client::Transport;
use super::outbox::Outbox;
use super::refusal::{DropReason, TurnRefusal};
use super::socket_io::{CHANNEL_HEADER_BYTES, MAGIC_COOKIE, STUN_HEADER_BYTES};
use super::worker::Workers;

/// Time for which a connection may exist without an allocation, or leave its responses unread.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time for which a client may read the last responses after it has closed its side.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest message of a client that has no allocation: requests are short.
const MAX_REQUEST_BYTES: usize = 2048;

/// Buffer space for each read.
const READ_BYTES: usize = 4096;

/// Serves a client until one side closes the connection.
pub async fn serve_stream(
    workers: &Workers,
    stream: impl AsyncRead + AsyncWrite,
    address: SocketAddr,
    transport: Transport,
    deadline: Instant,
) {
    let (mut reader, writer) = tokio::io::split(stream);
    let outbox = Arc::<Outbox>::default();
    let client = workers.open_stream(address, transport, outbox.clone());
    let mut writing = pin!(outbox.write_to(writer, || workers.shared.drop_datagram(DropReason::SlowClient)));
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
                Some(length) if !has_allocation && length > MAX_REQUEST_BYTES => {
                    return workers.shared.refuse(TurnRefusal::Malformed);
                }
                Some(length) if buffer.len() >= length => {
                    if timeout(IDLE_TIMEOUT, outbox.room()).await.is_err() {
                        return;
                    }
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
    let is_written = tokio::select! { _ = &mut writing => true, () = reading => false };
    workers.close_stream(client);
    outbox.close();
    if !is_written {
        // A client may close its side and still wait for responses. If it does not read them, they are lost.
        let _ = timeout(FLUSH_TIMEOUT, writing).await;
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
    use crate::relay::padded;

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
