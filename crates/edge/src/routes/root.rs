//! `/`, `/ws/` and `/ws-client/`: WebSockets whose first message decides which protocol they speak.

use std::task::Context;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use http::header::UPGRADE;

use super::websocket::{self, Client};
use super::{ServiceGate, Services, welcome};
use waystation_config::Service;
use waystation_mailbox::{MailboxProtocol, MailboxService, OVERSIZE_FACTOR};
use waystation_runtime::protocol::{Incoming, Priority, Protocol, Rest, Step};
use waystation_vault::{AgentProtocol, Role, VaultProtocol, VaultService};

/// The start of a libp2p peer's first message. The TLS port has passed peers on before, unless libp2p is disabled.
const LIBP2P_NEGOTIATION: &[u8] = b"\x13/multistream/";

/// Upgrades a WebSocket handshake. Of all other requests, those of browsers for `/` get a page, and the rest 404.
pub async fn socket(State(services): State<Services>, request: Request) -> Response {
    if !request.headers().contains_key(UPGRADE) {
        return welcome::page_or_not_found(&services.gate, &request);
    }
    if let Some(refusal) = services.gate.refusal_of_any_socket() {
        return refusal;
    }
    let gate = services.gate.clone();
    let vault = services.vault.clone();
    let mailbox = services.mailbox.clone();
    let limit = services.edge.settings.max_message_size;
    websocket::open_in_service(&services, &[Service::Vault, Service::Mailbox], request, move |client| {
        Box::new(RootProtocol::Undecided(Undecided { gate, vault, mailbox, client, limit }))
    })
    .await
}

/// A connection before and after its first message has decided which protocol it speaks.
enum RootProtocol {
    Undecided(Undecided),
    Chosen(Box<dyn Protocol>),
}

/// The parts needed to start any of the protocols.
struct Undecided {
    gate: ServiceGate,
    vault: VaultService,
    mailbox: MailboxService,
    client: Client,
    /// Longest message, in bytes, of protocols that set no limit of their own.
    limit: usize,
}

impl Undecided {
    /// Returns the protocol of the first message, or the next step if the message belongs to none that is served.
    fn choose(&self, message: Incoming<'_>) -> Result<Box<dyn Protocol>, Step> {
        let address = self.client.address;
        let subject = self.client.subject.clone();
        let outbox = self.client.outbox.clone();
        if message.bytes().starts_with(LIBP2P_NEGOTIATION) {
            self.gate.admit(Service::P2p, &outbox)?;
        }
        let service = if MailboxProtocol::is_spoken(message) { Service::Mailbox } else { Service::Vault };
        self.gate.admit(service, &outbox)?;
        let unlisted = self.client.grant.as_ref().and_then(|grant| grant.choose(service));
        if let Some(denial) =
            self.client.denial.as_ref().or(unlisted.as_ref()).filter(|denial| denial.applies_to(service))
        {
            return Ok(denial.close(&[service], &outbox));
        }
        if service == Service::Mailbox {
            return Ok(Box::new(self.mailbox.protocol(address, subject, outbox)));
        }
        if message.bytes().len() > self.limit {
            return Err(Step::Close(1009, "message too big"));
        }
        match self.vault.role_of(message.bytes()) {
            Role::Vault => Ok(Box::new(VaultProtocol::new(self.vault.clone(), address, subject, outbox, self.limit))),
            Role::Agent => Ok(Box::new(AgentProtocol::new(self.vault.clone(), address, subject, outbox))),
            Role::Unknown(answer) => {
                // Pushing fails only when the socket is being closed.
                let _ = outbox.text(answer);
                Err(Step::Continue)
            }
        }
    }
}

impl Protocol for RootProtocol {
    fn on_message(&mut self, message: Incoming<'_>) -> Step {
        let chosen = match self {
            Self::Chosen(protocol) => return protocol.on_message(message),
            Self::Undecided(undecided) => undecided.choose(message),
        };
        match chosen {
            Ok(chosen) => *self = Self::Chosen(chosen),
            Err(step) => return step,
        }
        self.on_message(message)
    }

    fn priority(&mut self, message: Incoming<'_>) -> Priority {
        if let Self::Chosen(protocol) = self { protocol.priority(message) } else { Priority::Deferrable }
    }

    fn on_excess(&mut self, message: Incoming<'_>, retry_after: Duration) -> Step {
        match self {
            Self::Chosen(protocol) => protocol.on_excess(message, retry_after),
            Self::Undecided(_) => self.on_message(message),
        }
    }

    fn on_late_message(&mut self, message: Incoming<'_>) -> Step {
        if let Self::Chosen(protocol) = self { protocol.on_late_message(message) } else { Step::Continue }
    }

    fn proceed(&mut self, context: &mut Context<'_>) {
        if let Self::Chosen(protocol) = self {
            protocol.proceed(context);
        }
    }

    fn on_ping(&mut self) {
        if let Self::Chosen(protocol) = self {
            protocol.on_ping();
        }
    }

    fn on_transfer(&mut self) {
        if let Self::Chosen(protocol) = self {
            protocol.on_transfer();
        }
    }

    fn on_tick(&mut self) -> Step {
        match self {
            Self::Chosen(protocol) => protocol.on_tick(),
            Self::Undecided(undecided) if undecided.vault.is_draining() => Step::Close(1012, "service restart"),
            Self::Undecided(_) => Step::Continue,
        }
    }

    fn rest(&self) -> Option<Rest> {
        match self {
            Self::Chosen(protocol) => protocol.rest(),
            Self::Undecided(undecided) => Some(undecided.vault.rest(Duration::MAX)),
        }
    }

    fn message_limit(&self, configured: usize) -> usize {
        match self {
            Self::Chosen(protocol) => protocol.message_limit(configured),
            Self::Undecided(_) => configured.saturating_mul(OVERSIZE_FACTOR),
        }
    }

    fn in_use(&self) -> bool {
        matches!(self, Self::Chosen(protocol) if protocol.in_use())
    }
}
