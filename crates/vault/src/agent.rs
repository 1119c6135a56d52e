//! The protocol of an agent's socket, `/ws-client`: reads requests and sends their outcomes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_domain::address::AddressKey;
use waystation_domain::clock::Millis;
use waystation_platform::time;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::{Incoming, Priority, Protocol, Rest, Step};
use waystation_security::subject::Subject;
use waystation_wire::dcp::envelope::{RecordId, Unchecked};
use waystation_wire::dcp::frame::{self, Frame};
use waystation_wire::dcp::{overload, session, usual};

use super::record::{NewRequest, Submitter};
use super::refusal::{Refusal, whole_seconds};
use super::service::VaultService;
use super::session_mode::{AgentSession, reason};
use super::span;
use super::tickets::Tickets;
use super::vaults::Vaults;
use super::waiter::{AgentSocket, Closing, PendingRequest, RESTART, Waiter};

/// How long a draining node waits for a gap between the requests of a busy socket before it pauses reading to make one.
const BUSY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long reading is paused, so that the requests already read can be answered.
const PAUSE: Duration = Duration::from_secs(1);

/// The least time between the starts of two pauses, if the first one did not lead to a close.
const PAUSE_INTERVAL: Duration = Duration::from_secs(10);

/// The protocol of an agent's socket.
pub struct AgentProtocol {
    vaults: Arc<Vaults>,
    socket: Arc<AgentSocket>,
    submitter: Submitter,
    key: AddressKey,
    subject: Option<Subject>,
    session: AgentSession,
    /// Whether a request has arrived since the last tick.
    has_new_request: bool,
    /// When the next pause may begin, by the monotonic clock.
    next_pause: Millis,
}

impl AgentProtocol {
    /// Creates the protocol for an agent at that address, which writes to `outbox`.
    #[must_use]
    pub fn new(service: VaultService, address: IpAddr, subject: Option<Subject>, outbox: Outbox) -> Self {
        let vaults = service.parts.vaults.clone();
        let session = AgentSession::new(&service.parts.session_mode, &outbox);
        let socket = Arc::new(AgentSocket::new(outbox));
        vaults.context.metrics.vault.agent_sockets.inc();
        let submitter = Submitter { address, token: None };
        let key = AddressKey::from(address);
        Self { vaults, socket, submitter, key, subject, session, has_new_request: false, next_pause: Millis::default() }
    }

    /// Submits the request whose envelope has this text and these members. `id_of` computes its id.
    fn request(&mut self, payload: &str, unchecked: Option<Unchecked<'_>>, id_of: fn(&str) -> RecordId) {
        self.has_new_request = true;
        let now = time::now();
        let Some(unchecked) = unchecked else {
            return self.send_error("RELAY_INVALID_ENVELOPE", "Missing version", None);
        };
        // Kept for the error message, because `check` consumes the envelope.
        let named = unchecked.request_id();
        let envelope = match unchecked.check(now) {
            Ok(envelope) => envelope,
            Err(error) => return self.send_error(error.code(), &error.to_string(), named.as_deref()),
        };
        if let Err(refusal) = self.charge() {
            return self.send_error(refusal.code(), &refusal.to_string(), Some(&envelope.request_id));
        }
        let new = NewRequest {
            id: id_of(payload),
            request: (&*envelope.request_id).into(),
            frame: frame::write("request", payload, now),
            expires: envelope.expires,
            submitter: self.submitter,
            tickets: Tickets::issue(envelope.is_repeatable),
            waiter: Waiter::Socket(PendingRequest::new(&self.socket)),
            span: span::request(),
        };
        self.vaults.submit(&envelope.vault_id, new, now);
    }

    /// Charges one request to the subject of the agent's token, or else to its address.
    fn charge(&self) -> Result<(), Refusal> {
        let context = &self.vaults.context;
        let Some(subject) = &self.subject else {
            return context.charge(self.key).map_err(|limited| Refusal::AddressLimit(limited.retry_after));
        };
        context.charge_subject(subject, self.key).map_err(|limited| Refusal::SubjectLimit(limited.retry_after))
    }

    /// The step after a request. The agent may never leave a gap between requests, so a draining node stops reading for
    /// [`PAUSE`] now and then: the socket closes once everything read is answered. If that takes longer, reading
    /// resumes.
    fn pause(&mut self) -> Step {
        if !self.socket.closes_when(Closing::WhenIdle) || time::monotonic() < self.next_pause {
            return Step::Continue;
        }
        self.next_pause = time::monotonic().plus(PAUSE_INTERVAL);
        Step::Wait(Box::pin(tokio::time::sleep(PAUSE)))
    }

    /// Sends an error frame. An error without a request id is not sent while requests are pending, because the shipped
    /// client would fail all of them.
    fn send_error(&self, code: &'static str, message: &str, request: Option<&str>) {
        let metrics = &self.vaults.context.metrics.vault;
        metrics.error(code);
        if request.is_none() {
            metrics.malformed.inc();
            if self.socket.pending() > 0 {
                return;
            }
        }
        self.send(frame::error(code, message, request, time::now()));
    }

    fn send(&self, text: Utf8Bytes) {
        // A refused frame means that the socket is closing.
        let _ = self.socket.outbox.text(text);
    }
}

impl Protocol for AgentProtocol {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        if let Some(usual::Request { payload, envelope }) = message.text().and_then(usual::Request::parse) {
            self.request(payload, Some(envelope), RecordId::of_compact);
            return self.pause();
        }
        let Some(frame) = Frame::parse(message.bytes()) else {
            self.send_error("RELAY_INVALID_ENVELOPE", "Invalid message format", None);
            return Step::Continue;
        };
        match (&*frame.kind, frame.payload) {
            ("request", Some(payload)) => {
                self.request(payload.get(), Unchecked::parse(payload.get().as_bytes()), RecordId::of);
                return self.pause();
            }
            ("request", None) => self.send_error("RELAY_INVALID_ENVELOPE", "Invalid message format", None),
            ("pair", None) => self.session.pair(message.bytes(), self.key),
            ("heartbeat", None) if self.session.was_opened() => self.send(session::heartbeat(time::now())),
            ("heartbeat", _) => self.send(frame::heartbeat(time::now())),
            (kind, _) if self.session.accepts(kind) => {
                self.session.handle_frame(&frame, self.subject.as_ref(), self.key)
            }
            (kind, _) => {
                let kind: String = kind.chars().take(64).collect();
                self.send_error("RELAY_INVALID_ENVELOPE", &format!("Unknown message type: {kind}"), None);
            }
        }
        Step::Continue
    }

    fn priority(&mut self, message: Incoming<'_>) -> Priority {
        if message.bytes().starts_with(br#"{"type":"request","#) {
            return Priority::Refusable;
        }
        match Frame::parse(message.bytes()).map(|frame| frame.kind).as_deref() {
            Some("request") => Priority::Refusable,
            Some("heartbeat") => Priority::Completes,
            _ => Priority::Deferrable,
        }
    }

    fn on_excess(&mut self, message: Incoming<'_>, retry_after: Duration) -> Step {
        let envelope = message.text().and_then(usual::Request::parse).map(|request| request.envelope).or_else(|| {
            let frame = Frame::parse(message.bytes()).filter(|frame| frame.kind == "request")?;
            Unchecked::parse(frame.payload?.get().as_bytes())
        });
        let Some(request) = envelope.and_then(|envelope| envelope.request_id()) else {
            return self.on_message(message);
        };
        self.has_new_request = true;
        let text = overload::message(whole_seconds(retry_after));
        self.send_error("RELAY_RATE_LIMITED", &text, Some(&request));
        Step::Continue
    }

    fn on_tick(&mut self) -> Step {
        self.session.expire_pair();
        let has_new_request = std::mem::take(&mut self.has_new_request);
        let closing = match self.vaults.context.draining_for() {
            None => Closing::Never,
            // An agent that has been silent since the last tick is unlikely to send a request just now.
            Some(_) if !has_new_request && !self.socket.is_awaited() => return Step::Close(RESTART.0, RESTART.1),
            Some(time) if time < BUSY_TIMEOUT => Closing::AfterLoneRequest,
            Some(_) => Closing::WhenIdle,
        };
        self.socket.close_when(closing);
        Step::Continue
    }

    fn rest(&self) -> Option<Rest> {
        let may_rest = self.socket.closes_when(Closing::Never) && !self.session.is_pairing();
        may_rest.then(|| self.vaults.context.alarm.rest(self.session.in_use_for().unwrap_or(Duration::MAX)))
    }

    fn in_use(&self) -> bool {
        self.socket.pending() > 0 || self.session.is_pairing() || self.session.in_use_for().is_some()
    }
}

impl Drop for AgentProtocol {
    fn drop(&mut self) {
        self.session.close(reason::AGENT_GONE);
        self.vaults.context.metrics.vault.agent_sockets.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};
    use waystation_runtime::outbox::{Next, Outgoing};

    #[tokio::test]
    async fn an_overloaded_node_refuses_only_requests_and_says_when_to_retry() {
        let (service, outbox) = (VaultService::alone(), Outbox::new(1 << 20));
        let mut agent = AgentProtocol::new(service.clone(), [127, 0, 0, 1].into(), None, outbox.clone());
        let usual = concat!(
            r#"{"type":"request","payload":{"version":"1","vault_id":"v","request_id":"r","action_type":"read","#,
            r#""encrypted_payload":"q","expires_at":"2026-01-02T03:09:06.000Z"},"timestamp":"t"}"#
        );
        let refusal = r#"LIMITED","message":"The relay is overloaded. Try again in 2 seconds.","request_id":"r""#;
        for (message, priority, expected) in [
            (usual, Priority::Refusable, refusal),
            (&usual.replace(',', ", "), Priority::Refusable, refusal),
            (r#"{"type":"request","payload":{}}"#, Priority::Refusable, "Missing version"),
            (r#"{"type":"heartbeat"}"#, Priority::Completes, "heartbeat"),
            ("?", Priority::Deferrable, "Invalid message format"),
        ] {
            assert_eq!(agent.priority(Incoming::Text(message)), priority);
            agent.on_excess(Incoming::Text(message), Duration::from_millis(1500));
            let next = outbox.poll_next(&mut Context::from_waker(Waker::noop()));
            assert!(
                matches!(&next, Poll::Ready(Next::Write(Outgoing::Text(text))) if text.contains(expected)),
                "{next:?}"
            );
        }
        assert_eq!(service.tracked_vaults(), 0);
    }
}
