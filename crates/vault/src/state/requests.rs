//! Requests on their way to the vault. Each one comes from an agent, another node or another cluster, and is delivered
//! to the vault's session at this node, or sent to the node or cluster at which the vault is connected.

use std::time::Duration;

use crate::frames::{self, ReceivedRecord};
use crate::record::{Location, NewRequest, Origin, Record, Submitter};
use crate::refusal::{Limit, Refusal};
use crate::span;
use crate::tickets::Tickets;
use crate::waiter::{Outcome, Waiter};
use waystation_cluster::remote::Remote;
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;
use waystation_wire::dcp::envelope::RecordId;

use super::outcomes::{accept, send_refusals};
use super::{Context, Effect, Route, Session, VaultState};

/// How often a vault's socket is checked for room while a backlog waits for it.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(20);

impl VaultState {
    /// An agent of this node submits a request. Its waiter is told every outcome.
    pub fn handle_request(&mut self, new: NewRequest, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        let request = new.request.clone();
        let id = new.id;
        match self.records.get_mut(&request, id) {
            Some(known) if known.expires > context.now => {
                known.from_federation = false;
                if !known.authorizes(&new.submitter) {
                    known.repeater = Some(new.submitter);
                }
                span::end(&new.span, Ok("repeat"));
                return repeat(known, new.waiter, context);
            }
            Some(known) if known.is_open() => self.give_up(&request, id, &Refusal::Expired, context),
            Some(_) => drop(self.remove(&request, id, context)),
            None => {}
        }
        if self.has_no_room(&new.submitter, new.frame.len(), context) {
            context.metrics.vault.error(Refusal::Full.code());
            return new.refuse(Refusal::Full, context.now);
        }
        self.insert(Record::new(new, context.monotonic), context);
        self.route_request(&request, id, context);
    }

    /// Another node sends a request for delivery here, or a record of which this node shall keep a copy.
    pub fn handle_record(&mut self, from: &Remote, received: ReceivedRecord, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        let request = received.request.clone();
        let id = received.id;
        if received.expires <= context.now {
            return self.refuse_to(from, &received, &Refusal::Expired, context);
        }
        if let Some(answer) = received.answer.clone() {
            return match self.records.get(&request, id) {
                Some(_) => self.store_answer(&request, id, answer, context),
                None => self.store_replica(from, received, context),
            };
        }
        if received.is_replica {
            match self.records.get_mut(&request, id) {
                Some(known) => {
                    known.from_federation &= received.from_federation;
                    self.handle_tickets(from, &request, id, &received.tickets, context);
                }
                None => self.store_replica(from, received, context),
            }
            return;
        }
        if self.route.leads_to(from) && !self.sessions.is_empty() {
            // A node that sends a request here has no session of the vault, or none that outranks those here.
            self.recall_from(from);
            self.route_requests(context);
            if self.rank().is_some_and(|(liveness, _)| liveness < Liveness::Live) {
                self.find_higher_rank(context);
            }
        }
        if let Route::At(node, _) = &self.route
            && !self.sessions.is_empty()
            && self.records.get(&request, id).is_none_or(Record::is_open)
        {
            // The sender may know more than this node: the session to which the route leads may have closed.
            self.verify(&node.clone(), context);
        }
        match self.records.get(&request, id) {
            Some(Record { answer: Some(answer), .. }) => {
                for node in [Some(from), Some(&received.origin).filter(|origin| *origin != from)].into_iter().flatten()
                {
                    if node != context.me {
                        let body = frames::answer(&self.vault, &request, id, answer);
                        context.effects.push(Effect::SendFrame(node.clone(), body));
                    }
                }
            }
            _ if !self.is_home() || context.topology.is_leaving() => {
                let body = frames::not_here(&self.vault, &request, id, &received.tickets);
                context.effects.push(Effect::SendFrame(from.clone(), body));
                if self.records.get(&request, id).is_some_and(|known| known.is_located_at(from)) {
                    // Each node took the other for the vault's home, and neither is.
                    self.not_here(from, &request, id, context);
                }
            }
            Some(_) => self.deliver_again(received, context),
            None if !received.accepted && self.has_no_room(&received.submitter, received.frame.len(), context) => {
                self.refuse_to(from, &received, &Refusal::Full, context);
            }
            None => {
                self.insert(new_record(received, context), context);
                self.admit(&request, id, context);
            }
        }
    }

    /// Whether a new request of this many bytes must be refused, which is then logged.
    pub(super) fn has_no_room(&self, submitter: &Submitter, bytes: usize, context: &Context<'_>) -> bool {
        let limit = if self.open >= context.bounds.max_pending {
            Limit::MaxPending
        } else if !context.usage.has_room(submitter.address, bytes, context.bounds.pending_bytes) {
            Limit::RecordsBytes
        } else {
            return false;
        };
        context.metrics.refusal_log.log(&limit, None);
        true
    }

    /// Routes every request in [`Location::Unknown`].
    pub(super) fn route_requests(&mut self, context: &mut Context<'_>) {
        for (request, id) in self.open_requests(Record::is_unrouted) {
            self.route_request(&request, id, context);
        }
    }

    /// Delivers a request here, or sends it to where the vault is connected. If that is not known, looks the vault up.
    pub(super) fn route_request(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.delivers_here() {
            return self.admit(request, id, context);
        }
        if context.topology.is_leaving() {
            return;
        }
        match self.route.clone() {
            Route::At(node, _) if self.is_stale(&node, context.monotonic) => {
                self.route = Route::Unknown;
                self.locate(false, context);
            }
            Route::At(node, _) => self.send_to(request, id, node, context),
            Route::Unknown => self.locate(false, context),
            Route::Locating | Route::Verifying => {}
        }
    }

    pub(super) fn send_to(&mut self, request: &RequestId, id: RecordId, node: Remote, context: &mut Context<'_>) {
        let Some(record) = self.records.get_mut(request, id) else { return };
        if matches!(node, Remote::Cluster(_)) && record.from_federation {
            // A calling cluster's request must not leave this cluster again.
            return self.return_to_origin(request, id, context);
        }
        record.set_location(Location::Remote(node.clone()));
        if let Remote::Cluster(cluster) = &node {
            record.add_cluster(cluster);
        }
        let tickets = record.tickets.take();
        context.effects.push(Effect::SendFrame(node, frames::deliver(&self.vault, record, &tickets)));
    }

    /// Removes a request, and tells its origin and its replicas to look for the vault elsewhere.
    pub(super) fn return_to_origin(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if let Some(mut record) = self.remove(request, id, context) {
            self.former_origins.remember(&record, context.monotonic);
            send_refusals(&mut record, context, |_, tickets| frames::not_here(&self.vault, request, id, tickets));
        }
    }

    /// Whether requests are delivered here: this node is the vault's home, and no session of higher rank is known
    /// elsewhere.
    pub fn delivers_here(&self) -> bool {
        self.is_home() && !matches!(self.route, Route::At(..))
    }

    /// Accepts a record for delivery at this node, if the vault's rate limit allows it.
    pub(super) fn admit(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        self.verify_after_pause(context);
        let Some(record) = self.records.get_mut(request, id) else { return };
        record.set_location(Location::Local(None));
        if self.route == Route::Verifying {
            return;
        }
        if !record.accepted {
            let taken = self.limit.take();
            self.limit.observe(taken.unwrap_or(0), context.monotonic);
            if let Err(wait) = taken {
                context.metrics.limit_vault_rate(&Limit::VaultRate, None);
                return self.give_up(request, id, &Refusal::VaultLimit(self.vault.clone(), wait), context);
            }
            context.effects.push(Effect::NotifyPhones(request.clone(), record.expires));
            if let Origin::Remote(node) = &record.origin {
                // While the vault is away, the tickets wait at the agent's socket, which cannot outlive its node
                // anyway. The request then survives the death of this node. The origin sends them to where the vault
                // registers.
                let has_socket = matches!(node, Remote::Node(_)) && record.submitter.token.is_none();
                let is_away = self.waiting_until.is_some();
                let tickets = if has_socket && is_away { record.tickets.take() } else { Tickets::default() };
                let body = frames::accepted_with(&self.vault, request, id, taken.ok(), &tickets);
                context.effects.push(Effect::SendFrame(node.clone(), body));
                record.accepted = true;
            } else {
                accept(&self.vault, record, taken.ok(), context);
            }
        }
        self.deliver_one(request, id, context);
        if self.waiting_until.is_some() {
            self.check_federation(context);
        }
    }

    /// Delivers a request to the newest socket. If the socket's outbox has no room, the request and all later ones wait
    /// until it has, so that a vault on a slow line is not cut off as a slow reader. Without a socket, it is
    /// left for a poll to fetch.
    pub(super) fn deliver_one(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.pending_handovers > 0 || self.backlog {
            return;
        }
        let is_active =
            |session: &Session| session.outbox.is_some() && !self.draining_sessions.contains(&session.number);
        let Some(newest) = self.sessions.iter().rposition(is_active) else { return self.wake_polls() };
        let Session { number, deduplicates, .. } = self.sessions[newest];
        if self.withhold(request, id, deduplicates, context) {
            return;
        }
        let fresh = self.records.get_mut(request, id).filter(|record| record.expires > context.now);
        let (Some(record), Some(outbox)) = (fresh, &self.sessions[newest].outbox) else { return };
        if !outbox.has_room(record.frame.len()) {
            self.backlog = true;
            return self.set_timer(BACKLOG_INTERVAL, context);
        }
        if outbox.text(record.frame.clone()).is_ok() {
            mark_delivered(record, number, deduplicates, &mut self.deliveries, context);
        }
    }

    /// Handles a request that this node has already: its origin or the vault's previous node has sent it again.
    fn deliver_again(&mut self, received: ReceivedRecord, context: &mut Context<'_>) {
        let request = received.request;
        let id = received.id;
        let Some(record) = self.records.get_mut(&request, id) else { return };
        let is_foreign = received.origin != *context.me;
        record.from_federation &= received.from_federation;
        if is_foreign {
            add_waiting_node(record, received.origin.clone());
        }
        if received.accepted {
            accept(&self.vault, record, None, context);
        } else if record.accepted && is_foreign {
            let body = frames::accepted(&self.vault, &request, id, None);
            context.effects.push(Effect::SendFrame(received.origin, body));
        }
        let has_gained = record.tickets.merge(&received.tickets);
        if !matches!(record.location, Location::Local(_)) || (has_gained && record.location == Location::Local(None)) {
            self.admit(&request, id, context);
        }
    }

    /// Keeps a copy of a request in case the other node dies, or the answer to a request of that node.
    fn store_replica(&mut self, from: &Remote, received: ReceivedRecord, context: &mut Context<'_>) {
        let request = received.request.clone();
        let id = received.id;
        let expires = received.expires;
        let home = received.home.clone().filter(|home| home != context.me);
        let mut record = new_record(received, context);
        record.origin = Origin::Local(Waiter::Nobody);
        record.location = home.map_or(Location::Unknown, |home| Location::Remote(Remote::Node(home)));
        record.accepted = true;
        if !record.is_open() {
            self.insert(record, context);
            return context.effects.push(Effect::KeepAnswer(request, id, expires));
        }
        record.add_replica(from.clone());
        self.insert(record, context);
        self.route_requests(context);
    }
}

/// Notes that the session of that number has got the request, and counts that among the vault's `deliveries`.
pub(super) fn mark_delivered(
    record: &mut Record,
    session: u64,
    deduplicates: bool,
    deliveries: &mut u64,
    context: &mut Context<'_>,
) {
    record.tickets = record.tickets.copy();
    record.withheld_until = None;
    let is_elsewhere = matches!(record.origin, Origin::Remote(Remote::Node(_))) || !record.replicas.is_empty();
    if record.tickets.may_be_used() && !deduplicates && !is_elsewhere && !context.topology.is_alone() {
        context.effects.push(Effect::ShareTombstone(record.request.clone(), record.id));
    }
    if record.deliveries == 0 {
        context.metrics.vault.undelivered.dec();
    } else {
        context.metrics.vault.redelivered.inc();
    }
    *deliveries += 1;
    record.location = Location::Local(Some(session));
    record.deliveries = record.deliveries.saturating_add(1);
    record.last_delivery = *deliveries;
}

/// Handles a repeat: an agent has sent the same request again.
fn repeat(known: &mut Record, mut waiter: Waiter, context: &Context<'_>) {
    if let Some(answer) = &known.answer {
        waiter.answer(answer);
        return;
    }
    if let Waiter::Http(http) = waiter {
        return drop(http.send(Outcome::Refused(Refusal::Duplicate(known.request.clone()))));
    }
    if known.accepted {
        waiter.accept(&known.request, None, context.now);
    }
    if let Origin::Remote(node) = std::mem::replace(&mut known.origin, Origin::Local(waiter)) {
        // The agent may still wait at the other node, too.
        known.add_replica(node);
    }
}

/// Registers `node` as one that waits for the answer, in addition to any other.
pub(super) fn add_waiting_node(record: &mut Record, node: Remote) {
    if let Origin::Local(Waiter::Nobody) = record.origin {
        record.replicas.retain(|replica| *replica != node);
        record.origin = Origin::Remote(node);
    } else {
        record.add_replica(node);
    }
}

pub(super) fn new_record(received: ReceivedRecord, context: &Context<'_>) -> Record {
    let new = NewRequest {
        id: received.id,
        request: received.request,
        frame: received.frame,
        expires: received.expires,
        submitter: received.submitter,
        tickets: received.tickets,
        waiter: Waiter::Nobody,
        span: span::delivery(&received.traceparent),
    };
    let mut record = Record::new(new, context.monotonic);
    if received.origin != *context.me {
        record.origin = Origin::Remote(received.origin);
    }
    (record.order, record.answer) = (received.order, received.answer);
    (record.accepted, record.from_federation) = (received.accepted, received.from_federation);
    record
}
