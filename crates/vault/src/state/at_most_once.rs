//! Requests to sign or write that cannot be delivered, because one of their [tickets](crate::tickets) is missing. The
//! vault's home *withholds* such a request for a while, in which the ticket may arrive, or the vault may answer it on a
//! new socket. Then the agent is told that the outcome is unknown.

use std::time::Duration;

use crate::record::{Location, Record};
use crate::refusal::Refusal;
use crate::tickets::Tickets;
use waystation_cluster::remote::Remote;
use waystation_domain::ids::RequestId;
use waystation_wire::dcp::envelope::RecordId;

use super::handover::MAX_HANDOVER_WAIT;
use super::{Context, Effect, VaultState};

/// A withheld request fails this long before it expires, because its origin would report only that it has expired.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

impl VaultState {
    /// Withholds a request if a session must not get it, and returns whether that is so.
    pub(super) fn withhold(
        &mut self,
        request: &RequestId,
        id: RecordId,
        deduplicates: bool,
        context: &mut Context<'_>,
    ) -> bool {
        let is_barred = |record: &&mut Record| record.tickets.may_be_used() && !deduplicates;
        let Some(record) = self.records.get_mut(request, id).filter(is_barred) else { return false };
        if record.withheld_until.is_none() {
            let left = record.expires.since(context.now).saturating_sub(EXPIRY_MARGIN);
            let wait = context.bounds.grace.max(MAX_HANDOVER_WAIT).min(left);
            record.withheld_until = Some(context.monotonic.plus(wait));
            self.set_timer(wait, context);
            if !context.topology.is_alone() {
                context.effects.push(Effect::FindAnswer(request.clone(), id));
            }
        }
        true
    }

    /// Gives up the requests that have been withheld long enough.
    pub(super) fn end_withheld(&mut self, context: &mut Context<'_>) {
        if self.open == 0 {
            return;
        }
        for (request, id) in self.open_requests(|record| record.withheld_until.is_some()) {
            let Some(record) = self.records.get_mut(&request, id) else { continue };
            let is_withheld = record.location == Location::Local(None) && record.tickets.may_be_used();
            match record.withheld_until.filter(|_| is_withheld) {
                None => record.withheld_until = None,
                Some(until) if until > context.monotonic => self.set_timer(until.since(context.monotonic), context),
                Some(_) => self.give_up(&request, id, &Refusal::Lost, context),
            }
        }
    }

    /// Tickets of a request arrive from `from`. They follow the request if it has gone elsewhere meanwhile.
    pub fn handle_tickets(
        &mut self,
        from: &Remote,
        request: &RequestId,
        id: RecordId,
        tickets: &Tickets,
        context: &mut Context<'_>,
    ) {
        let Some(record) = self.records.get_mut(request, id) else {
            return self.send_on_tickets(request, id, tickets, context);
        };
        if record.is_open() && record.tickets.merge(tickets) {
            match record.location.clone() {
                Location::Local(None) => self.admit(request, id, context),
                Location::Remote(node) if node != *from => self.send_to(request, id, node, context),
                _ => {}
            }
        }
    }
}
