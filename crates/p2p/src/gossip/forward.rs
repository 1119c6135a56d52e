//! Forwards messages to the peers of this node, and to the other nodes.

use libp2p::PeerId;
use tokio::time::Instant;

use crate::rate_limiter::{Payer, peer_key};
use waystation_cluster::proto::{PeerGossip, frame::Body};
use waystation_wire::p2p::pubsub::Published;

use super::Gossip;
use super::refusal::DropReason;
use super::refusal::InvalidMessage;

impl Gossip {
    /// Queues a message for every subscriber of its topic at this node, except the peers in `except`, which have it
    /// already. This never waits: a slow peer whose queue is full misses the message, and nobody is charged for it.
    pub(super) fn deliver(&self, message: &Published, payer: Option<Payer>, except: &[PeerId]) {
        let metrics = &self.context.metrics;
        let drop_message = |reason: DropReason| reason.count(metrics);
        let Some(subscribers) = self.subscribers.of_topic(&message.topic) else {
            return;
        };
        let frame = message.framed();
        let ready: Vec<_> = subscribers
            .values()
            .filter(|subscriber| !except.contains(&subscriber.peer))
            .filter(|subscriber| subscriber.queue.check_room(frame.len()).map_err(drop_message).is_ok())
            .collect();
        if ready.is_empty() {
            return;
        }
        if let Err(reason) = self.rates.check_sending(payer, frame.len(), ready.len()) {
            return drop_message(reason);
        }
        let Some(message) = self.pool.add(frame, Instant::now()) else { return drop_message(DropReason::Memory) };
        for subscriber in ready {
            match subscriber.queue.push(&message) {
                Ok(()) => drop(metrics.p2p.gossip_sent.inc()),
                Err(reason) => drop_message(reason),
            }
        }
    }

    /// Sends a message from a peer of this node to every other node, unless the link's queue is too full: other traffic
    /// has precedence.
    pub(super) fn forward_to_nodes(&self, message: &Published) {
        let bytes = message.to_bytes();
        let cluster = &self.context.cluster;
        for other in cluster.nodes().others() {
            let gossip = Body::PeerGossip(PeerGossip { message: bytes.clone() });
            // The link counts the messages that it refuses.
            let _ = cluster.links.send_if_room(&other.run, gossip);
        }
    }

    /// Delivers a message from another node to the peers of this node, and to no other node.
    pub(super) fn deliver_from_node(&self, gossip: PeerGossip) -> Result<(), InvalidMessage> {
        // The node that received the message from a peer has verified its signature.
        let message = self.read_message(gossip.message)?;
        let source = PeerId::from_bytes(&message.source).map_err(|_| InvalidMessage::Source)?;
        self.record(&message)?;
        let payer = (!self.trusted.contains(&source)).then(|| Payer { peer: peer_key(&source), address: None });
        self.deliver(&message, payer, &[source]);
        Ok(())
    }
}
