//! gossipsub: a message that a peer publishes on one of the relay's topics reaches all subscribers in the cluster at
//! once.
//!
//! Peers speak gossipsub 1.0, 1.1 or floodsub, and see the relay as a subscriber of its topics. But the relay has
//! no mesh, waits for none, and does not announce the messages that it has (IHAVE): Dusk's clients mark it as an
//! explicit peer, which is in nobody's mesh. Every new message with a valid signature is sent to all subscribers, and
//! once to every other node, which sends it to its own peers and to no other node. Messages that peers only announce are
//! requested (`requests`).
//!
//! The crate libp2p-gossipsub is not used, because it cannot publish a message that another peer has signed, and bounds
//! its queues by count, not by bytes.
//!
//! A peer that does not speak gossipsub costs nothing.
//!
//! `dusk/relay/federation` is not among the default topics. Dusk's relays announce registrations there, which nobody
//! can verify; the nodes of a cluster share theirs by [`super::replicated`].

mod forward;
mod message_pool;
mod node_queue;
mod queue;
mod rate_limiter;
mod read;
mod refusal;
mod requests;
mod seen_cache;
mod signature;
mod subscriber;
mod subscribers;
mod subscriptions;
mod topics;
mod write;

use std::sync::Arc;
use std::time::Duration;

use libp2p::{PeerId, Stream, StreamProtocol};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

use waystation_config::Config;

use super::connections::Connections;
use super::context::{Context, SWEEP_INTERVAL};
use super::refusal::StreamRefusal;
use super::streams::Connection;

use message_pool::MessagePool;
use node_queue::{NodeQueue, QueuedMessage};
use rate_limiter::GossipRateLimiter;
use seen_cache::SeenCache;
use subscriber::Subscriber;
use subscribers::Subscribers;
use topics::Topics;

/// The protocol versions, newest first. Later versions only change the mesh.
pub const PROTOCOLS: [StreamProtocol; 3] =
    [StreamProtocol::new("/meshsub/1.1.0"), StreamProtocol::new("/meshsub/1.0.0"), FLOODSUB];

/// Floodsub is gossipsub without control messages.
const FLOODSUB: StreamProtocol = StreamProtocol::new("/floodsub/1.0.0");

/// The node allows one subscription by pattern for each such part of its memory. One takes less than a KiB.
const MEMORY_PER_SUBSCRIPTION: usize = 16 << 10;

/// Time in which a peer must replace a stream that the relay has ended.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The gossipsub service of a node.
pub struct Gossip {
    topics: Topics,
    /// Trusted peers, which have no rate limit.
    trusted: Arc<[PeerId]>,
    subscribers: Subscribers,
    rates: GossipRateLimiter,
    seen: SeenCache,
    /// The announced messages for which each peer has been asked.
    requested: SeenCache,
    /// Memory for large RPCs that are being read, in KiB.
    large_rpcs: Semaphore,
    pool: MessagePool,
    connections: Arc<Connections>,
    context: Context,
}

impl Gossip {
    /// Starts without subscribers.
    #[must_use]
    pub fn start(config: &Config, connections: Arc<Connections>, context: Context) -> Arc<Self> {
        let gossip = &config.p2p.gossip;
        let metrics = &context.metrics;
        let subscriptions = config.memory.part(MEMORY_PER_SUBSCRIPTION, usize::MAX);
        let (node_queue, queued) = NodeQueue::new(metrics.clone());
        context.cluster.services.gossip.fill(Arc::new(node_queue));
        let this = Arc::new(Self {
            subscribers: Subscribers::new(subscriptions, connections.clone(), metrics.clone()),
            topics: Topics::new(&gossip.topics),
            trusted: config.p2p.trusted.as_slice().into(),
            rates: GossipRateLimiter::new(gossip, config.limits.tracked_addresses),
            seen: SeenCache::new(),
            requested: SeenCache::new(),
            large_rpcs: Semaphore::new(config.memory.part(16, read::LARGE_RPCS_BYTES) >> 10),
            pool: MessagePool::new(gossip.queue_kib.get() as usize, &metrics.p2p.gossip_waiting_bytes),
            connections,
            context,
        });
        let receiver = this.clone();
        let swept = this.clone();
        this.context.spawn_named("gossip of nodes", async move { receiver.deliver_queued(queued).await });
        this.context.spawn_every(SWEEP_INTERVAL, "gossip upkeep", move || {
            let now = Instant::now();
            swept.seen.sweep(now);
            swept.requested.sweep(now);
            swept.pool.expire(now);
        });
        this
    }

    /// Subscribes at a peer that supports these protocols, if gossipsub is among them. Earlier releases of rust-libp2p
    /// open a stream only to send something, and publish only to peers that have subscribed.
    pub fn identified(self: &Arc<Self>, connection: &Arc<Connection>, protocols: &[StreamProtocol]) {
        if connection.relayed || self.subscribers.contains(&connection.peer) {
            return;
        }
        if let Some(protocol) = PROTOCOLS.into_iter().find(|protocol| protocols.contains(protocol)) {
            self.add(connection, protocol);
        }
    }

    /// Adds a connection of a peer that speaks gossipsub. The relay opens a stream of this version to a new peer. Returns
    /// `None` if the connection has ended.
    fn add(self: &Arc<Self>, connection: &Arc<Connection>, protocol: StreamProtocol) -> Option<Arc<Subscriber>> {
        let (subscriber, is_new) = self.subscribers.add(connection)?;
        if is_new {
            let this = self.clone();
            let subscriber = subscriber.clone();
            self.context.spawn(async move { this.write(protocol, &subscriber).await });
        }
        Some(subscriber)
    }

    /// Handles a stream of one of [`PROTOCOLS`]. If the relay ends it and the peer opens no other, the connection is closed:
    /// js-libp2p would stay connected, and publish nothing any more.
    pub async fn handle(
        self: Arc<Self>,
        connection: Arc<Connection>,
        protocol: StreamProtocol,
        stream: Stream,
    ) -> Result<(), StreamRefusal> {
        if connection.relayed {
            return Err(StreamRefusal::Relayed);
        }
        let subscriber = self.add(&connection, protocol).ok_or(StreamRefusal::Broken)?;
        subscriber.stream_opened.notify_waiters();
        let refusal = match self.read(&connection, &subscriber, stream).await {
            ended @ (Ok(()) | Err(StreamRefusal::Broken)) => return ended,
            Err(refusal) => refusal,
        };
        let reopened = subscriber.stream_opened.notified();
        let metrics = &self.context.metrics;
        metrics.refuse(&metrics.p2p.streams_refused, &refusal, None);
        if tokio::time::timeout(REOPEN_TIMEOUT, reopened).await.is_err() {
            tracing::debug!(?refusal, "disconnecting peer {}, whose gossipsub stream was ended", connection.peer);
            self.connections.close(connection.id).await;
        }
        Ok(())
    }

    /// Whether the peer has subscriptions, and gets its messages on this connection.
    #[must_use]
    pub fn is_subscribed(&self, connection: &Connection) -> bool {
        self.subscribers.is_subscribed(connection)
    }

    /// Removes a connection that has ended.
    pub fn disconnected(&self, connection: &Connection) {
        self.subscribers.remove(connection);
    }

    /// Delivers messages from other nodes to the peers of this node.
    async fn deliver_queued(&self, mut queued: mpsc::Receiver<QueuedMessage>) {
        let metrics = &self.context.metrics;
        while let Some((gossip, _permit)) = queued.recv().await {
            if let Err(refusal) = self.deliver_from_node(gossip) {
                metrics.refuse(&metrics.p2p.gossip_refused, &refusal, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::swarm::ConnectionId;

    use super::*;
    use crate::context::tests::context;

    #[tokio::test]
    async fn the_relay_subscribes_at_peers_that_speak_gossipsub_and_have_sent_nothing() {
        let (config, context) = (Config::from_pairs([]).unwrap(), context());
        let gossip = Gossip::start(&config, Connections::new().0, context.clone());
        let ping = StreamProtocol::new("/ipfs/ping/1.0.0");
        for (id, protocols, peers) in [(1, vec![ping.clone()], 0), (2, vec![ping, PROTOCOLS[1].clone()], 1)] {
            let remote = "/ip4/192.0.2.1/tcp/1".parse().unwrap();
            let connection = Connection::inbound(PeerId::random(), ConnectionId::new_unchecked(id), &remote);
            gossip.identified(&Arc::new(connection), &protocols);
            assert_eq!(context.metrics.p2p.gossip_peers.get(), peers);
        }
    }
}
