//! Requests the messages that peers announce (gossipsub 1.0, "Control Message Processing").
//!
//! go-libp2p-pubsub sends a message to its mesh only, and announces it to other peers (IHAVE). The relay is outside of a
//! mesh that is full.

use tokio::time::Instant;

use crate::streams::Connection;
use waystation_wire::p2p::pubsub::{self, Announced};

use super::Gossip;
use super::refusal::DropReason;
use super::subscriber::Subscriber;

/// Maximum size of the ids in one request, so that every peer reads it. Peers announce a message three times, so the
/// rest is requested a second later.
const MAX_REQUEST_BYTES: usize = 32 << 10;

/// Maximum number of ids in one request. The peer may send all their messages in one RPC.
const MAX_REQUESTED: usize = 512;

impl Gossip {
    /// Requests the announced messages on the relay's topics that have not arrived (IWANT). Applications may derive ids in
    /// ways that the relay does not know, so it also remembers what it has asked each peer for.
    pub(super) fn request(&self, connection: &Connection, subscriber: &Subscriber, announced: &[Announced]) {
        let now = Instant::now();
        let mut bytes = 0;
        let on_topics = announced.iter().filter(|announced| self.topics.forwards(&announced.topic));
        let ids = on_topics.flat_map(|announced| &announced.ids).filter(|id| !self.seen.contains_id(id));
        let missing = ids.filter(|id| {
            let is_new =
                bytes + id.len() <= MAX_REQUEST_BYTES && self.requested.insert_request(&connection.peer, id, now);
            bytes += if is_new { id.len() } else { 0 };
            is_new
        });
        let missing: Vec<_> = missing.take(MAX_REQUESTED).cloned().collect();
        if missing.is_empty() {
            return;
        }
        let metrics = &self.context.metrics;
        let frame = pubsub::request_rpc(missing);
        let payer = (!self.is_trusted(connection)).then(|| connection.into());
        let queued = self.rates.check_sending(payer, frame.len(), 1).and_then(|()| {
            let request = self.pool.add(frame.into(), now).ok_or(DropReason::Memory)?;
            subscriber.queue.push(&request)
        });
        queued.unwrap_or_else(|reason| reason.count(metrics));
    }
}
