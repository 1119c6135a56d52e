//! Late tickets: a node may give a request back to its origin while the request's [tickets](crate::tickets) are at a
//! third node, or on their way there. If the vault moves again, they return to this node, which no longer has the
//! request. So it remembers the origin for a while, and sends them on.

use std::collections::VecDeque;
use std::time::Duration;

use crate::frames;
use crate::record::{Origin, Record};
use crate::tickets::Tickets;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_wire::dcp::envelope::RecordId;

use super::{Context, Effect, VaultState};

/// How long an origin is remembered: as long as a vault's polling session lasts, in which the tickets may wait.
const RETENTION: Duration = waystation_domain::limits::HEARTBEAT_TIMEOUT;

/// Most origins that are remembered for one vault. The default rate limit allows about half as many requests in that
/// time.
const MAX_ORIGINS: usize = 256;

/// The origins of requests that this node has given back without their tickets, oldest first. Each is remembered until
/// a time by the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct FormerOrigins(VecDeque<(RecordId, Remote, Millis)>);

impl FormerOrigins {
    /// Remembers the origin of a request that is being removed, if a ticket of it is elsewhere.
    pub(super) fn remember(&mut self, record: &Record, now: Millis) {
        let origin = if let Origin::Remote(origin) = &record.origin { Some(origin) } else { record.replicas.first() };
        if let Some(origin) = origin.filter(|_| record.tickets.may_be_used()) {
            self.0.retain(|(id, _, until)| *id != record.id && *until > now);
            if self.0.len() >= MAX_ORIGINS {
                self.0.pop_front();
            }
            self.0.push_back((record.id, origin.clone(), now.plus(RETENTION)));
        }
    }

    fn take(&mut self, id: RecordId) -> Option<Remote> {
        let at = self.0.iter().position(|(known, ..)| *known == id)?;
        self.0.remove(at).map(|(_, origin, _)| origin)
    }
}

impl VaultState {
    /// Tickets have come for a request that this node does not have: sends them after it, if it has gone back.
    pub(super) fn send_on_tickets(
        &mut self,
        request: &RequestId,
        id: RecordId,
        tickets: &Tickets,
        context: &mut Context<'_>,
    ) {
        if tickets.holds_any()
            && let Some(origin) = self.former_origins.take(id)
        {
            context.effects.push(Effect::SendFrame(origin, frames::not_here(&self.vault, request, id, tickets)));
        }
    }
}
