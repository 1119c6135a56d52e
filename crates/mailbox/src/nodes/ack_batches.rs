//! Batches a session's acknowledgments to a holder in a federated cluster.
//!
//! Only a limited number of requests may be in flight, and acknowledgments that have to wait share the next request. A
//! long backlog therefore needs few round trips, and does not exhaust the other cluster's quota of requests.

use super::client::ack_of;
use super::{AckResult, Nodes, convert};
use crate::session::{AckQueue, Holder, PendingAck, QueuedAck, Session};
use waystation_cluster::proto::{Done, frame::Body, reply};

/// Maximum number of acknowledgments in one request.
pub const MAX_ACK_BATCH: usize = 64;

impl Nodes {
    /// Implements [`Nodes::acknowledge_at`] for a distant holder. A call that gets to send a request includes the
    /// acknowledgments queued behind its own, and passes their results to the calls that queued them.
    pub(super) async fn acknowledge_in_turn(
        &self,
        session: &Session,
        holder: Holder,
        queue: &AckQueue,
        ack: PendingAck,
    ) -> Option<AckResult> {
        let result = queue.push(ack);
        let turn = queue.turns.acquire().await;
        let batch = queue.take_with(ack, MAX_ACK_BATCH);
        let results = self.send_acks(session, holder, &batch).await;
        drop(turn);
        for (queued, result) in batch.into_iter().zip(results) {
            // Sending fails only if the task that queued the acknowledgment has ended.
            let _ = queued.result.send(result);
        }
        result.await.ok()?.map(AckResult::from)
    }

    /// Sends a batch, and returns the results in order. If the holder does not answer, every result is `None`.
    async fn send_acks(&self, session: &Session, holder: Holder, batch: &[QueuedAck]) -> Vec<Option<Done>> {
        let Some(mut request) = batch.first().and_then(|first| ack_of(session, first.ack)) else { return Vec::new() };
        request.further = batch[1..].iter().map(|queued| convert::message(queued.ack.message)).collect();
        match self.ask_holder(session, holder, Body::MailAck(request)).await {
            Ok(reply::Body::MailAcked(acked)) => acked.results.into_iter().map(Some).collect(),
            Ok(reply::Body::Done(done)) => vec![Some(done)],
            _ => vec![None; batch.len()],
        }
    }
}
