//! Routing: finds the node or federated cluster at which the vault is connected. If it is connected nowhere, requests
//! wait for as long as some node knows that it may reconnect.
//!
//! For every request in [`Location::Unknown`] something is pending that will look at it again: a lookup, a question to
//! all nodes, or a timer.

use std::time::Duration;

use crate::frames;
use crate::record::{Location, Record};
use crate::refusal::Refusal;
use crate::tickets::Tickets;
use waystation_cluster::proto;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::RequestId;
use waystation_domain::principal::Liveness;
use waystation_wire::dcp::envelope::RecordId;

use super::outcomes::{accept, outcome_send_failed};
use super::{Context, Effect, RETRY_INTERVAL, Route, VaultState};

/// How often a request is rerouted at once after a node turned out not to have the vault; from then on, once per
/// [`RETRY_INTERVAL`].
const MAX_MISSES: u8 = 4;

/// The retry interval after a link has refused a frame.
const RESEND_INTERVAL: Duration = Duration::from_millis(500);

/// How long a route to the vault is looked for before a request that no node has accepted is refused. A node that has
/// just died is in the view for up to two seconds, and twice as long if its last heartbeats were slow; once it has
/// left, requests wait for its vaults. Attempts are not counted, because each new request triggers a lookup for all
/// others.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// The result of a lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LookupResult {
    /// Another node has the vault, with this liveness and epoch.
    At(Remote, Liveness, Epoch),
    /// The vault's node has died; the vault may reconnect within this time.
    Lost(Duration),
    /// No live node has it.
    Absent,
    /// A node did not answer, so the result is unknown.
    Unreachable,
}

impl VaultState {
    /// Handles the result of a lookup.
    pub fn handle_located(&mut self, result: LookupResult, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        if !self.route.is_pending() {
            // The route has been updated since this lookup began. Only a session in this cluster still outranks one in
            // a federated cluster.
            if let (Route::At(Remote::Cluster(_), _), LookupResult::At(node, liveness, epoch)) = (&self.route, &result)
            {
                self.handle_higher_rank(node, (*liveness, *epoch), context);
            }
            return self.route_requests(context);
        }
        self.route = Route::Unknown;
        if self.waiting_until.is_some() && self.sessions.is_empty() {
            match result {
                LookupResult::At(node, liveness, epoch) => self.move_to(node, (liveness, epoch), context),
                _ => self.check_federation(context),
            }
            return;
        }
        if !self.sessions.is_empty() {
            if let LookupResult::At(node, liveness, epoch) = result {
                self.handle_higher_rank(&node, (liveness, epoch), context);
            }
            self.route_requests(context);
            return self.flush(context);
        }
        let result = match (result, self.lost_until) {
            // The presence owners have forgotten the lost node; this node has not.
            (LookupResult::Absent, Some(until)) if until > context.monotonic => {
                LookupResult::Lost(until.since(context.monotonic))
            }
            (other, _) => other,
        };
        match result {
            LookupResult::At(node, liveness, epoch) => {
                if self.epoch != Epoch::default() {
                    // The vault has been here, and may have left for an older socket, which asks for no handover.
                    self.send_tombstones(&node, context);
                }
                self.lost_until = None;
                self.route = Route::At(node, (liveness, epoch));
                self.route_requests(context);
            }
            LookupResult::Lost(wait) => self.wait_for_vault(wait, context),
            LookupResult::Absent => self.find_answers(context),
            LookupResult::Unreachable => self.retry_lookup(context),
        }
    }

    /// No node has an answer for this request, and the vault has no session in this cluster.
    pub fn handle_answer_not_found(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.delivers_here() {
            return self.route_requests(context);
        }
        if self.lost_until.is_some_and(|until| until > context.monotonic) {
            // Meanwhile the vault was seen at a node, and that node has died.
            return self.set_timer(RETRY_INTERVAL, context);
        }
        // If a lookup is under way, its result decides.
        if !self.route.is_pending() && self.records.get(request, id).is_some_and(Record::is_unrouted) {
            self.ask_federation_for(request, id, context);
        }
    }

    /// A node reports that it does not have the vault. All requests sent there are rerouted.
    pub(super) fn not_here(&mut self, from: &Remote, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        self.recall_from(from);
        let Some(record) = self.records.get_mut(request, id) else { return };
        record.misses = record.misses.saturating_add(1);
        let at_once = record.misses <= MAX_MISSES;
        let is_over = is_lookup_over(record, context.monotonic);
        if !self.sessions.is_empty() && self.route == Route::Unknown {
            // The newest socket may be at this node, or at a third one.
            return self.verify(from, context);
        }
        if self.delivers_here() || matches!(self.route, Route::At(..)) {
            return self.route_requests(context);
        }
        match (at_once, is_over) {
            (true, _) => return self.locate(true, context),
            (false, false) => self.set_timer(RETRY_INTERVAL, context),
            (false, true) => self.give_up(request, id, &Refusal::Unavailable, context),
        }
        if self.has_unrouted() {
            self.set_timer(RETRY_INTERVAL, context);
        }
    }

    /// A node has left the view. If it was the origin of a request, a replica becomes the origin. Requests sent to it
    /// wait for their vault to reconnect.
    pub fn handle_node_lost(&mut self, run: &Remote, context: &mut Context<'_>) {
        self.records.iter_mut().for_each(|record| record.stop_telling(run));
        let was_there = self.recall_from(run);
        self.records.iter_mut().for_each(|record| record.previous_nodes.retain(|previous| previous != run));
        if was_there {
            if self.delivers_here() {
                self.route_requests(context);
                return self.find_higher_rank(context);
            }
            self.lost_until = Some(context.monotonic.plus(context.bounds.grace));
            if self.has_unrouted() {
                self.locate(false, context);
            }
        }
    }

    /// A new link to or from a node was opened. Frames in either direction may have been lost, so open requests are
    /// sent again.
    pub fn handle_link_up(&mut self, run: &Remote, context: &mut Context<'_>) {
        for (request, id) in self.open_requests(|record| record.is_located_at(run)) {
            self.send_to(&request, id, run.clone(), context);
        }
        // `run` may have missed that this node has accepted its requests.
        let is_accepted = |r: &Record| r.has_origin(run) && r.accepted && matches!(r.location, Location::Local(_));
        for (request, id) in self.open_requests(is_accepted) {
            let body = frames::accepted(&self.vault, &request, id, None);
            context.effects.push(Effect::SendFrame(run.clone(), body));
        }
        // `run` may have answered the request before the vault moved here.
        let was_there = |r: &Record| matches!(r.location, Location::Local(_)) && r.previous_nodes.contains(run);
        for (request, id) in self.open_requests(was_there) {
            context.effects.push(Effect::FindAnswer(request, id));
        }
        if self.open > 0 && self.sessions.is_empty() && self.waiting_until.is_some() {
            // `run` may have reported that the vault is there now.
            self.locate(true, context);
        }
    }

    /// A frame about this vault could not be sent to `node`.
    pub fn handle_send_failed(&mut self, node: &Remote, body: &proto::frame::Body, context: &mut Context<'_>) {
        match body {
            proto::frame::Body::Deliver(deliver) if !deliver.guard && deliver.answer.is_empty() => {
                let request = RequestId::from(deliver.request_id.as_str());
                if let Some(id) = frames::id_from(deliver.record_id.as_ref()) {
                    self.handle_tickets(node, &request, id, &Tickets::decode(deliver.tickets.as_ref()), context);
                    self.request_send_failed(node, &request, id, context);
                }
            }
            proto::frame::Body::Answer(answer) => self.answer_send_failed(node, answer, context),
            proto::frame::Body::Accepted(_) | proto::frame::Body::Refused(_) => {
                outcome_send_failed(node, body.clone(), context);
            }
            _ => {}
        }
    }

    fn request_send_failed(&mut self, node: &Remote, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.route.leads_to(node) {
            self.route = Route::Unknown;
        }
        let Some(record) = self.records.get_mut(request, id).filter(|r| r.is_open() && r.is_located_at(node)) else {
            return;
        };
        record.set_location(Location::Unknown);
        let is_over = is_lookup_over(record, context.monotonic);
        if let Remote::Cluster(_) = node {
            // Same as the loss of that cluster: its link has closed, or is full.
            self.lost_until = Some(context.monotonic.plus(context.bounds.grace));
            return self.set_timer(RESEND_INTERVAL, context);
        }
        if is_over {
            self.give_up(request, id, &Refusal::Unavailable, context);
        } else if let Route::At(..) = self.route {
            self.route_requests(context);
        } else {
            self.set_timer(RESEND_INTERVAL, context);
        }
    }

    /// The timer has fired: ends the reconnect grace, delivers more of a backlog, or looks the vault up again.
    pub fn handle_timer(&mut self, context: &mut Context<'_>) {
        self.timers = self.timers.saturating_sub(1);
        let Some(at) = self.timer_at else { return };
        if at > context.monotonic {
            // An earlier time was requested after this timer started, or the clock is behind the timer.
            if self.timers == 0 {
                self.timer_at = None;
                self.set_timer(at.since(context.monotonic), context);
            }
            return;
        }
        self.timer_at = None;
        self.retry_answers(context);
        self.end_handover_wait(context);
        self.flush_backlog(context);
        self.end_withheld(context);
        self.check_suspended(context);
        if let Some(until) = self.waiting_until.filter(|_| self.sessions.is_empty()) {
            if until <= context.monotonic {
                return self.end_grace(context);
            }
            self.set_timer(until.since(context.monotonic), context);
            self.check_federation(context);
        }
        if !self.has_unrouted() {
            return;
        }
        let waited = self.lost_until.is_some_and(|until| until <= context.monotonic);
        if waited {
            self.lost_until = None;
        }
        if self.delivers_here() || matches!(self.route, Route::At(..)) {
            self.route_requests(context);
        } else {
            self.locate(waited, context);
        }
    }

    /// Schedules a wake-up within this time. One timer serves all requests.
    pub(super) fn set_timer(&mut self, after: Duration, context: &mut Context<'_>) {
        let at = context.monotonic.plus(after);
        if self.timer_at.is_none_or(|known| known > at) {
            self.timer_at = Some(at);
            self.timers = self.timers.saturating_add(1);
            context.effects.push(Effect::SetTimer(after));
        }
    }

    pub(super) fn has_unrouted(&self) -> bool {
        self.open > 0 && self.records.iter().any(Record::is_unrouted)
    }

    pub(super) fn locate(&mut self, anew: bool, context: &mut Context<'_>) {
        if !self.route.is_pending() {
            self.route = Route::Locating;
            context.effects.push(Effect::LocateVault { anew });
        }
    }

    /// The vault has sessions here, but `node` may have one of higher rank. Requests for the vault wait here until a
    /// lookup has shown which ranks higher.
    pub(super) fn verify(&mut self, node: &Remote, context: &mut Context<'_>) {
        self.recall_from(node);
        self.route = Route::Verifying;
        context.effects.push(Effect::LocateVault { anew: true });
        self.route_requests(context);
    }

    /// Called before each delivery. A vault that registers at another node is announced to all nodes, but this one may
    /// have missed that while its process was paused. So it asks all nodes for the newest session first.
    pub(super) fn verify_after_pause(&mut self, context: &mut Context<'_>) {
        if self.pauses != context.pauses && self.verify_newest(context) {
            self.pauses = context.pauses;
        }
    }

    /// A presence owner knows a session that outranks the one here.
    pub fn handle_outranked(&mut self, context: &mut Context<'_>) {
        self.verify_newest(context);
    }

    /// Asks all nodes for the newest session; deliveries wait for the result. Returns false if this node delivers
    /// nothing to the vault anyway.
    fn verify_newest(&mut self, context: &mut Context<'_>) -> bool {
        let delivers = !self.sessions.is_empty() && !matches!(self.route, Route::At(..));
        if delivers {
            self.route = Route::Verifying;
            context.effects.push(Effect::LocateVault { anew: true });
        }
        delivers
    }

    /// Looks for a session on another node that outranks those here, after the highest one here has closed or a node
    /// has not answered. The sessions here are served meanwhile.
    pub fn find_higher_rank(&mut self, context: &mut Context<'_>) {
        if !context.topology.is_alone() && !self.sessions.is_empty() {
            self.locate(true, context);
        }
    }

    /// Moves all requests that were sent to `node` back to [`Location::Unknown`]. Returns whether there were any, or
    /// the route led there.
    pub(super) fn recall_from(&mut self, node: &Remote) -> bool {
        let mut any = self.route.leads_to(node);
        if any {
            self.route = Route::Unknown;
        }
        for record in self.records.iter_mut() {
            if record.is_open() && record.is_located_at(node) {
                record.set_location(Location::Unknown);
                any = true;
            }
        }
        any
    }

    /// The vault's node has died: accepts the requests, and keeps them until the vault reconnects.
    fn wait_for_vault(&mut self, wait: Duration, context: &mut Context<'_>) {
        self.lost_until = Some(context.monotonic.plus(wait));
        for record in self.records.iter_mut().filter(|record| record.is_unrouted()) {
            accept(&self.vault, record, None, context);
        }
        self.check_federation(context);
        self.set_timer(wait.min(RETRY_INTERVAL), context);
    }

    /// The vault has no session in this cluster. Asks all nodes for kept answers to its requests.
    fn find_answers(&mut self, context: &mut Context<'_>) {
        self.lost_until = None;
        for (request, id) in self.open_requests(Record::is_unrouted) {
            if context.topology.is_alone() {
                self.ask_federation_for(&request, id, context);
            } else {
                context.effects.push(Effect::FindAnswer(request, id));
            }
        }
    }

    /// A node did not answer the lookup: schedules another one, and refuses requests that have waited too long.
    fn retry_lookup(&mut self, context: &mut Context<'_>) {
        let now = context.monotonic;
        for (request, id) in self.open_requests(|record| record.is_unrouted() && is_lookup_over(record, now)) {
            self.give_up(&request, id, &Refusal::Unavailable, context);
        }
        if self.has_unrouted() {
            self.set_timer(RETRY_INTERVAL, context);
        }
    }
}

/// Whether the route lookup for a request that no node has accepted has exceeded [`LOOKUP_TIMEOUT`].
fn is_lookup_over(record: &Record, now: Millis) -> bool {
    !record.accepted && record.received_at.plus(LOOKUP_TIMEOUT) <= now
}
