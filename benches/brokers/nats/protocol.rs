//! The part of the client protocol of NATS that the loads need.

use std::mem;

use anyhow::ensure;

use crate::brokers::client::{Outbox, Socket, unexpected};
use crate::brokers::websocket::BINARY;
use crate::servers::Server;

/// With `no_responders`, a request that nobody can answer fails at once.
const CONNECT: &str = r#"CONNECT {"verbose":false,"headers":true,"no_responders":true}"#;

/// A message of a subscription.
pub struct Message<'a> {
    /// The last word before the lengths, which is the reply subject if there is one.
    pub reply_to: &'a [u8],
    pub payload: &'a [u8],
}

/// Splits the server's byte stream into NATS operations, whose boundaries need not match those of WebSocket frames.
#[derive(Default)]
pub struct Reader {
    unread: Vec<u8>,
    has_pong: bool,
}

impl Reader {
    /// Calls `each` with every complete message, and returns their number.
    pub fn read(
        &mut self,
        bytes: &[u8],
        outbox: &mut Outbox,
        mut each: impl FnMut(Message<'_>, &mut Outbox) -> anyhow::Result<()>,
    ) -> anyhow::Result<usize> {
        let (mut unread, mut rest, mut count) = (mem::take(&mut self.unread), bytes, 0);
        if !unread.is_empty() {
            unread.extend_from_slice(bytes);
            rest = &unread;
        }
        while let Some(end) = memchr::memchr(b'\n', rest) {
            let (line, mut after) = (rest[..end].trim_ascii_end(), &rest[end + 1..]);
            match line.first_chunk() {
                Some(b"MSG " | b"HMSG") => {
                    let Some(message) = take_message(line, &mut after)? else { break };
                    each(message, outbox)?;
                    count += 1;
                }
                Some(b"PING") => outbox.push(BINARY, &[b"PONG\r\n"]),
                Some(b"PONG") => self.has_pong = true,
                Some(b"INFO") => {}
                _ => return Err(unexpected(rest)),
            }
            rest = after;
        }
        self.unread = rest.to_vec();
        Ok(count)
    }
}

/// Takes the message that `line` announces from the front of `after`. Returns `None` if the message is incomplete.
fn take_message<'a>(line: &'a [u8], after: &mut &'a [u8]) -> anyhow::Result<Option<Message<'a>>> {
    let mut words = line.rsplit(|byte| *byte == b' ');
    let mut length = || anyhow::Ok(str::from_utf8(words.next().unwrap_or_default())?.parse::<usize>()?);
    let total_bytes = length()?;
    let header_bytes = if line.starts_with(b"HMSG") { length()? } else { 0 };
    let Some(body) = after.split_off(..total_bytes + 2) else { return Ok(None) };
    // A message with headers but no payload is a refusal.
    ensure!(header_bytes < total_bytes, unexpected(body));
    Ok(Some(Message { reply_to: words.next().unwrap_or_default(), payload: &body[header_bytes..total_bytes] }))
}

/// Connects, and subscribes to a subject.
pub async fn subscribe(node: &Server, subject: &str) -> anyhow::Result<(Socket, Reader)> {
    let (mut socket, mut reader) = (Socket::open(node, "/").await?, Reader::default());
    socket.outbox.push(BINARY, &[format!("{CONNECT}\r\nSUB {subject} 1\r\nPING\r\n").as_bytes()]);
    let read_pong = |bytes: &[u8], outbox: &mut Outbox| {
        reader.read(bytes, outbox, |message, _| Err(unexpected(message.payload)))?;
        Ok(reader.has_pong.into())
    };
    socket.exchange(read_pong).await?;
    Ok((socket, reader))
}

/// Formats the part of a `PUB` that follows the subjects: the length and the payload.
pub fn body(payload: &str) -> String {
    format!(" {}\r\n{payload}\r\n", payload.len())
}
