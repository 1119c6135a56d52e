//! The protocol of a vault's socket, `/ws`: registration, heartbeats, answers.

mod responses;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_cluster::claims::ClaimError;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_domain::ids::VaultId;
use waystation_observe::log_limiter;
use waystation_platform::time;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::{Incoming, Priority, Protocol, Rest, Step};
use waystation_security::admission::ClientPermit;
use waystation_security::blocklist::BLOCKED;
use waystation_security::limiter::DigestKey;
use waystation_security::subject::Subject;
use waystation_wire::dcp::fields::Fields;
use waystation_wire::dcp::frame::{self, Frame};
use waystation_wire::dcp::registration::{Registration, RegistrationError, Verified};
use waystation_wire::dcp::session;
use waystation_wire::dcp::stored_claim::PairingResult;
use waystation_wire::dcp::usual;

use super::refusal::Limit;
use super::service::{Parts, VaultService};
use super::session_mode::VaultRegistration;
use super::state::{Context, Session, VaultState};
use super::waiter::RESTART;

/// How long a vault may take to answer before it is sent to another node, where it can still answer. A vault whose
/// handler fails never answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The close code and reason that have a vault register again. The shipped client ignores error frames: it takes itself
/// for registered until its socket closes.
const TRY_AGAIN: (u16, &str) = (1013, "try again later");

/// How long a vault whose registration was refused waits until it is asked to try again. The reason may have passed by
/// then, such as a wrong clock. If its socket closed at once, the shipped client would try again every second.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// A message of more than this many times the operator's limit closes the connection unread.
const OVERSIZE_FACTOR: usize = 8;

/// The protocol of a vault's socket.
pub struct VaultProtocol {
    socket: Arc<VaultSocket>,
    /// The operator's limit on the length of a message, in bytes.
    limit: usize,
}

/// The state that a socket's protocol shares with its asynchronous work.
struct VaultSocket {
    parts: Arc<Parts>,
    number: u64,
    outbox: Outbox,
    key: AddressKey,
    subject: Option<Subject>,
    /// Counts the socket among those that its vault has at its address.
    permit: Mutex<Option<ClientPermit>>,
    /// The vault for which this socket is registered.
    vault: Mutex<Option<VaultId>>,
    /// When the last registration was refused, by the monotonic clock; zero if it was accepted.
    refused_at: AtomicU64,
    session_mode: Arc<VaultRegistration>,
}

impl VaultProtocol {
    /// Creates the protocol for a vault at that address, which writes to `outbox`. Its messages may have `limit` bytes.
    #[must_use]
    pub fn new(
        service: VaultService,
        address: std::net::IpAddr,
        subject: Option<Subject>,
        outbox: Outbox,
        limit: usize,
    ) -> Self {
        let parts = service.parts;
        let number = parts.context.next_number();
        let key = AddressKey::from(address);
        let session_mode = VaultRegistration::new(&parts.session_mode, number, &outbox);
        parts.vault_sockets.fetch_add(1, Ordering::Relaxed);
        let vault = Mutex::default();
        let refused_at = AtomicU64::default();
        let socket = VaultSocket {
            parts,
            number,
            outbox,
            key,
            subject,
            permit: Mutex::default(),
            vault,
            refused_at,
            session_mode,
        };
        Self { socket: Arc::new(socket), limit }
    }
}

impl Protocol for VaultProtocol {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        let socket = &self.socket;
        if message.bytes().len() > self.limit {
            return socket.reject_oversized(message.bytes());
        }
        if let Some(response) = message.text().and_then(usual::Response::parse) {
            return socket.answer(response.request_id, response.payload);
        }
        let Some(frame) = Frame::parse(message.bytes()) else {
            socket.send_error("RELAY_INVALID_ENVELOPE", "Invalid message format");
            return Step::Continue;
        };
        let payload = frame.payload.map(|payload| payload.get());
        match (&*frame.kind, payload) {
            ("response", Some(payload)) => return socket.response(payload),
            ("heartbeat", None) if socket.session_mode.is_registered() => socket.send(session::heartbeat(time::now())),
            ("heartbeat", payload) => socket.heartbeat(payload),
            ("register", Some(payload)) => return socket.register(payload),
            ("unregister", Some(payload)) => socket.unregister(payload),
            ("pairing_result", Some(payload)) => return socket.pairing_result(payload),
            ("register", None) if let Some(vault) = frame.vault_id => {
                return socket.session_mode.register(vault, socket.key);
            }
            (kind, _) if socket.session_mode.accepts(kind) => socket.session_mode.handle_frame(&frame, message.bytes()),
            ("register" | "response" | "unregister" | "pairing_result", None) => {
                socket.send_error("RELAY_INVALID_ENVELOPE", "Invalid message format");
            }
            (kind, _) => {
                let kind: String = kind.chars().take(64).collect();
                socket.send_error("RELAY_INVALID_ENVELOPE", &format!("Unknown message type: {kind}"));
            }
        }
        Step::Continue
    }

    /// A vault that a drain disconnects may have sent an answer at that moment, and will not send it again.
    fn on_late_message(&mut self, message: Incoming<'_>) -> Step {
        let may_answer = self.socket.parts.context.evicts_vaults() && message.bytes().len() <= self.limit;
        let response = may_answer.then(|| Frame::parse(message.bytes())).flatten().filter(|f| f.kind == "response");
        response.and_then(|frame| frame.payload).map_or(Step::Continue, |payload| self.socket.response(payload.get()))
    }

    fn priority(&mut self, _: Incoming<'_>) -> Priority {
        if self.in_use() { Priority::Completes } else { Priority::Deferrable }
    }

    fn on_transfer(&mut self) {
        self.socket.sign_of_life(None);
    }

    fn on_tick(&mut self) -> Step {
        let socket = &self.socket;
        let parts = &self.socket.parts;
        let vault = socket.vault.lock().clone();
        let step = vault.and_then(|vault| {
            parts.vaults.with_known(vault.as_str(), |state, context| {
                if state.is_silent(context.monotonic) {
                    return Step::Close(1000, "Heartbeat timeout");
                }
                // Read under the vault's lock, so that no vault is disconnected after `undrain` has resumed it.
                let is_evicted = parts.context.evicts_vaults()
                    && !(state.drain_session(socket.number)
                        && state.has_unanswered_within(Some(socket.number), ANSWER_TIMEOUT, context.monotonic));
                close_if(is_evicted)
            })
        });
        // Without state, the socket is not registered, or was until another key got the name.
        step.unwrap_or_else(|| socket.tick_unregistered(time::monotonic()))
    }

    fn rest(&self) -> Option<Rest> {
        let socket = &self.socket;
        let parts = &self.socket.parts;
        if socket.refused_at.load(Ordering::Relaxed) > 0 {
            return None;
        }
        let vault = socket.vault.lock().clone();
        let check = |state: &mut VaultState, context: &mut Context<'_>| state.next_heartbeat_check(context.monotonic);
        let at_most = vault.and_then(|vault| parts.vaults.with_known(vault.as_str(), check)).flatten();
        // Without a heartbeat that is due, the connection's own time-outs end the rest.
        Some(parts.context.alarm.rest(at_most.unwrap_or(Duration::MAX)))
    }

    fn message_limit(&self, configured: usize) -> usize {
        configured.saturating_mul(OVERSIZE_FACTOR)
    }

    fn in_use(&self) -> bool {
        self.socket.vault.lock().is_some() || self.socket.session_mode.is_registered()
    }
}

impl Drop for VaultProtocol {
    fn drop(&mut self) {
        self.socket.end_session(false);
        self.socket.session_mode.unregister();
        self.socket.parts.vault_sockets.fetch_sub(1, Ordering::Relaxed);
    }
}

impl VaultSocket {
    fn register(self: &Arc<Self>, payload: &str) -> Step {
        if let Err(limited) = self.parts.context.charge_registration(self.key, self.subject.as_ref()) {
            self.send_error("RELAY_RATE_LIMITED", &limited.to_string());
            let is_registered = self.registered().is_some() || self.session_mode.is_registered();
            return if is_registered { Step::Continue } else { Step::Close(TRY_AGAIN.0, TRY_AGAIN.1) };
        }
        let verified = Registration::parse(payload.as_bytes()).and_then(|r| r.verify(time::now()));
        match verified {
            Err(error) => {
                self.refuse(&error);
                Step::Continue
            }
            Ok(verified) => Step::Wait(Box::pin(self.clone().complete_registration(verified))),
        }
    }

    async fn complete_registration(self: Arc<Self>, verified: Verified) {
        let (context, digest) = (&self.parts.context, DigestKey::of_key(&verified.signing_key.0));
        if context.cluster.blocklist().has(digest) {
            self.send_error("RELAY_UNAUTHORIZED", "The operator has blocked this key");
            return self.outbox.turn_away(BLOCKED.0, BLOCKED.1);
        }
        if self.subject.is_none() && self.permit.lock().is_none() {
            let Some(permit) = context.admission.client(self.key, digest) else {
                context.metrics.refusal_log.log(&Limit::AddressConnections, Some(self.key));
                self.send_error("RELAY_RATE_LIMITED", "This key has too many of the connections of its address");
                return self.outbox.turn_away(TRY_AGAIN.0, TRY_AGAIN.1);
            };
            *self.permit.lock() = Some(permit);
        }
        let epoch = match self.parts.vaults.claim(&verified, true).await {
            Ok(epoch) => epoch,
            Err(ClaimError::KeyMismatch) => return self.refuse(&RegistrationError::KeyMismatch),
            Err(ClaimError::NonceReused) => return self.refuse(&RegistrationError::NonceReused),
            Err(ClaimError::Unbound | ClaimError::Unavailable) => return self.outbox.close(TRY_AGAIN.0, TRY_AGAIN.1),
        };
        let before = self.vault.lock().clone();
        if before.as_ref().is_some_and(|vault| *vault != verified.vault_id) {
            self.end_session(true);
        }
        if self.vault.lock().replace(verified.vault_id.clone()).is_none() {
            self.parts.context.metrics.vault.sockets.inc();
        }
        self.refused_at.store(0, Ordering::Relaxed);
        let session = Session {
            number: self.number,
            epoch,
            key: Bytes::copy_from_slice(&verified.signing_key.0),
            outbox: Some(self.outbox.clone()),
            deduplicates: verified.deduplicates,
        };
        self.parts.vaults.open_session(&verified.vault_id, session).await;
        // A block that came meanwhile has not found the session.
        if context.cluster.blocklist().has(digest) {
            self.outbox.close(BLOCKED.0, BLOCKED.1);
        }
        self.send_pending_claims(&verified.vault_id).await;
        // If the socket closed while other nodes were asked, its session was closed before it was opened.
        if self.outbox.is_closed() {
            self.end_session(false);
        }
    }

    /// Sends a newly registered vault its pending pairing claims.
    async fn send_pending_claims(&self, vault: &VaultId) {
        match self.parts.pairing.pending_claims(vault, time::now()).await {
            Ok(claims) => {
                for payload in &claims {
                    self.send(frame::write("pairing_claim", payload, time::now()));
                }
            }
            Err(error) => {
                if let Some(left_out) = log_limiter::once_a_minute("read pairing claims") {
                    tracing::error!(%error, left_out, "could not read a vault's pairing claims; resent when it reconnects");
                }
            }
        }
    }

    /// Answers every heartbeat.
    fn heartbeat(&self, payload: Option<&str>) {
        self.sign_of_life(payload);
        self.send(frame::heartbeat(time::now()));
    }

    /// Counts only if this socket is registered for the vault that a heartbeat's `payload` names, if it names one.
    fn sign_of_life(&self, payload: Option<&str>) {
        if let Some(vault) = &*self.vault.lock()
            && payload.and_then(vault_named).is_none_or(|named| named == vault.as_str())
        {
            self.parts.vaults.with_known(vault.as_str(), |state, context| {
                state.handle_heartbeat(self.number, context.monotonic);
            });
        }
    }

    fn unregister(&self, payload: &str) {
        match self.registered() {
            Some(vault) if vault_named(payload).is_some_and(|named| named == vault.as_str()) => self.end_session(true),
            _ => self.send_error("RELAY_UNAUTHORIZED", "unregister vault_id mismatch"),
        }
    }

    fn pairing_result(self: &Arc<Self>, payload: &str) -> Step {
        let result = match PairingResult::parse(payload.as_bytes()) {
            Ok(result) => result,
            Err(error) => {
                self.send_error("RELAY_INVALID_ENVELOPE", &error.to_string());
                return Step::Continue;
            }
        };
        let socket = self.clone();
        Step::Wait(Box::pin(async move {
            let vault = socket.registered();
            match socket.parts.pairing.resolve_claim(vault.as_ref(), &result, time::now()).await {
                Ok(status) => {
                    let ack = frame::object(&[("claim_id", &result.claim_id), ("status", status)]);
                    socket.send(frame::write("ack", &ack, time::now()));
                }
                Err(error) => socket.send_error(error.code(), &error.to_string()),
            }
        }))
    }

    /// The vault for which this socket is registered; `None` once another key owns the name.
    fn registered(&self) -> Option<VaultId> {
        let vault = self.vault.lock().clone()?;
        let is_registered = self.parts.vaults.with_known(vault.as_str(), |state, _| state.is_registered(self.number));
        (is_registered == Some(true)).then_some(vault)
    }

    /// Ends this socket's registration.
    fn end_session(&self, permanent: bool) {
        let Some(vault) = self.vault.lock().take() else { return };
        self.parts.context.metrics.vault.sockets.dec();
        self.parts
            .vaults
            .with_known(vault.as_str(), |state, context| state.handle_session_closed(self.number, permanent, context));
    }

    /// The step of a socket that is not registered.
    fn tick_unregistered(&self, now: Millis) -> Step {
        let refused_at = Millis(self.refused_at.load(Ordering::Relaxed));
        let is_retry_due = refused_at > Millis::default() && refused_at.plus(REFUSED_PAUSE) <= now;
        if is_retry_due && !self.session_mode.is_registered() {
            return Step::Close(TRY_AGAIN.0, TRY_AGAIN.1);
        }
        close_if(self.parts.context.evicts_vaults())
    }

    /// Refuses a registration.
    fn refuse(&self, error: &RegistrationError) {
        self.refused_at.store(time::monotonic().0.max(1), Ordering::Relaxed);
        self.send_error(error.code(), &error.to_string());
    }

    fn send_error(&self, code: &'static str, message: &str) {
        self.parts.context.metrics.vault.error(code);
        self.send(frame::error(code, message, None, time::now()));
    }

    fn send(&self, text: Utf8Bytes) {
        // A refused frame means that the socket is closing.
        let _ = self.outbox.text(text);
    }
}

/// Closes the socket if this node drains and has to send the vault to another one.
fn close_if(is_evicted: bool) -> Step {
    if is_evicted { Step::Close(RESTART.0, RESTART.1) } else { Step::Continue }
}

fn vault_named(payload: &str) -> Option<String> {
    Some(Fields::parse(payload.as_bytes())?.text("vault_id")?.into_owned())
}

#[cfg(test)]
mod tests;
