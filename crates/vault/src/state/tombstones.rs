//! Tombstones: what remains of a request to sign or write that the vault may have got, at a node that neither waits for
//! its answer nor has it. A repeat of the request inherits the tombstone's [tickets](crate::tickets), so it is not
//! delivered. A late answer takes the tombstone's place.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::frames;
use crate::record::{NewRequest, OVERHEAD, Record, Submitter};
use crate::tickets::Tickets;
use crate::waiter::Waiter;
use waystation_cluster::proto::VaultTombstones;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_domain::limits::{REQUEST_TTL, REQUEST_TTL_MARGIN};
use waystation_wire::dcp::envelope::RecordId;

use super::{Context, Effect, VaultState};

/// Most tombstones that follow a vault from one node. The default rate limit allows about 400 at a time.
const MAX_TOMBSTONES: usize = 2_000;

impl VaultState {
    /// Keeps a tombstone in place of a record that has been removed.
    pub(super) fn add_tombstone(&mut self, record: &Record, context: &mut Context<'_>) {
        let mut tombstone = tombstone(record.request.clone(), record.id, record.expires, &record.tickets);
        (tombstone.submitter, tombstone.repeater) = (record.submitter, record.repeater);
        self.insert_tombstone(tombstone, context);
    }

    fn insert_tombstone(&mut self, tombstone: Record, context: &mut Context<'_>) {
        if !self.has_request(&tombstone.request) {
            context.effects.push(Effect::IndexRequest(tombstone.request.clone()));
        }
        context.effects.push(Effect::KeepTombstone(tombstone.request.clone(), tombstone.id, tombstone.expires));
        context.usage.bytes.fetch_add(OVERHEAD, Ordering::Relaxed);
        self.tombstones.insert(Box::new(tombstone));
    }

    pub fn remove_tombstone(
        &mut self,
        request: &RequestId,
        id: RecordId,
        context: &mut Context<'_>,
    ) -> Option<Box<Record>> {
        let tombstone = self.tombstones.remove(request, id)?;
        if !self.has_request(request) {
            context.effects.push(Effect::UnindexRequest(request.clone()));
        }
        context.usage.bytes.fetch_sub(OVERHEAD, Ordering::Relaxed);
        Some(tombstone)
    }

    /// Removes a tombstone if these tickets show that its request was never delivered.
    pub(super) fn refute_tombstone(
        &mut self,
        request: &RequestId,
        id: RecordId,
        tickets: &Tickets,
        context: &mut Context<'_>,
    ) {
        let Some(mut known) = self.tombstones.get(request, id).map(|found| found.tickets.clone()) else { return };
        if known.merge(tickets) && !known.may_be_used() {
            self.remove_tombstone(request, id, context);
        }
    }

    /// Keeps a late answer in place of its request's tombstone, if there is one.
    pub(super) fn answer_tombstone(
        &mut self,
        request: &RequestId,
        id: RecordId,
        answer: Utf8Bytes,
        context: &mut Context<'_>,
    ) {
        if let Some(mut record) = self.remove_tombstone(request, id, context) {
            record.answer = Some(answer);
            context.effects.push(Effect::KeepAnswer(request.clone(), id, record.expires));
            self.insert(*record, context);
        }
    }

    /// Has `node` remember a request that only this node has, in case this one dies and the agent retries.
    pub fn send_tombstone(&self, request: &RequestId, id: RecordId, node: Remote, context: &mut Context<'_>) {
        let body = frames::tombstones(&self.vault, self.records.get(request, id));
        context.effects.push(Effect::SendFrame(node, body));
    }

    /// Tells the vault's new node or cluster which requests to sign or write have ended here.
    pub fn send_tombstones(&self, node: &Remote, context: &mut Context<'_>) {
        let answered = self.records.iter().filter(|record| !record.is_open() && !record.tickets.is_repeatable());
        let mut ended: Vec<_> = answered.chain(self.tombstones.iter()).filter(|r| r.expires > context.now).collect();
        ended.sort_unstable_by_key(|record| std::cmp::Reverse(record.expires));
        ended.truncate(MAX_TOMBSTONES);
        if !ended.is_empty() {
            context.effects.push(Effect::SendFrame(node.clone(), frames::tombstones(&self.vault, ended)));
        }
    }

    /// Another node or cluster reports requests that the vault may have got.
    pub fn handle_tombstones(&mut self, list: &VaultTombstones, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        for wire in list.tombstones.iter().take(MAX_TOMBSTONES) {
            let request = RequestId::from(wire.request_id.as_str());
            let tickets = Tickets::decode(wire.tickets.as_ref()).copy();
            let expires = Millis(wire.expires_ms).min(context.now.plus(REQUEST_TTL + REQUEST_TTL_MARGIN));
            let Some(id) = frames::id_from(wire.record_id.as_ref()).filter(|_| tickets.may_be_used()) else { continue };
            match self.records.get_mut(&request, id).or_else(|| self.tombstones.get_mut(&request, id)) {
                Some(known) => _ = known.tickets.merge(&tickets),
                None => self.insert_tombstone(tombstone(request, id, expires, &tickets), context),
            }
        }
    }
}

/// A tombstone for which nobody may poll.
fn tombstone(request: RequestId, id: RecordId, expires: Millis, tickets: &Tickets) -> Record {
    let new = NewRequest {
        id,
        request,
        frame: Utf8Bytes::default(),
        expires,
        submitter: Submitter { address: Ipv4Addr::UNSPECIFIED.into(), token: None },
        tickets: tickets.copy(),
        waiter: Waiter::Nobody,
        span: tracing::Span::none(),
    };
    Record::new(new, Millis::default())
}
