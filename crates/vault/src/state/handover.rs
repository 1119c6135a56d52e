//! Handover: sends the records of a vault to the node at which the vault is now connected.

use std::time::Duration;

use crate::frames;
use crate::record::{Location, Origin};
use crate::waiter::Waiter;
use waystation_cluster::proto::frame::Body;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;
use waystation_wire::dcp::envelope::RecordId;

use super::outcomes::send_refusals;
use super::{Context, Effect, Rank, Route, VaultState};

/// Most kept answers that are handed over. A repeat of an older read is delivered to the vault again.
const MAX_ANSWERS: usize = 100;

/// The longest wait for the handover from other nodes before deliveries begin. The nodes are asked with a shorter
/// time-out.
pub(super) const MAX_HANDOVER_WAIT: Duration = Duration::from_secs(2);

/// The reply to a node at which the vault has registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverReply {
    /// This many records were sent.
    Sent(u64),
    /// This node has a session of the vault with this higher rank.
    Outranked(Rank),
}

impl VaultState {
    /// The vault has registered at `node`, with this liveness and epoch. Sends it all records, unless a session of
    /// higher rank is known.
    pub fn handle_registered_at(
        &mut self,
        node: &Remote,
        liveness: Liveness,
        epoch: Epoch,
        context: &mut Context<'_>,
    ) -> HandoverReply {
        self.last_used = context.monotonic;
        let outranks = |known: &Rank| *known > (liveness, epoch);
        if let Some(here) = self.rank().filter(outranks) {
            return HandoverReply::Outranked(here);
        }
        if matches!(&self.route, Route::At(known, rank) if known != node && outranks(rank)) {
            // The message is outdated because the vault has since registered at a third node, or it is only a poll.
            return HandoverReply::Sent(0);
        }
        let before = context.effects.len();
        self.send_tombstones(node, context);
        self.send_answers(node, context);
        for (request, id) in self.open_requests(|_| true) {
            self.hand_over_request(&request, id, node, context);
        }
        let sent = context.effects[before..].iter().filter(|effect| matches!(effect, Effect::SendFrame(..))).count();
        if self.sessions.is_empty() && self.waiting_until.take().is_some() {
            context.effects.push(Effect::ReleasePresence(self.epoch));
        }
        self.lost_until = None;
        self.route = Route::At(node.clone(), (liveness, epoch));
        HandoverReply::Sent(sent as u64)
    }

    /// Sends a request to the vault's new node. If another node is the origin, that node sends the request as well: it
    /// is told that the vault has moved, and the record here is removed. A request that has not been accepted is sent
    /// by its origin alone.
    fn hand_over_request(&mut self, request: &RequestId, id: RecordId, node: &Remote, context: &mut Context<'_>) {
        let Some(record) = self.records.get(request, id) else { return };
        let is_foreign = matches!(record.origin, Origin::Remote(Remote::Node(_)));
        let accepted = record.accepted;
        if accepted || !is_foreign {
            self.send_to(request, id, node.clone(), context);
        }
        if is_foreign && let Some(mut record) = self.remove(request, id, context) {
            self.former_origins.remember(&record, context.monotonic);
            if accepted {
                record.replicas.retain(|replica| replica != node);
                if record.has_origin(node) {
                    record.origin = Origin::Local(Waiter::Nobody);
                }
            }
            send_refusals(&mut record, context, |_, tickets| frames::not_here(&self.vault, request, id, tickets));
        }
    }

    /// The other nodes have handed over their records. Deliveries begin, unless another session still waits for its
    /// handover.
    pub fn handle_handover_done(&mut self, context: &mut Context<'_>) {
        self.pending_handovers = self.pending_handovers.saturating_sub(1);
        self.flush(context);
    }

    /// Ends the wait for handovers at its deadline, so that a slow node cannot delay deliveries for longer.
    pub(super) fn end_handover_wait(&mut self, context: &mut Context<'_>) {
        if self.pending_handovers == 0 {
            return;
        }
        if self.handover_deadline > context.monotonic {
            return self.set_timer(self.handover_deadline.since(context.monotonic), context);
        }
        self.pending_handovers = 0;
        self.flush(context);
    }

    /// `node` has a session of that rank. Hands over the vault's records, unless a session here ranks at least as high.
    pub fn handle_higher_rank(&mut self, node: &Remote, rank: Rank, context: &mut Context<'_>) {
        if self.rank().is_none_or(|here| here < rank) {
            self.handle_registered_at(node, rank.0, rank.1, context);
        }
    }

    /// The vault's last socket here has closed, and `node` has another one.
    pub(super) fn move_to(&mut self, node: Remote, rank: Rank, context: &mut Context<'_>) {
        self.waiting_until = None;
        context.effects.push(Effect::ReleasePresence(self.epoch));
        self.send_tombstones(&node, context);
        self.route = Route::At(node, rank);
        self.return_requests(context);
        self.route_requests(context);
    }

    /// This node is stopping: one of `successors` takes over the records for which agents may still poll, and routes
    /// the open ones anew. That is the first one, unless another has a copy of the request, which lacks its tickets.
    pub fn hand_over(&mut self, successors: &[Remote], context: &mut Context<'_>) {
        let Some(first) = successors.first() else { return };
        self.send_tombstones(first, context);
        for record in self.records.iter_mut() {
            if !record.is_open() || record.is_unattended() {
                let node = successors.iter().find(|node| record.replicas.contains(node)).unwrap_or(first);
                let tickets = record.tickets.take();
                let mut body = frames::replicate(&self.vault, record, &tickets, context.me);
                body.origin_node.clear();
                body.home_node.clear();
                context.effects.push(Effect::SendFrame(node.clone(), Body::Deliver(Box::new(body))));
            }
        }
    }

    /// Has `node` keep a copy of a request in case this node dies. Does nothing if the vault's home is another node of
    /// this cluster, which has the request anyway.
    pub fn replicate(&mut self, request: &RequestId, id: RecordId, node: &Remote, context: &mut Context<'_>) {
        if let Some(record) =
            self.records.get_mut(request, id).filter(|r| !matches!(r.location, Location::Remote(Remote::Node(_))))
        {
            if record.is_open() {
                record.add_replica(node.clone());
            }
            let body = frames::replicate(&self.vault, record, &record.tickets.copy(), context.me);
            context.effects.push(Effect::SendFrame(node.clone(), Body::Deliver(Box::new(body))));
        }
    }

    fn send_answers(&self, node: &Remote, context: &mut Context<'_>) {
        let mut kept: Vec<_> = self.records.iter().filter(|r| !r.is_open() && r.expires > context.now).collect();
        kept.sort_unstable_by_key(|record| std::cmp::Reverse(record.order));
        for record in kept.into_iter().take(MAX_ANSWERS) {
            let body = frames::deliver(&self.vault, record, &record.tickets.copy());
            context.effects.push(Effect::SendFrame(node.clone(), body));
        }
    }
}
