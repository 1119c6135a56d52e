//! Sends a session's acknowledgments to a distant holder. Those that have to wait for their turn share a request, so a
//! backlog takes neither many round trips nor the quota of requests that the other cluster grants.

use super::client::ack_of;
use super::{AckResult, Nodes, convert};
use crate::cluster::proto::{Done, frame::Body, reply};
use crate::mailbox::session::{AckQueue, Holder, PendingAck, QueuedAck, Session};

/// Most acknowledgments in one request.
pub const MAX_ACK_BATCH: usize = 64;

impl Nodes {
    /// Like [`Nodes::acknowledge_at`]. Whoever gets a turn sends the acknowledgments that wait behind its own too.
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
            queued.result.send(result).unwrap_or_default();
        }
        if let Ok(result) = result.await {
            return result.map(AckResult::from);
        }
        // An older release has handled only the first of the batch.
        let _turn = queue.turns.acquire().await;
        self.acknowledge_alone(session, holder, ack).await
    }

    /// Returns the results of as many as the holder has handled, or `None` for each if it has not answered.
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
