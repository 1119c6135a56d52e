//! Messages that wait to be written to a client over TCP or TLS.
//!
//! Late media is useless, so the oldest is dropped if the client reads too slowly. Responses go first and are never
//! dropped, because clients do not repeat requests over a stream (RFC 8489, section 6.2.2).

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long media may wait for a client that reads too slowly.
const MAX_MEDIA_AGE: Duration = Duration::from_millis(250);

/// Memory for the media of one client.
const MAX_MEDIA_BYTES: usize = 256 << 10;

/// A client is not read while so many responses wait for it.
const MAX_RESPONSES: usize = 64;

/// Memory of a message besides its bytes, roughly. Messages with empty data have only four bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The queue of messages for one client.
#[derive(Default)]
pub struct Outbox {
    queue: Mutex<Queue>,
    has_changed: Notify,
    has_responded: Notify,
}

#[derive(Default)]
struct Queue {
    responses: VecDeque<Vec<u8>>,
    media: VecDeque<(Instant, Vec<u8>)>,
    media_bytes: usize,
    is_closed: bool,
}

impl Outbox {
    /// Adds a message. Calls `dropped` for each older one that has to make room.
    pub fn push(&self, message: Vec<u8>, dropped: impl Fn()) {
        let mut queue = self.queue.lock();
        if is_response(&message) {
            queue.responses.push_back(message);
        } else {
            queue.media_bytes += message.len() + MESSAGE_OVERHEAD_BYTES;
            queue.media.push_back((Instant::now(), message));
            while queue.media_bytes > MAX_MEDIA_BYTES && queue.pop_media().is_some() {
                dropped();
            }
        }
        drop(queue);
        self.has_changed.notify_one();
    }

    /// Waits until there is room for another response.
    pub async fn room(&self) {
        while self.queue.lock().responses.len() >= MAX_RESPONSES {
            self.has_responded.notified().await;
        }
    }

    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        self.has_changed.notify_one();
    }

    /// Writes the messages until the outbox is closed and empty, or the connection breaks. Calls `dropped` for each one
    /// that gets too old.
    pub async fn write_to(&self, mut writer: impl AsyncWrite + Unpin, dropped: impl Fn()) -> io::Result<()> {
        while let Some(message) = self.next().await {
            let mut writing = pin!(async { writer.write_all(&message).await.and(writer.flush().await) });
            let mut written = futures::poll!(&mut writing);
            while written?.is_pending() {
                // The timeout frees the media of a client that reads nothing at all.
                written = timeout(MAX_MEDIA_AGE / 2, &mut writing).await.map_or(Poll::Pending, Poll::Ready);
                let mut queue = self.queue.lock();
                while queue.media.front().is_some_and(|(queued, _)| queued.elapsed() >= MAX_MEDIA_AGE) {
                    queue.pop_media();
                    dropped();
                }
            }
        }
        // This sends TLS's close_notify.
        writer.shutdown().await
    }

    async fn next(&self) -> Option<Vec<u8>> {
        loop {
            {
                let mut queue = self.queue.lock();
                let response = queue.responses.pop_front().inspect(|_| self.has_responded.notify_one());
                let message = response.or_else(|| queue.pop_media());
                if message.is_some() || queue.is_closed {
                    return message;
                }
            }
            self.has_changed.notified().await;
        }
    }
}

impl Queue {
    fn pop_media(&mut self) -> Option<Vec<u8>> {
        let (_, message) = self.media.pop_front()?;
        self.media_bytes -= message.len() + MESSAGE_OVERHEAD_BYTES;
        if self.media.is_empty() {
            self.media.shrink_to(16);
        }
        Some(message)
    }
}

/// Whether this is a response, which the last bit of the first byte shows (RFC 8489, section 5). The others are zero in
/// all methods of STUN and TURN.
fn is_response(message: &[u8]) -> bool {
    message.first() == Some(&1)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use stun_types::message::{BINDING, Message, MessageClass, MessageType, MessageWrite as _, MessageWriteVec};
    use tokio::io::AsyncReadExt;
    use turn_types::message::{ALLOCATE, CHANNEL_BIND, CREATE_PERMISSION, DATA, REFRESH};

    use super::*;

    #[test]
    fn queued_messages_take_little_memory_however_short_they_are() {
        for (message, most) in [(vec![0; 4], 4_000), (vec![0; 1200], 220)] {
            let (outbox, waiting) = (Outbox::default(), Cell::new(10_000));
            (0..10_000).for_each(|_| outbox.push(message.clone(), || waiting.set(waiting.get() - 1)));
            assert!((most / 2..most).contains(&waiting.get()), "{waiting:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_pauses_gets_all_responses_and_only_fresh_media() {
        let stun = |class, method| {
            Message::builder(MessageType::from_class_method(class, method), 1.into(), MessageWriteVec::new()).finish()
        };
        let methods = [BINDING, ALLOCATE, REFRESH, CREATE_PERMISSION, CHANNEL_BIND];
        let responses = [MessageClass::Success, MessageClass::Error].map(|class| methods.map(|of| stun(class, of)));
        let (old, fresh) = ([stun(MessageClass::Indication, DATA), vec![0x41, 0, 0, 0]], vec![0x42, 0, 0, 0]);
        let (outbox, dropped, mut read) = (Outbox::default(), Cell::new(0), Vec::new());
        old.into_iter().chain(responses.concat()).for_each(|message| outbox.push(message, || ()));
        let (mut client, server) = tokio::io::duplex(1);
        let reading = async {
            tokio::time::sleep(2 * MAX_MEDIA_AGE).await;
            assert_eq!(dropped.get(), 2);
            outbox.push(fresh.clone(), || ());
            outbox.close();
            client.read_to_end(&mut read).await
        };
        tokio::try_join!(outbox.write_to(server, || dropped.set(dropped.get() + 1)), reading).unwrap();
        assert_eq!(read, [responses.concat().concat(), fresh].concat());
    }
}
