//! Expiry of records: unanswered requests end when their time is over, answers after their retention time or when
//! memory runs short.

use crate::record::{Location, Origin, Record};
use crate::refusal::Refusal;
use crate::waiter::Waiter;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_domain::limits::AGENT_TIMEOUT;
use waystation_wire::dcp::envelope::RecordId;

use super::{Context, Effect, VaultState};

impl VaultState {
    /// Gives up every unanswered request that has expired, and tells its agent.
    pub fn expire(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        // A busy vault has far more kept answers than open requests, so they are not searched at every sweep.
        if self.open > 0 && self.next_expiry <= now {
            for (request, id) in self.open_requests(|record| record.expires <= now) {
                if let Some(Record { location: Location::Remote(Remote::Cluster(cluster)), .. }) =
                    self.records.get(&request, id)
                {
                    context.effects.push(Effect::RecordTimeout(cluster.clone()));
                }
                // A request that is with its vault, as far as this node knows, has only gone unanswered.
                let is_lost = self.records.get(&request, id).is_some_and(|record| {
                    record.tickets.may_be_used() && matches!(record.location, Location::Unknown | Location::Local(None))
                });
                self.give_up(&request, id, if is_lost { &Refusal::Lost } else { &Refusal::Expired }, context);
            }
            let open = self.records.iter().filter(|record| record.is_open());
            self.next_expiry = open.map(|record| record.expires).min().unwrap_or(Millis(u64::MAX));
        }
    }

    /// Removes a kept answer. Does nothing if the request has been submitted again under the same id and is still open.
    /// A request to sign or write leaves a tombstone until it expires.
    pub fn forget(&mut self, request: &RequestId, id: RecordId, context: &mut Context<'_>) {
        if self.kept_answer(request, id).is_some()
            && let Some(record) = self.remove(request, id, context)
            && !record.tickets.is_repeatable()
            && record.expires > context.now
        {
            self.add_tombstone(&record, context);
        }
    }

    /// This node stops now: refuses all open requests, so that their agents know. Calling clusters recall theirs
    /// instead, and ask another node. Those that are handed over stay pending here, because a poll may be quicker.
    pub fn abandon(&mut self, context: &mut Context<'_>) {
        let is_leaving = context.topology.is_leaving();
        let goes_on = |record: &Record| record.is_from_caller() || (is_leaving && record.is_unattended());
        for (request, id) in self.open_requests(|record| !goes_on(record)) {
            self.give_up(&request, id, &Refusal::Unavailable, context);
        }
    }

    /// Agents have timed out on requests this old, so a draining node need not keep their sockets open for them.
    pub fn release_agents(&mut self, now: Millis) {
        let is_old = |record: &&mut Record| record.is_open() && record.received_at.plus(AGENT_TIMEOUT) <= now;
        for record in self.records.iter_mut().filter(is_old) {
            if let Origin::Local(Waiter::Socket(pending)) = &mut record.origin {
                pending.agent_timed_out();
            }
        }
    }

    /// Whether an agent of this node waits for an answer, or for its request to be accepted.
    pub fn is_awaited(&self) -> bool {
        let waits = |origin: &Origin| matches!(origin, Origin::Local(waiter) if waiter.is_connected());
        self.records.iter().any(|record| record.is_open() && waits(&record.origin))
    }
}
