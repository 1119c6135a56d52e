//! Receives messages from other nodes. They wait in a bounded queue for a task of their own, so that sending them to
//! many peers does not delay the link on which they arrive.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use waystation_cluster::FrameHandler;
use waystation_cluster::proto::{PeerGossip, frame::Body};
use waystation_domain::ids::NodeRun;
use waystation_observe::metrics::Metrics;

use super::rate_limiter::kib;

/// Maximum number of waiting messages, and their total size in KiB.
const MAX_MESSAGES: usize = 4096;
const MAX_KIB: usize = 8 << 10;

/// The name of the queue in the metrics.
const QUEUE: &str = "gossip_nodes";

/// A waiting message, with its permit for memory.
pub type QueuedMessage = (PeerGossip, OwnedSemaphorePermit);

/// Adds messages from other nodes to the queue.
pub struct NodeQueue {
    queue: mpsc::Sender<QueuedMessage>,
    memory: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

impl NodeQueue {
    /// Creates the queue, and returns both ends.
    pub fn new(metrics: Arc<Metrics>) -> (Self, mpsc::Receiver<QueuedMessage>) {
        let (queue, queued) = mpsc::channel(MAX_MESSAGES);
        (Self { queue, memory: Arc::new(Semaphore::new(MAX_KIB)), metrics }, queued)
    }
}

impl FrameHandler for NodeQueue {
    fn frame(&self, _from: &NodeRun, _ask: u64, body: Body) {
        let Body::PeerGossip(gossip) = body else { return };
        let memory = self.memory.clone().try_acquire_many_owned(kib(gossip.message.len()).get());
        let queued = memory.is_ok_and(|memory| self.queue.try_send((gossip, memory)).is_ok());
        if !queued {
            self.metrics.drop_one(QUEUE, "full");
        }
    }

    // Messages that were published before the link was up are not sent later: gossip keeps no history.
    fn link_up(&self, _node: &NodeRun) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_domain::ids::Generation;
    use waystation_observe::metrics::Dropped;

    #[test]
    fn the_queue_is_limited_in_messages_and_in_bytes() {
        let from = NodeRun { node: "a".parse().unwrap(), generation: Generation(1) };
        for (bytes, fit) in [(0, MAX_MESSAGES), (64 << 10, MAX_KIB / 64)] {
            let metrics = Metrics::new();
            let (node_queue, mut queued) = NodeQueue::new(metrics.clone());
            let send = || node_queue.frame(&from, 0, Body::PeerGossip(PeerGossip { message: vec![0; bytes].into() }));
            (0..fit + 3).for_each(|_| send());
            let dropped = || metrics.dropped.get_or_create(&Dropped { queue: QUEUE, reason: "full" }).get();
            assert_eq!((queued.len(), dropped()), (fit, 3));
            assert!(queued.try_recv().is_ok());
            send();
            assert_eq!((queued.len(), dropped()), (fit, 3));
        }
    }
}
