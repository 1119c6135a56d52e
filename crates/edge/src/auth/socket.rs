//! Enforces the token of a WebSocket, or of a mailbox stream of libp2p, for as long as the connection lasts.
//!
//! The connection is closed when the token expires, its key is withdrawn or its subject is blocked. A client renews its
//! token by sending the text message `Bearer TOKEN`. No protocol has another message of that form, so one wrapper
//! serves all protocols.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Admitted, Auth, AuthRefusal};
use waystation_config::{Service, ServiceSet};
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::spelling::bearer;
use waystation_observe::refusals::Refusal;
use waystation_p2p::streams::{Connection, NotAdmitted};
use waystation_platform::time;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::{Incoming, Priority, Protocol, Rest, Step};
use waystation_security::limiter::DigestKey;
use waystation_security::quota::Permit;
use waystation_security::signer::Signer;
use waystation_security::subject::Subject;
use waystation_wire::dcp::session;

/// The time between two checks of a stream whose peer's admission is being looked up anew.
const RECHECK: Duration = Duration::from_millis(250);

/// The admission of one WebSocket. It counts towards its subject's connection limit until it is dropped.
pub struct Grant {
    auth: Arc<Auth>,
    address: AddressKey,
    pub subject: Subject,
    /// The expiry of the newest token, in milliseconds since 1970.
    expires: AtomicU64,
    /// The [`Signer`] of that token.
    signer: AtomicU64,
    scope: Mutex<Scope>,
    /// The connection of the peer whose admission stands in for a token.
    peer: Option<Arc<Connection>>,
    _connection: Permit<DigestKey>,
}

struct Scope {
    /// The services of which a new token must list one.
    wanted: Vec<Service>,
    /// The services for which the newest token is good.
    listed: ServiceSet,
    /// The limit on connections that the newest token sets.
    connections: Option<usize>,
}

/// The refusal of a WebSocket. It is sent after the upgrade, because a browser hides the HTTP status of a handshake.
pub struct Denial {
    auth: Arc<Auth>,
    address: AddressKey,
    why: AuthRefusal,
}

impl Auth {
    /// Checks that the token of a WebSocket handshake is good for one of the `wanted` services, and counts the
    /// connection for its subject.
    pub(crate) async fn admit_socket(
        self: &Arc<Self>,
        token: Option<String>,
        wanted: Vec<Service>,
        address: AddressKey,
    ) -> Result<Grant, Denial> {
        self.grant(self.admit(token.as_deref(), &wanted).await, wanted, address)
    }

    /// Admits a mailbox stream by its own token, or else by the admission of its peer.
    pub(crate) async fn admit_stream(
        self: &Arc<Self>,
        token: Option<String>,
        connection: &Arc<Connection>,
        address: AddressKey,
    ) -> Result<Grant, Denial> {
        let wanted = vec![Service::Mailbox];
        let (None, Some(gate)) = (&token, &self.peers) else { return self.admit_socket(token, wanted, address).await };
        let admitted = gate.admit(connection, Service::Mailbox).await.map_err(AuthRefusal::from).and_then(|peer| {
            let limits = peer.limits[Service::Mailbox as usize];
            self.charge_request(peer.subject, &limits)?;
            let subject = Subject::unnamed(peer.subject, &limits, self.messages.clone());
            Ok(Admitted { subject, services: peer.services, limits, expires: Millis(0), signer: Signer::UNKNOWN })
        });
        Ok(Grant { peer: Some(connection.clone()), ..self.grant(admitted, wanted, address)? })
    }

    /// Also refunds the upgrade to the address if the token is valid, because the subject's limits apply instead.
    fn grant(
        self: &Arc<Self>,
        admitted: Result<Admitted, AuthRefusal>,
        wanted: Vec<Service>,
        address: AddressKey,
    ) -> Result<Grant, Denial> {
        if admitted.as_ref().err().is_none_or(|why| why.is_of_subject()) {
            self.edge.admission.refund_upgrade(address);
        }
        let deny = |why| Denial { auth: self.clone(), address, why };
        let Admitted { subject, services, limits, expires, signer } = admitted.map_err(deny)?;
        let connection = self.connections.take_one(subject.key(), self.max_connections(&limits));
        let _connection = connection.ok_or_else(|| deny(AuthRefusal::SubjectConnections))?;
        let scope = Mutex::new(Scope { wanted, listed: services, connections: limits.connections() });
        let (expires, signer) = (expires.0.into(), signer.0.into());
        Ok(Grant { auth: self.clone(), address, subject, expires, signer, scope, peer: None, _connection })
    }

    /// Counts the refusal and closes the socket with its code, unless the socket is closed already.
    fn close(&self, outbox: &Outbox, why: AuthRefusal, address: AddressKey) {
        if !outbox.is_closed() {
            self.count(why, address);
            let (_, close_code, _) = why.codes();
            outbox.close(close_code, why.label());
        }
    }
}

impl Denial {
    /// Whether this refusal keeps the client from using `service`, which it does if the service requires a token.
    pub fn applies_to(&self, service: Service) -> bool {
        self.auth.guards(service)
    }

    /// Closes the connection of a client that asked for one of `services`. Returns a protocol that ignores all messages
    /// until the socket has closed.
    pub fn close(&self, services: &[Service], outbox: &Outbox) -> Box<dyn Protocol> {
        if services == [Service::Vault] {
            // Agents and vaults show error frames to their users. Pushing fails only when the socket is being closed.
            let (_, _, code) = self.why.codes();
            let _ = outbox.text(session::error(code, self.why.detail(), None));
        }
        self.auth.close(outbox, self.why, self.address);
        Box::new(Closing)
    }
}

/// The protocol of a connection that was refused.
struct Closing;

impl Protocol for Closing {
    fn on_message(&mut self, _: Incoming<'_>) -> Step {
        Step::Continue
    }

    fn in_use(&self) -> bool {
        false
    }
}

impl Grant {
    /// Returns a protocol that runs `inner` for as long as the client has a valid token.
    pub fn wrap(self: Arc<Self>, inner: Box<dyn Protocol>, outbox: Outbox) -> Box<dyn Protocol> {
        Box::new(Guarded { inner, grant: self, outbox })
    }

    /// Narrows the grant to the service that the client turns out to want. Returns the refusal if the token is not
    /// good for it.
    pub fn choose(&self, service: Service) -> Option<Denial> {
        let (mut scope, is_guarded) = (self.scope.lock(), self.auth.guards(service));
        scope.wanted = Vec::from_iter(is_guarded.then_some(service));
        let denial = || Denial { auth: self.auth.clone(), address: self.address, why: AuthRefusal::Service };
        (is_guarded && !scope.listed.has(service)).then(denial)
    }

    /// Returns the time for which the grant is sure to last, or why it has ended. A withdrawn key counts as an expiry,
    /// because that is the reason at which clients get a new token and reconnect.
    fn time_left(&self) -> Result<Duration, AuthRefusal> {
        let now = time::now();
        let left = Millis(self.expires.load(Ordering::Relaxed)).since(now);
        if !left.is_zero() && !self.auth.has_withdrawn(Signer(self.signer.load(Ordering::Relaxed))) {
            return Ok(left);
        }
        match self.peer.as_ref().map(|peer| peer.admission(Service::Mailbox)) {
            Some(Ok(peer)) if self.auth.signers.is_withdrawn(peer.signers[Service::Mailbox as usize], peer.posted) => {
                Err(AuthRefusal::Expired)
            }
            Some(Ok(peer)) if peer.subject == self.subject.key() => {
                // The application may have posted a token with other limits since.
                self.subject.set_limits(&peer.limits[Service::Mailbox as usize]);
                Ok(peer.until.since(now).max(RECHECK))
            }
            Some(Ok(_)) => Err(AuthRefusal::OtherSubject),
            Some(Err(NotAdmitted::Unavailable)) => Err(AuthRefusal::PeerUnavailable),
            _ => Err(AuthRefusal::Expired),
        }
    }

    /// Extends the grant to the expiry of a new token, with that token's limits. Closes the socket if the token is
    /// refused or has another subject.
    async fn renew(self: Arc<Self>, token: String, outbox: Outbox) {
        let wanted = self.scope.lock().wanted.clone();
        match self.auth.admit(Some(&token), &wanted).await {
            Ok(new) if new.subject.key() == self.subject.key() => {
                self.expires.store(new.expires.0, Ordering::Relaxed);
                self.signer.store(new.signer.0, Ordering::Relaxed);
                self.subject.set_limits(&new.limits);
                let mut scope = self.scope.lock();
                scope.listed = new.services;
                // Otherwise a user could keep the connections of a former plan for ever, by renewing them.
                let former = std::mem::replace(&mut scope.connections, new.limits.connections());
                if former != scope.connections
                    && self.auth.connections.used(&self.subject.key()) > self.auth.max_connections(&new.limits)
                {
                    self.auth.close(&outbox, AuthRefusal::SubjectConnections, self.address);
                }
            }
            Ok(_) => self.auth.close(&outbox, AuthRefusal::OtherSubject, self.address),
            Err(why) => self.auth.close(&outbox, why, self.address),
        }
    }
}

/// Wraps a protocol: handles token renewals itself, and passes everything else on while the grant is valid.
struct Guarded {
    inner: Box<dyn Protocol>,
    grant: Arc<Grant>,
    outbox: Outbox,
}

impl Guarded {
    /// Lets the inner protocol take a step, or closes the connection if the token has expired or its subject is
    /// blocked.
    fn if_admitted(&mut self, step: impl FnOnce(&mut dyn Protocol) -> Step) -> Step {
        let Grant { auth, subject, address, .. } = &*self.grant;
        if auth.is_blocked(subject) {
            auth.close(&self.outbox, AuthRefusal::Blocked, *address);
        } else if let Err(why) = self.grant.time_left() {
            auth.close(&self.outbox, why, *address);
        } else {
            return step(self.inner.as_mut());
        }
        Step::Continue
    }
}

impl Protocol for Guarded {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        match message.text().and_then(bearer) {
            Some(token) => Step::Wait(Box::pin(self.grant.clone().renew(token.to_owned(), self.outbox.clone()))),
            None => self.if_admitted(|inner| inner.on_message(message)),
        }
    }

    fn priority(&mut self, message: Incoming<'_>) -> Priority {
        if message.text().and_then(bearer).is_some() { Priority::Completes } else { self.inner.priority(message) }
    }

    fn on_excess(&mut self, message: Incoming<'_>, retry_after: Duration) -> Step {
        match message.text().and_then(bearer) {
            Some(_) => self.on_message(message),
            None => self.if_admitted(|inner| inner.on_excess(message, retry_after)),
        }
    }

    fn on_late_message(&mut self, message: Incoming<'_>) -> Step {
        let Grant { auth, subject, .. } = &*self.grant;
        let is_admitted = !auth.is_blocked(subject) && self.grant.time_left().is_ok();
        if is_admitted { self.inner.on_late_message(message) } else { Step::Continue }
    }

    fn on_tick(&mut self) -> Step {
        self.if_admitted(|inner| inner.on_tick())
    }

    fn rest(&self) -> Option<Rest> {
        let left = self.grant.time_left().unwrap_or_default();
        self.inner.rest().map(|rest| Rest { at_most: rest.at_most.min(left), ..rest })
    }

    fn proceed(&mut self, context: &mut Context<'_>) {
        self.inner.proceed(context);
    }

    fn on_ping(&mut self) {
        self.inner.on_ping();
    }

    fn on_transfer(&mut self) {
        self.inner.on_transfer();
    }

    fn message_limit(&self, configured: usize) -> usize {
        self.inner.message_limit(configured)
    }

    fn take_extra_message(&mut self) -> bool {
        let Grant { auth, subject, .. } = &*self.grant;
        let rate = subject.message_rate();
        rate.is_some() && auth.extra_messages.check_at(subject.key(), NonZeroU32::MIN, rate).is_ok()
    }

    fn in_use(&self) -> bool {
        self.inner.in_use()
    }
}

#[cfg(test)]
mod tests;
