//! Sends gossipsub messages to one peer.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::AsyncWriteExt;
use libp2p::{Stream, StreamProtocol};
use tokio::time::Instant;

use crate::streams::{Connection, OpenError, RecordFormat};
use waystation_wire::p2p::peer_record::LEGACY;
use waystation_wire::p2p::pubsub::MAX_SMALL_FRAME_BYTES;

use super::queue::Queue;
use super::refusal::{DropReason, TOO_LARGE_FOR_RUST, advise};
use super::subscriber::Subscriber;
use super::{FLOODSUB, Gossip};

/// Time-out for writing one message. A slower peer misses the messages that wait behind it.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of streams that are opened on one connection, one after another, and the pause after one has failed.
/// Stock peers accept no more than five, and after that no stream of any protocol.
const MAX_STREAMS: u8 = 4;
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Largest RPC that the floodsub of rust-libp2p reads, with its length prefix.
const MAX_ONE_SHOT_BYTES: usize = 2 + 2048;

impl Gossip {
    /// Sends a peer the relay's topics and then all queued messages. Continues on another connection when there is a
    /// newer one or this one ends, until the last has ended.
    pub(super) async fn write(&self, protocol: StreamProtocol, subscriber: &Subscriber) {
        while !subscriber.queue.is_closed() {
            let Some(connection) = self.subscribers.connection_of(&subscriber.peer) else {
                // The connection is closed, but not yet removed. Its removal wakes this task, and then there is another
                // one or the queue is closed.
                subscriber.connections_changed.notified().await;
                continue;
            };
            let replaced = async {
                while self.subscribers.is_used(&connection) {
                    subscriber.connections_changed.notified().await;
                }
            };
            tokio::select! {
                biased;
                () = replaced => {}
                never = self.write_on_connection(&connection, &protocol, subscriber) => match never {},
            }
        }
    }

    /// Sends on one stream after another. If a peer has subscriptions but accepts no stream, its connection is closed,
    /// so that it reconnects.
    async fn write_on_connection(
        &self,
        connection: &Connection,
        protocol: &StreamProtocol,
        subscriber: &Subscriber,
    ) -> Infallible {
        // A connection is used again when a newer one has ended.
        while connection.gossip_streams.load(Ordering::Relaxed) < MAX_STREAMS {
            connection.gossip_streams.fetch_add(1, Ordering::Relaxed);
            subscriber.queue.resume();
            let reason = match connection.open(protocol.clone()).await {
                Ok(stream) => match self.write_on_stream(connection, protocol, stream, subscriber).await {
                    // The stream has broken.
                    Err(_) => DropReason::Broken,
                    // The queue is closed.
                    Ok(()) => std::future::pending().await,
                },
                // The caller notices the closed connection, and drops this future.
                Err(OpenError::Closed) => std::future::pending().await,
                Err(OpenError::Busy | OpenError::Refused) => DropReason::Refused,
            };
            subscriber.queue.pause(reason);
            tokio::time::sleep(RETRY_DELAY).await;
        }
        while !subscriber.has_subscriptions() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.connections.close(connection.id).await;
        std::future::pending().await
    }

    async fn write_on_stream(
        &self,
        connection: &Connection,
        protocol: &StreamProtocol,
        mut stream: Stream,
        subscriber: &Subscriber,
    ) -> io::Result<()> {
        let queue = &subscriber.queue;
        let announcement = || subscriber.subscriptions.lock().next_rpc();
        subscriber.subscriptions.lock().announce_all(&self.topics.names);
        pause_if_slow(queue, stream.write_all(&announcement().unwrap_or_default())).await?;
        // The boxes keep these rare cases out of the task of each subscriber.
        let is_rust = || Box::pin(is_rust_libp2p(connection));
        // The floodsub of rust-libp2p reads only one RPC from each stream.
        let is_one_shot = *protocol == FLOODSUB && is_rust().await;
        let max_for_rust = if is_one_shot { MAX_ONE_SHOT_BYTES } else { MAX_SMALL_FRAME_BYTES };
        loop {
            let queued = || queue.pop(Instant::now()).map(|(message, frame)| (Some(message), frame));
            let Some((message, frame)) = announcement().map(|frame| (None, frame)).or_else(queued) else {
                if queue.is_closed() {
                    return Ok(());
                }
                pause_if_slow(queue, stream.flush()).await?;
                queue.changed.notified().await;
                continue;
            };
            if frame.len() > max_for_rust && is_rust().await {
                advise(TOO_LARGE_FOR_RUST);
                DropReason::TooLarge.count(&self.context.metrics);
                continue;
            }
            if is_one_shot {
                // This fails if the peer has dropped the stream already.
                drop(pause_if_slow(queue, stream.close()).await);
                stream = connection.open(FLOODSUB).await.map_err(io::Error::other)?;
            }
            pause_if_slow(queue, stream.write_all(&frame)).await?;
            drop(message);
        }
    }
}

/// Whether the peer runs rust-libp2p, as Dusk's clients do. By default that ends its stream at an RPC that is not small,
/// so one large message of a stranger would cost it the next ones. Applications may give it another name, but it also
/// signs its addresses in a format of its own, or not at all.
async fn is_rust_libp2p(connection: &Connection) -> bool {
    let format = connection.record_format().await;
    matches!(format, RecordFormat::Known(LEGACY) | RecordFormat::Unsigned)
        || connection.is_named_rust_libp2p.load(Ordering::Relaxed)
}

/// Waits until the peer has accepted the data, however long that takes. After [`WRITE_TIMEOUT`], the peer misses the
/// messages that wait behind it and those that arrive meanwhile.
async fn pause_if_slow(queue: &Queue, write: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    tokio::pin!(write);
    if let Ok(result) = tokio::time::timeout(WRITE_TIMEOUT, &mut write).await {
        return result;
    }
    queue.pause(DropReason::Slow);
    let result = write.await;
    queue.resume();
    result
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;
    use futures::channel::oneshot;

    use super::*;
    use crate::gossip::message_pool::MessagePool;
    use waystation_observe::metrics::Metrics;

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_misses_waiting_messages_and_gets_later_ones() {
        // The queue is read as of this time, so that no message is missed merely for its age.
        let (published, metrics) = (Instant::now(), Metrics::new());
        let queue = Arc::new(Queue::new(metrics.clone()));
        let message = MessagePool::new(1, &metrics.p2p.gossip_waiting_bytes).add("data".into(), published).unwrap();
        queue.push(&message).unwrap();
        let (written, writing) = oneshot::channel();
        let work = writing.map(|written| written.map_err(io::Error::other));
        let writing = tokio::spawn({
            let queue = queue.clone();
            async move { pause_if_slow(&queue, work).await }
        });
        let moment = Duration::from_millis(1);
        for (time, pushed) in [(WRITE_TIMEOUT - moment, Ok(())), (moment, Err(DropReason::Shut))] {
            tokio::time::sleep(time).await;
            tokio::task::yield_now().await;
            assert_eq!(queue.push(&message), pushed);
        }
        written.send(()).unwrap();
        writing.await.unwrap().unwrap();
        assert!(queue.pop(published).is_none(), "missed");
        assert_eq!(queue.push(&message), Ok(()));
        let broken = pause_if_slow(&queue, async { Err(io::ErrorKind::BrokenPipe.into()) }).await;
        assert!(broken.is_err() && queue.pop(published).is_some(), "the message waits for the next stream");
    }
}
