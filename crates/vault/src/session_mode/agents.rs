//! The agents' side of session mode: the session endpoints at agents' sockets, at most one per socket.

use std::collections::HashMap;
use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, VaultId};
use waystation_observe::metrics::count;
use waystation_runtime::outbox::Outbox;
use waystation_wire::dcp::session::{self, SessionId};

use super::messages::{Outcome, SessionMessage, Side};
use super::refusal::{NoSession, Refusal};
use super::sequence::SequenceNumbers;
use super::table::{Context, Effect, reason, send};

/// How long an agent waits for the vault to accept or refuse.
pub const PAIR_TIMEOUT: Duration = Duration::from_secs(30);

/// The agents' session endpoints. A session id is enough to find one, because only the socket that asked for the
/// session knows the id.
#[derive(Debug, Default)]
pub struct AgentEndpoints {
    endpoints: HashMap<SessionId, Endpoint>,
}

/// The agent's endpoint of a session.
#[derive(Debug)]
struct Endpoint {
    outbox: Outbox,
    vault: VaultId,
    stage: Stage,
    sequence: SequenceNumbers,
    /// When the vault accepted the pair or last sent a message, by the monotonic clock.
    heard_at: Millis,
}

/// The progress of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// The vault's node is being looked up.
    Looking(PendingPair),
    /// The vault's node has been asked to pair.
    Asked(NodeRun, PendingPair),
    /// The vault on that node has accepted.
    Open(NodeRun),
}

/// The state of a pending pair.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PendingPair {
    token: String,
    until: Millis,
    /// Whether a node has already replied that the vault is not there.
    is_retry: bool,
}

impl AgentEndpoints {
    /// An agent asks to pair: looks up the vault's node. `session` is random, and the vault decides by `token`.
    pub fn begin(&mut self, session: SessionId, vault: &str, token: &str, outbox: &Outbox, context: &mut Context<'_>) {
        let vault = VaultId::from(vault);
        let pending = PendingPair { token: token.to_owned(), until: context.now.plus(PAIR_TIMEOUT), is_retry: false };
        let endpoint = Endpoint {
            outbox: outbox.clone(),
            vault: vault.clone(),
            stage: Stage::Looking(pending),
            sequence: SequenceNumbers::default(),
            heard_at: context.now,
        };
        self.endpoints.insert(session, endpoint);
        context.effects.push_back(Effect::LocateVault { session, vault, anew: false });
    }

    /// Whether the session is pending or open.
    pub fn has(&self, session: SessionId) -> bool {
        self.endpoints.contains_key(&session)
    }

    /// Handles the result of the lookup: the vault's node, or why the pair is refused.
    pub fn located(&mut self, id: SessionId, found: Result<NodeRun, Refusal>, context: &mut Context<'_>) {
        let Some(endpoint) = self.endpoints.get_mut(&id) else { return };
        let Stage::Looking(pending) = &endpoint.stage else { return };
        match found {
            Err(refusal) => self.give_up(id, &refusal, context),
            Ok(node) => {
                let message =
                    SessionMessage::Open { session: id, vault: endpoint.vault.clone(), token: pending.token.clone() };
                endpoint.stage = Stage::Asked(node.clone(), pending.clone());
                context.send(&node, message);
            }
        }
    }

    /// Handles the outcome of a pair, from the vault or its node.
    pub fn verdict(&mut self, from: &NodeRun, id: SessionId, outcome: Outcome, context: &mut Context<'_>) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|endpoint| endpoint.node() == Some(from)) else {
            // The agent has given up.
            return context.close(from, id, Side::Vault, reason::AGENT_GONE);
        };
        let Stage::Asked(_, pending) = &endpoint.stage else { return };
        match outcome {
            Outcome::Accepted => {
                endpoint.stage = Stage::Open(from.clone());
                endpoint.heard_at = context.now;
                send(&endpoint.outbox, session::paired(&id, endpoint.vault.as_str()));
                count(&context.metrics.vault.pairs, "accepted");
                context.metrics.vault.sessions.inc();
            }
            Outcome::NotHere if !pending.is_retry => {
                endpoint.stage = Stage::Looking(PendingPair { is_retry: true, ..pending.clone() });
                context.effects.push_back(Effect::LocateVault {
                    session: id,
                    vault: endpoint.vault.clone(),
                    anew: true,
                });
            }
            Outcome::NotHere => {
                let refusal = Refusal::NotConnected(endpoint.vault.clone());
                self.give_up(id, &refusal, context);
            }
            Outcome::Full => {
                let refusal = Refusal::Full(endpoint.vault.clone());
                self.give_up(id, &refusal, context);
            }
            Outcome::Refused(reason) => self.give_up(id, &Refusal::Refused(reason), context),
        }
    }

    /// The agent sends a message; `frame` is the frame for the vault. Fails if the session is not open.
    pub fn message(&mut self, id: SessionId, frame: Utf8Bytes, context: &mut Context<'_>) -> Result<(), NoSession> {
        let endpoint = self.endpoints.get_mut(&id).ok_or(NoSession)?;
        let Stage::Open(node) = &endpoint.stage else { return Err(NoSession) };
        let seq = endpoint.sequence.send();
        context.send(node, SessionMessage::Data { session: id, to: Side::Vault, seq, frame });
        Ok(())
    }

    /// The agent ends its session or pair; `reason` is the reason for the vault.
    pub fn close(&mut self, id: SessionId, reason: &'static str, context: &mut Context<'_>) {
        if let Some(endpoint) = self.remove(id, context) {
            if !endpoint.is_open() {
                count(&context.metrics.vault.pairs, "withdrawn");
            }
            if let Some(node) = endpoint.node() {
                context.close(node, id, Side::Vault, reason);
            }
        }
    }

    /// Whether the vault has yet to answer this pair.
    pub fn is_pending(&self, id: SessionId) -> bool {
        self.endpoints.get(&id).is_some_and(|endpoint| !endpoint.is_open())
    }

    /// Returns how long the vault has sent nothing in this session; `None` if the session is not open.
    pub fn vault_silence(&self, id: SessionId, now: Millis) -> Option<Duration> {
        self.endpoints.get(&id).filter(|endpoint| endpoint.is_open()).map(|endpoint| now.since(endpoint.heard_at))
    }

    /// Gives up a pair that the vault has not answered within [`PAIR_TIMEOUT`].
    pub fn expire(&mut self, id: SessionId, context: &mut Context<'_>) {
        let Some(endpoint) = self.endpoints.get(&id) else { return };
        let node = match &endpoint.stage {
            Stage::Looking(pending) if pending.until <= context.now => None,
            Stage::Asked(node, pending) if pending.until <= context.now => Some(node.clone()),
            _ => return,
        };
        self.give_up(id, &Refusal::Timeout, context);
        if let Some(node) = node {
            context.close(&node, id, Side::Vault, reason::TIMEOUT);
        }
    }

    /// Handles a message from the vault.
    pub fn receive(&mut self, from: &NodeRun, id: SessionId, seq: u64, frame: Utf8Bytes, context: &mut Context<'_>) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|endpoint| endpoint.node() == Some(from)) else {
            return context.close(from, id, Side::Vault, reason::AGENT_GONE);
        };
        if !endpoint.is_open() || !endpoint.sequence.receive(seq) {
            return self.interrupt(id, context);
        }
        endpoint.heard_at = context.now;
        send(&endpoint.outbox, frame);
    }

    /// The vault's endpoint has ended.
    pub fn closed(&mut self, from: &NodeRun, id: SessionId, reason: &str, context: &mut Context<'_>) {
        if self.endpoints.get(&id).is_some_and(|endpoint| endpoint.node() == Some(from)) {
            self.end_session(id, reason, context);
        }
    }

    /// Compares this endpoint with the state that the vault's endpoint reports.
    pub fn reconcile(&mut self, from: &NodeRun, id: SessionId, sent: u64, open: bool, context: &mut Context<'_>) {
        match self.endpoints.get(&id).filter(|endpoint| endpoint.node() == Some(from)) {
            None => context.close(from, id, Side::Vault, reason::AGENT_GONE),
            Some(endpoint) if endpoint.sequence.has_received(sent) && endpoint.is_open() == open => {}
            Some(_) => self.interrupt(id, context),
        }
    }

    /// Ends a session because a message between its endpoints was lost.
    pub fn interrupt(&mut self, id: SessionId, context: &mut Context<'_>) {
        if let Some(node) = self.end_session(id, reason::INTERRUPTED, context) {
            context.close(&node, id, Side::Vault, reason::INTERRUPTED);
        }
    }

    /// The state of each endpoint here, for the other endpoint, of sessions with a vault on `node`.
    pub fn states(&self, node: &NodeRun) -> impl Iterator<Item = SessionMessage> {
        self.endpoints.iter().filter(move |(_, endpoint)| endpoint.node() == Some(node)).map(|(session, endpoint)| {
            let sent = endpoint.sequence.sent();
            let open = endpoint.is_open();
            SessionMessage::Sync { session: *session, to: Side::Vault, sent, open }
        })
    }

    /// Ends all sessions whose vault was on `node`.
    pub fn node_lost(&mut self, node: &NodeRun, context: &mut Context<'_>) {
        let lost: Vec<_> =
            self.endpoints.iter().filter(|(_, endpoint)| endpoint.node() == Some(node)).map(|(id, _)| *id).collect();
        for id in lost {
            self.end_session(id, reason::NODE_LOST, context);
        }
    }

    /// Ends a session or a pending pair, and tells the agent why. Returns the node of the other endpoint.
    fn end_session(&mut self, id: SessionId, reason: &str, context: &mut Context<'_>) -> Option<NodeRun> {
        let endpoint = self.endpoints.get(&id)?;
        let node = endpoint.node().cloned();
        if endpoint.is_open() {
            send(&endpoint.outbox, session::closed(&id, reason));
            self.remove(id, context);
        } else {
            let refusal = Refusal::NotConnected(endpoint.vault.clone());
            self.give_up(id, &refusal, context);
        }
        node
    }

    /// Refuses a pending pair, and tells the agent why.
    pub fn give_up(&mut self, id: SessionId, refusal: &Refusal, context: &mut Context<'_>) {
        if let Some(endpoint) = self.remove(id, context) {
            count(&context.metrics.vault.pairs, refusal.label());
            context.metrics.vault.error(refusal.code());
            send(&endpoint.outbox, refusal.frame(endpoint.vault.as_str()));
        }
    }

    fn remove(&mut self, id: SessionId, context: &mut Context<'_>) -> Option<Endpoint> {
        let endpoint = self.endpoints.remove(&id)?;
        if endpoint.is_open() {
            context.metrics.vault.sessions.dec();
        }
        Some(endpoint)
    }
}

impl Endpoint {
    fn node(&self) -> Option<&NodeRun> {
        match &self.stage {
            Stage::Looking(_) => None,
            Stage::Asked(node, _) | Stage::Open(node) => Some(node),
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open(_))
    }
}
