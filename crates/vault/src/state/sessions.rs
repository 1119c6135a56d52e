//! Sessions of the vault at this node: registration, signs of life, closing, and the reconnect grace after the last one
//! has closed.

use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::watch;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::record::{Location, Origin, Record};
use crate::refusal::Refusal;
use waystation_domain::clock::Millis;
use waystation_domain::ids::RequestId;
use waystation_domain::limits::HEARTBEAT_TIMEOUT;
use waystation_domain::principal::Liveness;
use waystation_runtime::outbox::Outbox;

use super::handover::MAX_HANDOVER_WAIT;
use super::requests::mark_delivered;
use super::{Context, Effect, Route, Session, VaultState};

/// Most bytes of requests that are fetched at once, apart from the last one. Another node may get them in one frame.
const MAX_FETCH_BYTES: usize = 1 << 20;

impl VaultState {
    /// A socket of the vault has registered, or the vault polls. Unless this node is alone, nothing is delivered until
    /// [`VaultState::handle_handover_done`] is called or two seconds have passed.
    pub fn handle_session_opened(&mut self, session: Session, context: &mut Context<'_>) {
        self.last_used = context.monotonic;
        self.last_activity = context.monotonic;
        self.opened_at = context.monotonic;
        self.sessions.append(&mut self.moves.suspended);
        self.sessions.retain(|known| known.number != session.number);
        // Probe the older sockets: they may be dead without having closed. If so, their requests go to the new session.
        self.sockets().for_each(|(_, outbox)| outbox.probe());
        let at = self.sessions.partition_point(|known| known.rank() < session.rank());
        self.sessions.insert(at, session);
        (self.waiting_until, self.lost_until, self.route) = (None, None, Route::Unknown);
        // The other nodes are asked for the newest session as part of this registration.
        self.pauses = context.pauses;
        self.announce(context);
        for record in self.records.iter_mut() {
            if record.is_open() && !matches!(record.location, Location::Local(_)) {
                record.set_location(Location::Local(None));
            }
        }
        if !context.topology.is_alone() {
            self.pending_handovers = self.pending_handovers.saturating_add(1);
            self.handover_deadline = context.monotonic.plus(MAX_HANDOVER_WAIT);
            self.set_timer(MAX_HANDOVER_WAIT, context);
        }
        self.flush(context);
    }

    /// A session has closed. `permanent`: the vault has unregistered, so there is no reconnect grace.
    pub fn handle_session_closed(&mut self, number: u64, permanent: bool, context: &mut Context<'_>) {
        self.end_sessions(&[number], permanent, context);
    }

    /// The vault's name is now bound to `key`. Sends `refusal` to the sessions of other keys, and ends them.
    pub fn handle_key_bound(&mut self, key: &[u8], refusal: &Utf8Bytes, context: &mut Context<'_>) {
        let revoked: SmallVec<u64, 4> = self.sessions().filter(|s| s.key != key).map(|s| s.number).collect();
        for outbox in self.sessions().filter(|s| s.key != key).filter_map(|s| s.outbox.as_ref()) {
            // A refused frame means that the socket is closing.
            let _ = outbox.text(refusal.clone());
        }
        self.end_sessions(&revoked, true, context);
    }

    /// Ends several sessions at once, so that none of them is sent the unanswered requests of another.
    fn end_sessions(&mut self, numbers: &[u64], permanent: bool, context: &mut Context<'_>) {
        self.wake_polls();
        self.moves.suspended.retain(|session| !numbers.contains(&session.number));
        let before = self.sessions.len();
        let rank = self.rank();
        self.sessions.retain(|session| !numbers.contains(&session.number));
        if self.sessions.len() == before {
            return;
        }
        self.last_used = context.monotonic;
        self.draining_sessions.retain(|session| !numbers.contains(session));
        for record in self.records.iter_mut() {
            if matches!(record.location, Location::Local(Some(at)) if numbers.contains(&at)) {
                record.location = Location::Local(None);
            }
        }
        if !self.sessions.is_empty() {
            self.announce(context);
            self.flush(context);
            if self.rank() < rank {
                self.find_higher_rank(context);
            }
            return;
        }
        if permanent || context.bounds.grace.is_zero() {
            return self.end_grace(context);
        }
        self.waiting_until = Some(context.monotonic.plus(context.bounds.grace));
        context.effects.push(Effect::HoldPresence(self.epoch, Liveness::Waiting));
        self.set_timer(context.bounds.grace, context);
        self.route = Route::Unknown;
        self.flush(context);
        if !context.topology.is_alone() || context.topology.is_federated() {
            // An older session may be open on another node or in another cluster. If so, unanswered requests go there.
            self.locate(true, context);
        }
    }

    /// Delivers all requests that no session has, oldest first, to the newest socket.
    pub(super) fn flush(&mut self, context: &mut Context<'_>) {
        self.backlog = false;
        if self.open == 0 {
            return;
        }
        self.verify_after_pause(context);
        if (self.pending_handovers > 0 && !self.sessions.is_empty()) || self.route == Route::Verifying {
            return;
        }
        for (request, id) in self.open_requests(|record| record.location == Location::Local(None)) {
            match self.records.get(&request, id).map(|record| record.accepted) {
                Some(true) => self.deliver_one(&request, id, context),
                Some(false) => self.admit(&request, id, context),
                None => {}
            }
        }
    }

    /// Delivers more of the backlog, if there is one.
    pub(super) fn flush_backlog(&mut self, context: &mut Context<'_>) {
        if self.backlog {
            self.flush(context);
        }
    }

    /// Fetches undelivered requests for a vault that polls. With `again`, those that it has fetched and not answered
    /// count as undelivered, because the last response was lost. The vault `deduplicates` if it recognises repeats.
    pub fn handle_fetch(
        &mut self,
        again: bool,
        deduplicates: bool,
        limit: usize,
        context: &mut Context<'_>,
    ) -> Vec<(RequestId, Utf8Bytes)> {
        self.verify_after_pause(context);
        if self.pending_handovers > 0 || self.route == Route::Verifying {
            return Vec::new();
        }
        let poll = self.sessions.iter().rev().find(|session| session.outbox.is_none());
        let Some(number) = poll.map(|session| session.number) else { return Vec::new() };
        if again {
            // Requests above the limit come with the next polls.
            for record in self.records.iter_mut() {
                if record.location == Location::Local(Some(number)) {
                    record.location = Location::Local(None);
                }
            }
        }
        let wanted = |r: &Record| r.expires > context.now && r.location == Location::Local(None);
        let mut fetched = Vec::new();
        let mut bytes = 0;
        for (request, id) in self.open_requests(wanted) {
            if bytes >= MAX_FETCH_BYTES || fetched.len() >= limit {
                break;
            }
            if !self.withhold(&request, id, deduplicates, context)
                && let Some(record) = self.records.get_mut(&request, id)
            {
                bytes += record.frame.len();
                mark_delivered(record, number, deduplicates, &mut self.deliveries, context);
                fetched.push((request, record.frame.clone()));
            }
        }
        fetched
    }

    /// Returns the count, from one, of the events after which a poll that has found nothing should look again.
    pub fn changes(&mut self) -> watch::Receiver<u64> {
        self.changes.get_or_insert_with(|| watch::Sender::new(1)).subscribe()
    }

    /// Counts such an event.
    pub fn wake_polls(&self) {
        if let Some(changes) = &self.changes {
            changes.send_modify(|count| *count += 1);
        }
    }

    /// Tells the presence owners the highest rank here.
    pub(super) fn announce(&mut self, context: &mut Context<'_>) {
        let Some((liveness, epoch)) = self.rank() else { return };
        if epoch < self.epoch {
            context.effects.push(Effect::ReleasePresence(self.epoch));
        }
        self.epoch = epoch;
        context.effects.push(Effect::HoldPresence(epoch, liveness));
    }

    /// Ends the reconnect grace. The vault may still be connected elsewhere, so requests are given up only after one
    /// more lookup.
    pub(super) fn end_grace(&mut self, context: &mut Context<'_>) {
        self.waiting_until = None;
        self.route = Route::Unknown;
        context.effects.push(Effect::ReleasePresence(self.epoch));
        if context.topology.is_alone() && !context.topology.is_federated() {
            for (request, id) in self.open_requests(|record| matches!(record.location, Location::Local(_))) {
                self.give_up(&request, id, &Refusal::NotConnected(self.vault.clone()), context);
            }
        }
        self.return_requests(context);
        if self.has_unrouted() {
            self.locate(true, context);
        }
    }

    /// Moves requests that were to be delivered here back to [`Location::Unknown`]. Those of other nodes are returned
    /// to their origin, because a request is forwarded only once.
    pub(super) fn return_requests(&mut self, context: &mut Context<'_>) {
        for (request, id) in self.open_requests(|record| matches!(record.location, Location::Local(_))) {
            match self.records.get_mut(&request, id) {
                Some(record) if matches!(record.origin, Origin::Local(_)) || record.is_from_caller() => {
                    record.location = Location::Unknown;
                }
                _ => self.return_to_origin(&request, id, context),
            }
        }
    }

    /// Records a sign of life from a socket, if it is registered for the vault.
    pub fn handle_heartbeat(&mut self, number: u64, now: Millis) {
        if self.is_registered(number) {
            self.last_activity = now;
        }
    }

    /// Whether the vault's sockets here have missed their heartbeats. Always false if a newer socket is registered
    /// elsewhere, because that one gets the heartbeats.
    pub fn is_silent(&self, now: Millis) -> bool {
        let gets_heartbeats = self.has_socket() && !self.is_suspended() && !matches!(self.route, Route::At(..));
        gets_heartbeats && self.last_activity.plus(HEARTBEAT_TIMEOUT) < now
    }

    /// Returns the time from `now` until the vault's sockets may be [silent](Self::is_silent); `None` if that has passed.
    pub fn next_heartbeat_check(&self, now: Millis) -> Option<std::time::Duration> {
        Some(self.last_activity.plus(HEARTBEAT_TIMEOUT))
            .filter(|timeout| now <= *timeout)
            .map(|timeout| timeout.since(now))
    }

    /// Whether this node keeps requests for a vault that has disconnected (reconnect grace).
    pub fn is_waiting(&self) -> bool {
        self.waiting_until.is_some()
    }

    pub fn is_registered(&self, number: u64) -> bool {
        self.sessions().any(|session| session.number == number)
    }

    /// The vault's sessions here, suspended or not, newest last.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.moves.suspended.iter().chain(&self.sessions)
    }

    /// The outboxes of the vault's sockets here, newest last.
    pub fn sockets(&self) -> impl Iterator<Item = (u64, &Outbox)> {
        self.sessions().filter_map(|session| Some((session.number, session.outbox.as_ref()?)))
    }

    /// Whether the socket of that number has unanswered requests.
    pub fn has_unanswered(&self, number: u64) -> bool {
        self.records.iter().any(|r| r.is_open() && r.location == Location::Local(Some(number)))
    }

    /// Whether the socket of that number, or with `None` any socket of the vault here, has an unanswered request that
    /// arrived less than `timeout` ago.
    pub fn has_unanswered_within(&self, number: Option<u64>, timeout: Duration, now: Millis) -> bool {
        let is_unanswered = |record: &Record| match record.location {
            Location::Local(Some(at)) => record.is_open() && number.is_none_or(|number| number == at),
            _ => false,
        };
        self.records.iter().any(|record| is_unanswered(record) && record.received_at.plus(timeout) > now)
    }

    /// Stops deliveries to a session, so that its unanswered requests run out however busy the vault is. Returns
    /// whether it still has any. Requests withheld here are delivered to the vault's next session.
    pub fn drain_session(&mut self, number: u64) -> bool {
        if self.is_registered(number) && !self.draining_sessions.contains(&number) {
            self.draining_sessions.push(number);
        }
        self.has_unanswered(number)
    }

    /// Resumes deliveries to all sessions, because the node stays in service.
    pub fn undrain(&mut self, context: &mut Context<'_>) {
        if !self.draining_sessions.is_empty() {
            self.draining_sessions.clear();
            self.flush(context);
        }
    }
}
