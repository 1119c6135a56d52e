//! Messages that wait to be written to a client over TCP or TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

/// Memory for the messages of one client. Further ones are dropped, because late media is useless.
const MAX_OUTBOX_BYTES: usize = 256 << 10;

/// More memory for responses. Clients do not repeat requests over a stream (RFC 8489, section 6.2.2), and fail without
/// a response.
const MAX_RESPONSE_BYTES: usize = 16 << 10;

/// Memory of a message besides its bytes, roughly. Messages with empty data have only four bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The queue of messages for one client.
pub struct Outbox {
    queue: mpsc::UnboundedSender<Vec<u8>>,
    bytes: Arc<AtomicUsize>,
}

/// The receiving end of an [`Outbox`].
pub struct Messages {
    queue: mpsc::UnboundedReceiver<Vec<u8>>,
    bytes: Arc<AtomicUsize>,
}

impl Outbox {
    pub fn new() -> (Self, Messages) {
        let ((sender, receiver), bytes) = (mpsc::unbounded_channel(), Arc::<AtomicUsize>::default());
        (Self { queue: sender, bytes: bytes.clone() }, Messages { queue: receiver, bytes })
    }

    /// Adds a message. Returns false if the client reads too slowly, and the message is dropped.
    pub fn push(&self, message: Vec<u8>) -> bool {
        let bytes = memory_of(&message);
        let most = MAX_OUTBOX_BYTES + if is_response(&message) { MAX_RESPONSE_BYTES } else { 0 };
        let fits = self.bytes.load(Ordering::Relaxed) + bytes <= most;
        if fits {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits && self.queue.send(message).is_ok()
    }
}

impl Messages {
    /// Writes the messages until the outbox is dropped and empty, or the connection breaks.
    pub async fn write_to(mut self, mut writer: impl AsyncWrite + Unpin) {
        while let Some(message) = self.queue.recv().await {
            if writer.write_all(&message).await.is_err() || writer.flush().await.is_err() {
                return;
            }
            self.bytes.fetch_sub(memory_of(&message), Ordering::Relaxed);
        }
        // This sends TLS's close_notify. The client may be gone already.
        let _ = writer.shutdown().await;
    }
}

fn memory_of(message: &[u8]) -> usize {
    message.len() + MESSAGE_OVERHEAD_BYTES
}

/// Whether this is a response, which the last bit of the first byte shows (RFC 8489, section 5). The others are zero in
/// all methods of STUN and TURN.
fn is_response(message: &[u8]) -> bool {
    message.first() == Some(&1)
}

#[cfg(test)]
mod tests {
    use stun_types::message::{BINDING, Message, MessageClass, MessageType, MessageWrite as _, MessageWriteVec};
    use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, DATA, REFRESH};

    use super::*;

    #[test]
    fn queued_messages_take_little_memory_however_short_they_are() {
        for (message, most) in [(vec![0; 4], 4_000), (vec![0; 1200], 220)] {
            let (outbox, _messages) = Outbox::new();
            let waiting = (0..).take_while(|_| outbox.push(message.clone())).count();
            assert!((most / 2..most).contains(&waiting), "{waiting}");
        }
    }

    #[test]
    fn a_client_that_does_not_read_its_media_fast_enough_still_gets_its_responses() {
        let (outbox, _messages) = Outbox::new();
        let stun = |class, method| {
            Message::builder(MessageType::from_class_method(class, method), 1.into(), MessageWriteVec::new()).finish()
        };
        let (data, on_channel) = (stun(MessageClass::Indication, DATA), vec![0x41, 0, 0, 0]);
        while outbox.push(data.clone()) || outbox.push(on_channel.clone()) {}
        for method in [BINDING, ALLOCATE, REFRESH, CREATE_PERMISSION, CHANNEL_BIND] {
            assert!(outbox.push(stun(MessageClass::Success, method)) && outbox.push(stun(MessageClass::Error, method)));
        }
        assert!(!outbox.push(data) && !outbox.push(on_channel));
        let more = (0..).take_while(|_| outbox.push(stun(MessageClass::Error, REFRESH))).count();
        assert!(more < 1000, "{more}");
    }
}
