//! Implements the gossip library's transport over the sealed [`Port`].

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::exchange::{Exchange, Received};
use super::port::{Payload, Port, Sealed};
use crate::partition::Partition;
use waystation_observe::metrics::Metrics;
use waystation_runtime::simulator::Datagrams;
use waystation_wire::gossip::Sealer;

/// Shortest time between two SYNs to one address: half a gossip interval. A SYN asks for an exchange of gossip.
///
/// The library makes up for all gossip rounds that it missed, at once. Without this limit, a node that was paused or
/// had too little processor time would then flood the others, and have no time to read what they send.
const SYN_GAP: Duration = Duration::from_millis(50);

/// Transport for sealed gossip over a UDP socket that is bound already, so that its port is known before gossip starts.
/// It can be opened once.
pub struct SealedTransport {
    sealed: Arc<Sealed>,
    messages: Mutex<Option<mpsc::Receiver<Payload>>>,
    processed: Arc<Notify>,
}

impl SealedTransport {
    /// Uses `socket` and the key of `sealer`. Traffic with nodes that are blocked in `partition` is dropped. The
    /// transport receives only while the port is read.
    #[must_use]
    pub fn new(
        socket: Box<dyn Datagrams>,
        sealer: Sealer,
        partition: Partition,
        metrics: Arc<Metrics>,
    ) -> (Self, Port) {
        let (port, sealed, messages) = Port::new(socket, sealer, partition, metrics);
        (Self { sealed, messages: Mutex::new(Some(messages)), processed: Arc::default() }, port)
    }

    /// Is notified when the library has processed a message, so that its state may have changed.
    #[must_use]
    pub fn processed(&self) -> Arc<Notify> {
        self.processed.clone()
    }
}

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let messages = self.messages.lock().take();
        Ok(Box::new(SealedSocket {
            sealed: self.sealed.clone(),
            messages: messages.ok_or_else(|| anyhow::anyhow!("the gossip socket is open already"))?,
            exchange: Exchange::open().await?,
            recent_syns: RecentSyns::default(),
            is_processing: false,
            processed: self.processed.clone(),
        }))
    }
}

struct SealedSocket {
    sealed: Arc<Sealed>,
    messages: mpsc::Receiver<Payload>,
    exchange: Exchange,
    recent_syns: RecentSyns,
    /// Whether the library has got a message. It has processed that when it asks for the next.
    is_processing: bool,
    processed: Arc<Notify>,
}

#[async_trait]
impl Socket for SealedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.sealed.local_addr()?)
    }

    async fn send(&mut self, to: SocketAddr, message: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let is_needed = !self.sealed.is_blocked(to)
            && match &message.message {
                ChitchatMessage::Syn { .. } => {
                    !self.sealed.is_vacated(to) && self.recent_syns.admit(to, Instant::now())
                }
                // Nobody waits for an ACK, and most have no changes.
                ChitchatMessage::Ack { delta } => *delta != Default::default(),
                ChitchatMessage::SynAck { .. } | ChitchatMessage::BadCluster => true,
            };
        let mut sent = SendOutcome { num_bytes_sent: 0 };
        if is_needed {
            match self.exchange.encode(message).await? {
                Some(bytes) => sent.num_bytes_sent = self.sealed.send(to, bytes).await?,
                None => self.sealed.reject("lost", None),
            }
        }
        Ok(sent)
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        if std::mem::take(&mut self.is_processing) {
            self.processed.notify_one();
        }
        loop {
            // This future may be dropped at any await, so each message is handled before the next one is received.
            let free = self.exchange.is_free();
            tokio::select! {
                // Once the library's socket was found empty, its next message waits until the runtime reports it. This
                // order avoids that while messages wait.
                biased;
                Some((from, bytes)) = self.messages.recv(), if free => {
                    if !self.exchange.start_decoding(from, &bytes, Instant::now()) {
                        self.sealed.reject("lost", None);
                    }
                }
                received = self.exchange.recv() => match received? {
                    Received::Message(message) => {
                        self.is_processing = true;
                        return Ok(message);
                    }
                    Received::Injected => self.sealed.reject("injected", None),
                    Received::Late => self.sealed.reject("lost", None),
                    Received::Unreadable => self.sealed.reject("malformed", None),
                },
            }
        }
    }
}

/// Addresses to which a SYN was sent within the last [`SYN_GAP`].
#[derive(Default)]
struct RecentSyns(HashMap<SocketAddr, Instant>);

impl RecentSyns {
    /// Whether a SYN may be sent to `address` now. If so, it is recorded.
    fn admit(&mut self, address: SocketAddr, now: Instant) -> bool {
        self.0.retain(|_, sent| now.duration_since(*sent) < SYN_GAP);
        match self.0.entry(address) {
            Entry::Occupied(_) => false,
            Entry::Vacant(entry) => {
                entry.insert(now);
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use chitchat::ProtocolVersion;

    use super::*;

    const MESSAGES: usize = 30;

    async fn open() -> Box<dyn Socket> {
        let outer = waystation_runtime::simulator::bind_udp(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = outer.local_addr().unwrap();
        let sealer = Sealer::new(&[1; 32], &"c".parse().unwrap()).unwrap();
        let (transport, mut port) = SealedTransport::new(outer, sealer, Partition::default(), Metrics::new());
        tokio::spawn(async move { port.recv().await });
        transport.open(address).await.unwrap()
    }

    fn envelope(message: ChitchatMessage) -> ChitchatEnvelope {
        ChitchatEnvelope { version: ProtocolVersion::V1, message }
    }

    /// Awaits `work`. Returns how many turns the runtime gave it.
    async fn turns(work: impl Future<Output = ()>) -> usize {
        let mut work = pin!(work);
        let mut turns = 0;
        poll_fn(|context| {
            turns += 1;
            work.as_mut().poll(context)
        })
        .await;
        turns
    }

    /// On a busy machine a task has few turns a second, and other nodes send as many messages as ever.
    #[tokio::test]
    async fn many_messages_are_sent_or_received_in_a_few_turns() {
        let (mut one, mut other) = (open().await, open().await);
        let to = other.local_addr().unwrap();
        let sending = async {
            for _ in 0..MESSAGES {
                one.send(to, envelope(ChitchatMessage::BadCluster)).await.unwrap();
            }
        };
        let sent = turns(sending).await;
        let receiving = async {
            for _ in 0..MESSAGES {
                other.recv().await.unwrap();
            }
        };
        let received = turns(receiving).await;
        assert!(sent.max(received) < MESSAGES / 2, "{sent} turns to send, {received} to receive");
    }

    #[tokio::test]
    async fn rounds_that_follow_at_once_do_not_flood_a_node() {
        let (mut one, other) = (open().await, open().await);
        let (to, begun, mut sent) = (other.local_addr().unwrap(), Instant::now(), 0);
        for _ in 0..100 {
            let syn = ChitchatMessage::Syn { cluster_id: "c".to_owned(), digest: Default::default() };
            sent += u32::from(one.send(to, envelope(syn)).await.unwrap().num_bytes_sent > 0);
        }
        assert!(sent > 0 && SYN_GAP * (sent - 1) <= begun.elapsed(), "{sent} were sent");
    }

    #[tokio::test]
    async fn an_ack_without_changes_is_not_sent() {
        let (mut one, other) = (open().await, open().await);
        let ack = envelope(ChitchatMessage::Ack { delta: Default::default() });
        assert_eq!(one.send(other.local_addr().unwrap(), ack).await.unwrap().num_bytes_sent, 0);
    }

    #[test]
    fn each_address_gets_a_syn_again_after_the_gap() {
        let (mut recent, begun) = (RecentSyns::default(), Instant::now());
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        assert!(recent.admit(a, begun) && recent.admit(b, begun));
        assert!(!recent.admit(a, begun + SYN_GAP / 2));
        assert!(recent.admit(a, begun + SYN_GAP), "a refused one does not count");
    }
}
