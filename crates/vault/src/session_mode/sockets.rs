//! Handles the frames of agents and vaults in session mode.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::value::RawValue;

use crate::refusal::Refusal as RequestRefusal;
use waystation_domain::address::AddressKey;
use waystation_domain::ids::VaultId;
use waystation_observe::metrics::count;
use waystation_platform::time;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::protocol::Step;
use waystation_security::subject::Subject;
use waystation_wire::dcp::fields;
use waystation_wire::dcp::frame::Frame;
use waystation_wire::dcp::session::{self, Pair, SessionId};

use super::refusal::{NoSession, Refusal, rate_limited};
use super::service::SessionMode;
use super::table::{reason, send};

impl SessionMode {
    fn send_error(&self, outbox: &Outbox, code: &'static str, message: &str, about: Option<(&str, &str)>) {
        self.context.metrics.vault.error(code);
        send(outbox, session::error(code, message, about));
    }

    fn refuse(&self, outbox: &Outbox, refusal: &Refusal, vault: &str) {
        self.context.metrics.vault.error(refusal.code());
        send(outbox, refusal.frame(vault));
    }
}

/// The session of an agent's socket.
pub struct AgentSession {
    mode: Arc<SessionMode>,
    outbox: Outbox,
    /// The session that the agent has last opened, unless it has ended it.
    id: Option<SessionId>,
}

impl AgentSession {
    pub fn new(mode: &Arc<SessionMode>, outbox: &Outbox) -> Self {
        Self { mode: mode.clone(), outbox: outbox.clone(), id: None }
    }

    /// Handles `{"type":"pair","vault_id":…,"token":…}`; `text` is the whole frame.
    pub fn pair(&mut self, text: &[u8], address: AddressKey) {
        let mode = &self.mode;
        let outbox = &self.outbox;
        let pair = match Pair::parse(text) {
            Ok(pair) => pair,
            Err(error) => return mode.send_error(outbox, "RELAY_INVALID_ENVELOPE", &error.to_string(), None),
        };
        if self.is_open() {
            let message = "This connection has a session already: close it first";
            return mode.send_error(outbox, "RELAY_INVALID_ENVELOPE", message, None);
        }
        if let Err(refusal) = mode.check_name(&pair.vault_id, address) {
            count(&mode.context.metrics.vault.pairs, refusal.label());
            return mode.refuse(outbox, &refusal, &pair.vault_id);
        }
        let session = SessionId(rand::random());
        mode.with(|table, context| table.agents.begin(session, &pair.vault_id, &pair.token, outbox, context));
        self.id = Some(session);
    }

    /// Whether the agent has opened a session and not ended it. The vault may have ended it.
    pub fn was_opened(&self) -> bool {
        self.id.is_some()
    }

    /// Whether the agent has an open session or a pending pair.
    fn is_open(&self) -> bool {
        self.id.is_some_and(|id| self.mode.with(|table, _| table.agents.has(id)))
    }

    /// Whether the agent has a pending pair, which may time out.
    pub fn is_pairing(&self) -> bool {
        self.id.is_some_and(|id| self.mode.with(|table, _| table.agents.is_pending(id)))
    }

    /// Returns how much longer the vault's last frame keeps the socket from being idle. The edge sees only the frames
    /// that the agent sends, and an agent that listens to a busy vault is not idle.
    pub fn in_use_for(&self) -> Option<Duration> {
        let id = self.id?;
        let silence = self.mode.with(|table, context| table.agents.vault_silence(id, context.now))?;
        self.mode.context.idle_timeout.checked_sub(silence).filter(|left| !left.is_zero())
    }

    /// Whether session mode is on and `kind` is one of its frames, other than `pair`.
    pub fn accepts(&self, kind: &str) -> bool {
        self.mode.context.settings.session_mode && matches!(kind, "message" | "close" | "ping")
    }

    /// Handles a frame of an accepted kind. The frame may omit the session id. A message counts against the rate
    /// limit of `subject`, the user whose token the agent has.
    pub fn handle_frame(&mut self, frame: &Frame<'_>, subject: Option<&Subject>, address: AddressKey) {
        if frame.kind == "ping" {
            return send(&self.outbox, session::heartbeat(time::now()));
        }
        let named = frame.session_id.map(SessionId::read);
        let Some(id) = self.id.filter(|id| named.is_none_or(|named| named == Some(*id))) else {
            return self.mode.send_error(&self.outbox, NoSession::CODE, &NoSession.to_string(), None);
        };
        if frame.kind == "close" {
            return self.close(reason::BY_AGENT);
        }
        let context = &self.mode.context;
        if let Some(Err(limited)) = subject.map(|subject| context.charge_subject(subject, address)) {
            let refusal = RequestRefusal::SubjectLimit(limited.retry_after);
            return send(&self.outbox, rate_limited(id, &refusal, &context.metrics));
        }
        let message = session::message(&id, frame.payload.map_or("null", RawValue::get));
        if let Err(error) = self.mode.with(|table, context| table.agents.message(id, message, context)) {
            let about = id.to_string();
            self.mode.send_error(&self.outbox, NoSession::CODE, &error.to_string(), Some(("session_id", &about)));
        }
    }

    /// Gives up a pair that the vault has not answered in time.
    pub fn expire_pair(&self) {
        if let Some(id) = self.id {
            self.mode.with(|table, context| table.agents.expire(id, context));
        }
    }

    /// Ends the agent's session, if it has one; `reason` is the reason for the vault.
    pub fn close(&mut self, reason: &'static str) {
        if let Some(id) = self.id.take() {
            self.mode.with(|table, context| table.agents.close(id, reason, context));
        }
    }
}

/// The registration of a vault's socket, and its sessions.
pub struct VaultRegistration {
    mode: Arc<SessionMode>,
    outbox: Outbox,
    /// The number of the socket.
    socket: u64,
    /// Whether the vault has ever tried to register in session mode.
    was_tried: AtomicBool,
}

impl VaultRegistration {
    pub fn new(mode: &Arc<SessionMode>, socket: u64, outbox: &Outbox) -> Arc<Self> {
        Arc::new(Self { mode: mode.clone(), outbox: outbox.clone(), socket, was_tried: AtomicBool::default() })
    }

    /// Handles `{"type":"register","vault_id":…}`, a registration without a key.
    pub fn register(self: &Arc<Self>, vault: &RawValue, address: AddressKey) -> Step {
        let Some(vault) = fields::text(vault).filter(|vault| !vault.is_empty()) else {
            self.mode.send_error(&self.outbox, "RELAY_INVALID_ENVELOPE", "Missing vault_id", None);
            return Step::Continue;
        };
        if let Err(refusal) = self.mode.check_name(&vault, address) {
            self.mode.refuse(&self.outbox, &refusal, &vault);
            return Step::Continue;
        }
        let vault = VaultId::from(&*vault);
        self.was_tried.store(true, Ordering::Relaxed);
        self.mode.with(|table, context| {
            table.vaults.begin_registration(self.socket, &vault, &self.outbox, context);
        });
        Step::Wait(Box::pin(self.clone().complete_registration(vault)))
    }

    async fn complete_registration(self: Arc<Self>, vault: VaultId) {
        let mode = &self.mode;
        match self.take_name(&vault).await {
            Ok(()) => {}
            // A key owns the name: ends this registration and all others of that name without a key.
            Err(Refusal::HasKey) => mode.with(|table, context| table.vaults.key_bound(vault.as_str(), context)),
            Err(refusal) => {
                if !self.is_registered() {
                    self.unregister();
                }
                mode.refuse(&self.outbox, &refusal, vault.as_str());
            }
        }
        // If the socket closed while other nodes were asked, its registration was ended before it was complete.
        if self.outbox.is_closed() {
            self.unregister();
        }
    }

    async fn take_name(&self, vault: &VaultId) -> Result<(), Refusal> {
        self.mode.await_name(vault, self.socket).await?;
        let epoch = self.mode.new_epoch(vault).await?;
        self.mode.with(|table, context| {
            // Another client may have waited for the name too.
            if table.vaults.probe_rivals(vault.as_str(), Some(self.socket)) {
                return Err(Refusal::InUse);
            }
            table.vaults.complete_registration(self.socket, epoch, context);
            Ok(())
        })
    }

    /// Whether session mode is on and `kind` is one of its frames, other than `register`.
    pub fn accepts(&self, kind: &str) -> bool {
        self.mode.context.settings.session_mode
            && matches!(kind, "pair_accept" | "pair_refuse" | "message" | "close" | "ping")
    }

    /// Handles a frame of an accepted kind; `text` is the whole frame.
    pub fn handle_frame(&self, frame: &Frame<'_>, text: &[u8]) {
        let mode = &self.mode;
        let outbox = &self.outbox;
        let socket = self.socket;
        if frame.kind == "ping" {
            return send(outbox, session::heartbeat(time::now()));
        }
        let Some(id) = frame.session_id.and_then(SessionId::read) else {
            return mode.send_error(outbox, "RELAY_INVALID_ENVELOPE", "Missing session_id", None);
        };
        let done = match &*frame.kind {
            "pair_accept" => mode.with(|table, context| table.vaults.accept(socket, id, context)),
            "pair_refuse" => {
                let reason = session::refusal_reason(text);
                mode.with(|table, context| table.vaults.refuse(socket, id, reason, context))
            }
            "message" => {
                let message = session::message(&id, frame.payload.map_or("null", RawValue::get));
                mode.with(|table, context| table.vaults.message(socket, id, message, context))
            }
            _ => mode.with(|table, context| table.vaults.close(socket, id, context)),
        };
        if let Err(error) = done {
            mode.send_error(outbox, NoSession::CODE, &error.to_string(), Some(("session_id", &id.to_string())));
        }
    }

    /// Whether the socket is registered in session mode.
    pub fn is_registered(&self) -> bool {
        self.was_tried.load(Ordering::Relaxed) && self.mode.with(|table, _| table.vaults.is_registered(self.socket))
    }

    /// Ends the registration and all sessions of the socket.
    pub fn unregister(&self) {
        if self.was_tried.load(Ordering::Relaxed) {
            self.mode.with(|table, context| table.vaults.unregister(self.socket, reason::VAULT_GONE, context));
        }
    }
}
