//! Outcomes of requests: acceptance, refusal, and the vault's answer, which is kept for polls and repeats. Each outcome
//! is sent to the agent, and to the other nodes that have the request.

use std::num::NonZeroU32;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames::{self, ReceivedRecord};
use crate::limit::VaultLimit;
use crate::record::{Location, Origin, Record, Submitter};
use crate::refusal::Refusal;
use crate::span;
use crate::tickets::Tickets;
use waystation_cluster::proto::{self, frame::Body, refused::Reason};
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_observe::work::Work;
use waystation_wire::dcp::envelope::RecordId;

use super::{Context, Effect, RETRY_INTERVAL, Route, VaultState};

/// How often an answer is sent to a node whose link refuses it, because the link is full or the node has just died.
const MAX_ANSWER_RETRIES: u8 = 10;

/// The outcome of a vault's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnswerVerdict {
    /// Kept, and sent to the agent.
    Stored,
    /// Kept and sent likewise, or a duplicate of which the first answer stands. But this node has not delivered the
    /// request to the vault, or not this time. Another node has, and may have the request open, so all others must be
    /// told.
    Stray,
    /// This other node has the request.
    Elsewhere(NodeRun),
    /// This node does not know the request.
    Unknown,
}

/// The result of an agent's poll for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Polled {
    /// The agent has no such request.
    Unknown,
    /// The request has ended without an answer, and its vault may have got it.
    Lost,
    /// The request has no answer yet.
    Pending,
    /// The frame with the vault's answer.
    Answered(Utf8Bytes),
}

impl Polled {
    /// Returns the result that says more. Of two answers, this one stands.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Answered(_), _) | (_, Self::Unknown) | (Self::Pending, Self::Lost) => self,
            _ => other,
        }
    }
}

impl VaultState {
    /// The vault's home has accepted a request of this node.
    pub fn handle_accepted(
        &mut self,
        request: &RequestId,
        id: RecordId,
        remaining: Option<u32>,
        context: &mut Context<'_>,
    ) {
        if let Some(remaining) = remaining {
            self.limit.observe(remaining, context.monotonic);
        }
        if let Some(record) = self.records.get_mut(request, id) {
            accept(&self.vault, record, remaining, context);
        }
    }

    /// How many requests the vault's limit of this `rate` still allows, as far as this node knows.
    pub fn remaining_requests(&self, rate: NonZeroU32) -> u32 {
        self.limit.remaining(rate)
    }

    /// Begins anew with a full bucket of this rate.
    pub fn set_rate(&mut self, rate: NonZeroU32) {
        self.limit = VaultLimit::new(rate);
    }

    /// The vault's home has refused a request of this node, or given it up.
    pub fn handle_refused(&mut self, from: &Remote, refused: &proto::Refused, context: &mut Context<'_>) {
        let request = RequestId::from(refused.request_id.as_str());
        let Some(id) = frames::id_from(refused.record_id.as_ref()) else { return };
        let tickets = Tickets::decode(refused.tickets.as_ref());
        self.refute_tombstone(&request, id, &tickets, context);
        let Some(record) = self.records.get_mut(&request, id) else {
            // Other refusals only show their tickets, to several nodes.
            if frames::may_reroute(refused.reason()) {
                self.send_on_tickets(&request, id, &tickets, context);
            }
            return;
        };
        if !record.is_open() {
            return;
        }
        let mut merged = record.tickets.clone();
        merged.merge(&tickets);
        let refusal = match refused.reason() {
            Reason::RateLimited => {
                Some(Refusal::VaultLimit(self.vault.clone(), Duration::from_millis(refused.retry_after_ms)))
            }
            Reason::Full if refused.retry_after_ms > 0 => Some(Refusal::Unavailable),
            Reason::Full => Some(Refusal::Full),
            Reason::Expired => Some(Refusal::Expired),
            // This cluster or a third one may have a vault that a federated cluster does not have.
            Reason::NotConnected => matches!(from, Remote::Node(_)).then(|| Refusal::NotConnected(self.vault.clone())),
            // The ticket that the other node has missed may be here.
            Reason::Lost => merged.may_be_used().then_some(Refusal::Lost),
            Reason::NotHere | Reason::Unspecified => None,
        };
        // A node that has ended the request with its tickets in hand has the last word, wherever the vault is now.
        let had_tickets = record.tickets.may_be_used() && !merged.may_be_used() && !merged.is_repeatable();
        match (refusal, record.is_located_at(from)) {
            (None, false) => self.handle_tickets(from, &request, id, &tickets, context),
            (None, true) => {
                record.tickets = merged;
                self.not_here(from, &request, id, context);
            }
            (Some(refusal), is_there) if is_there || had_tickets => {
                record.tickets = merged;
                self.give_up(&request, id, &refusal, context);
            }
            (Some(_), _) => {}
        }
    }

    /// The vault answers a request. If several requests have that id, the one delivered first is meant.
    pub fn handle_vault_answer(
        &mut self,
        request: &RequestId,
        answer: Utf8Bytes,
        context: &mut Context<'_>,
    ) -> AnswerVerdict {
        self.last_activity = context.monotonic;
        let records = || self.records.named(request);
        let open = || records().filter(|record| record.is_open());
        // If none was delivered here, the answer is to a delivery from another node.
        let meant =
            self.first_delivered(request).or_else(|| open().min_by_key(|r| (r.location == Location::Unknown, r.order)));
        if meant.is_none()
            && let Some(&Record { id, .. }) = self.tombstones.named(request).min_by_key(|r| r.expires)
        {
            self.answer_tombstone(request, id, answer, context);
            return AnswerVerdict::Stray;
        }
        match (meant, &self.route) {
            (Some(Record { location: Location::Remote(at), .. }), _) | (None, Route::At(at, _)) => match at {
                Remote::Node(node) => AnswerVerdict::Elsewhere(node.clone()),
                // The vault answers in this cluster, so another node of it may have delivered the request.
                _ => AnswerVerdict::Unknown,
            },
            (Some(&Record { id, deliveries, .. }), _) => {
                self.store_answer(request, id, answer, context);
                if deliveries > 0 { AnswerVerdict::Stored } else { AnswerVerdict::Stray }
            }
            _ if records().next().is_some() => {
                // The nodes that wait for the answer may have missed it.
                for record in records() {
                    if let Some(answer) = &record.answer {
                        send_to_all(record, context, || frames::answer(&self.vault, request, record.id, answer));
                    }
                }
                AnswerVerdict::Stray
            }
            _ => AnswerVerdict::Unknown,
        }
    }

    /// The vault's home has not taken an answer, or does not reply. Stores it in the open request of that id, wherever
    /// that was sent, because the vault will not give it again.
    pub fn take_answer(&mut self, request: &RequestId, answer: Utf8Bytes, context: &mut Context<'_>) -> AnswerVerdict {
        let verdict = self.handle_vault_answer(request, answer.clone(), context);
        if matches!(verdict, AnswerVerdict::Stored | AnswerVerdict::Stray) {
            return verdict;
        }
        let first = self.records.named(request).min_by_key(|record| (!record.is_open(), record.order));
        let Some(id) = first.map(|record| record.id) else { return AnswerVerdict::Unknown };
        let Some(record) = self.records.get_mut(request, id).filter(|record| record.is_open()) else {
            return AnswerVerdict::Stray;
        };
        // This makes the home a previous node, which is told of the answer.
        record.set_location(Location::Unknown);
        self.store_answer(request, id, answer, context);
        AnswerVerdict::Stored
    }

    /// The vault has answered a request with more bytes than a message may have. Gives the request up: if the vault got
    /// it again, it would give the same answer.
    pub fn handle_oversized_answer(&mut self, request: &RequestId, context: &mut Context<'_>) {
        self.last_activity = context.monotonic;
        if let Some(&Record { id, .. }) = self.first_delivered(request) {
            self.give_up(request, id, &Refusal::Full, context);
        }
    }

    /// The other node that waits for the vault's answer to this request, if any, and the request's record.
    pub fn remote_origin(&self, request: &RequestId) -> Option<(NodeRun, RecordId)> {
        let record = self.first_delivered(request)?;
        if let Origin::Remote(Remote::Node(node)) = &record.origin { Some((node.clone(), record.id)) } else { None }
    }

    /// Of the open requests of that name whose home is this node, the one that was delivered first.
    fn first_delivered(&self, request: &RequestId) -> Option<&Record> {
        let home = self.records.named(request).filter(|r| r.is_open() && matches!(r.location, Location::Local(_)));
        home.min_by_key(|r| (r.location == Location::Local(None), r.last_delivery, r.order))
    }

    /// Another node sends the answer to a request for which the agent waits here, or of which this node keeps a copy.
    pub fn handle_answer(&mut self, request: &RequestId, id: RecordId, answer: Utf8Bytes, context: &mut Context<'_>) {
        self.store_answer(request, id, answer, context);
    }

    /// Serves an agent's poll for a request that `requester` submitted.
    pub fn poll(&self, request: &RequestId, requester: &Submitter, now: Millis) -> Polled {
        let mine = |record: &&Record| record.authorizes(requester) && record.expires > now;
        let found = self.records.named(request).filter(mine).min_by_key(|record| record.order);
        let lost =
            if self.tombstones.named(request).any(|record| mine(&record)) { Polled::Lost } else { Polled::Unknown };
        found.map_or(lost, |record| record.answer.clone().map_or(Polled::Pending, Polled::Answered))
    }

    pub fn is_known(&self, request: &RequestId, id: RecordId) -> bool {
        self.records.get(request, id).is_some()
    }

    /// The answer to exactly this request, if this node keeps it.
    pub fn kept_answer(&self, request: &RequestId, id: RecordId) -> Option<&Utf8Bytes> {
        self.records.get(request, id)?.answer.as_ref()
    }

    /// Stores the answer in an open record, and sends it to the agent and the other nodes that wait for it.
    pub(super) fn store_answer(
        &mut self,
        request: &RequestId,
        id: RecordId,
        answer: Utf8Bytes,
        context: &mut Context<'_>,
    ) {
        let Some(record) = self.records.get_mut(request, id).filter(|record| record.is_open()) else {
            return self.answer_tombstone(request, id, answer, context);
        };
        let before = record.weight();
        context.usage.remove_open(record);
        record.frame = Utf8Bytes::default();
        record.misses = 0;
        span::end(&std::mem::replace(&mut record.span, tracing::Span::none()), Ok("answered"));
        let metrics = &context.metrics.vault;
        if let Origin::Local(waiter) = &mut record.origin
            && waiter.answer(&answer)
        {
            metrics.answered.inc();
            metrics.latency.observe(context.monotonic.since(record.received_at).as_secs_f64());
        }
        send_to_all(record, context, || frames::answer(&self.vault, request, id, &answer));
        if record.from_federation && matches!(record.origin, Origin::Local(_)) && record.replicas.is_empty() {
            context.effects.push(Effect::OfferAnswer(request.clone(), id));
        }
        record.answer = Some(answer);
        record.replicas.clear();
        context.effects.push(Effect::KeepAnswer(record.request.clone(), id, record.expires));
        let after = record.weight();
        let undelivered = record.deliveries == 0;
        self.open -= 1;
        metrics.pending.dec();
        if undelivered {
            metrics.undelivered.dec();
        }
        context.usage.bytes.fetch_add(after, Ordering::Relaxed);
        context.usage.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    /// An answer could not be sent to `node`: schedules a retry, up to [`MAX_ANSWER_RETRIES`] times.
    pub(super) fn answer_send_failed(&mut self, node: &Remote, answer: &proto::Answer, context: &mut Context<'_>) {
        let request = RequestId::from(answer.request_id.as_str());
        let Some(id) = frames::id_from(answer.record_id.as_ref()) else { return };
        let Some(record) = self.records.get_mut(&request, id) else { return };
        if record.misses < MAX_ANSWER_RETRIES {
            record.misses += 1;
            record.replicas.push(node.clone());
            self.retry_answers_at.get_or_insert(context.monotonic.plus(RETRY_INTERVAL));
            self.set_timer(RETRY_INTERVAL, context);
        }
    }

    /// Sends answers again to nodes whose link refused them, if the retry is due.
    pub(super) fn retry_answers(&mut self, context: &mut Context<'_>) {
        match self.retry_answers_at {
            None => return,
            Some(at) if at > context.monotonic => return self.set_timer(at.since(context.monotonic), context),
            Some(_) => self.retry_answers_at = None,
        }
        for record in self.records.iter_mut() {
            let Some(answer) = &record.answer else { continue };
            for node in record.replicas.drain(..) {
                let body = frames::answer(&self.vault, &record.request, record.id, answer);
                context.effects.push(Effect::SendFrame(node, body));
            }
        }
    }

    /// Ends a request without an answer, and tells its agent and the other nodes that have the request. If the vault
    /// may have got a request to sign or write, the agent is told that instead of `refusal`, or it would ask anew.
    pub(super) fn give_up(&mut self, request: &RequestId, id: RecordId, refusal: &Refusal, context: &mut Context<'_>) {
        let Some(mut record) = self.remove(request, id, context) else { return };
        let is_lost = record.tickets.may_be_used() && *refusal != Refusal::Expired;
        let told = if is_lost { &Refusal::Lost } else { refusal };
        span::end(&record.span, Err(told));
        if let Origin::Local(waiter) = &mut record.origin {
            context.metrics.vault.error(told.code());
            if *refusal == Refusal::Unavailable {
                context.metrics.work.failed(Work::Requests, "the node that has the vault has not answered");
            }
            waiter.refuse(request, told.clone(), context.now);
        }
        send_refusals(&mut record, context, |to, tickets| {
            frames::refused(to, &self.vault, request, id, refusal, tickets)
        });
        if is_lost {
            self.add_tombstone(&record, context);
        }
    }

    /// Refuses a request that `node` has just sent, and returns its tickets.
    pub(super) fn refuse_to(
        &self,
        node: &Remote,
        received: &ReceivedRecord,
        refusal: &Refusal,
        context: &mut Context<'_>,
    ) {
        let body = frames::refused(node, &self.vault, &received.request, received.id, refusal, &received.tickets);
        context.effects.push(Effect::SendFrame(node.clone(), body));
    }
}

/// Tells the agent, or the calling cluster, that a request is accepted. Does so once per request.
pub(super) fn accept(vault: &VaultId, record: &mut Record, remaining: Option<u32>, context: &mut Context<'_>) {
    if std::mem::replace(&mut record.accepted, true) {
        return;
    }
    if let Origin::Remote(caller @ Remote::Caller(_)) = &record.origin {
        let body = frames::accepted(vault, &record.request, record.id, remaining);
        return context.effects.push(Effect::SendFrame(caller.clone(), body));
    }
    context.metrics.vault.accepted.inc();
    context.metrics.work.served(Work::Requests);
    if let Origin::Local(waiter) = &mut record.origin {
        waiter.accept(&record.request, remaining, context.now);
    }
}

/// An acceptance or refusal could not be sent to `node`: schedules a retry, because a node sends its request again only
/// after a link has broken.
pub(super) fn outcome_send_failed(node: &Remote, mut outcome: Body, context: &mut Context<'_>) {
    let Remote::Node(node) = node else { return };
    if let Body::Refused(refused) = &mut outcome {
        // This node may have accepted the request by then, if it was sent again. `NotHere` ends nothing: the other node
        // looks the vault up, and sends the request again.
        if !frames::may_reroute(refused.reason()) {
            // Other nodes may have been shown the same tickets.
            refused.tickets = Tickets::decode(refused.tickets.as_ref()).copy().encode();
        }
        refused.set_reason(Reason::NotHere);
    }
    context.effects.push(Effect::RetryFrame(node.clone(), outcome));
}

/// Sends each of the record's origin and replicas a refusal. Only one node that may send the request on gets its
/// tickets. Nodes at which the refusal ends the request are all shown them, as proof that it was not delivered.
pub(super) fn send_refusals(record: &mut Record, context: &mut Context<'_>, body: impl Fn(&Remote, &Tickets) -> Body) {
    let mut tickets = record.tickets.take();
    send_to_others(record, context, |node| {
        let body = body(node, &tickets);
        let is_final = matches!(&body, Body::Refused(refused) if !frames::may_reroute(refused.reason()));
        if !is_final || matches!(node, Remote::Caller(_)) {
            tickets = tickets.copy();
        }
        body
    });
}

/// Sends each of the record's origin and replicas a frame.
fn send_to_others(record: &Record, context: &mut Context<'_>, mut body: impl FnMut(&Remote) -> Body) {
    let origin = if let Origin::Remote(node) = &record.origin { Some(node) } else { None };
    for node in origin.into_iter().chain(&record.replicas) {
        context.effects.push(Effect::SendFrame(node.clone(), body(node)));
    }
}

/// Sends an answer to the origin and the replicas, and to previous nodes, which may still have the request open.
fn send_to_all(record: &Record, context: &mut Context<'_>, body: impl Fn() -> Body) {
    send_to_others(record, context, |_| body());
    let is_told = |node: &Remote| record.replicas.contains(node) || record.has_origin(node);
    for node in record.previous_nodes.iter().filter(|node| !is_told(node)) {
        context.effects.push(Effect::SendFrame(node.clone(), body()));
    }
}
