//! The state machine of session mode on one node: the session endpoints of its vaults and those of its agents.
//!
//! The two sides exchange [`SessionMessage`]s only, which go to another node or straight back to this one. So a session
//! within one node follows the same rules as one between two.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::{NodeRun, VaultId};
use waystation_observe::metrics::Metrics;
use waystation_runtime::outbox::Outbox;
use waystation_wire::dcp::session::SessionId;

use super::agents::AgentEndpoints;
use super::messages::{Outcome, SessionMessage, Side};
use super::refusal::Refusal;
use super::vaults::VaultEndpoints;

/// Most ends of sessions and pairs that are kept for a retry. The links have counted them as dropped.
const MAX_UNSENT: usize = 65_536;

/// Reasons for the end of a session, as clients are told.
pub mod reason {
    /// The link between the nodes lost a message.
    pub const INTERRUPTED: &str = "messages were lost between relay nodes";
    /// The node of the other endpoint has died or left.
    pub const NODE_LOST: &str = "the other side's relay node is gone";
    pub const BY_VAULT: &str = "closed by the vault";
    pub const BY_AGENT: &str = "closed by the agent";
    /// The vault's socket has closed, or is no longer registered.
    pub const VAULT_GONE: &str = "the vault has disconnected";
    pub const AGENT_GONE: &str = "the agent has disconnected";
    pub const TIMEOUT: &str = "the pair was not answered in time";
}

/// Work that the state machine needs done by the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a message to a node, which may be this one.
    SendMessage(NodeRun, SessionMessage),
    /// Tell the presence owners that this node holds the vault, with this epoch.
    HoldPresence(VaultId, Epoch),
    /// Tell the presence owners that this node no longer holds the vault.
    ReleasePresence(VaultId, Epoch),
    /// Find the vault's node, then call [`AgentEndpoints::located`].
    LocateVault {
        session: SessionId,
        vault: VaultId,
        /// Whether to ask every node, because the last result was wrong.
        anew: bool,
    },
}

/// The environment of every call.
pub struct Context<'a> {
    /// The monotonic clock.
    pub now: Millis,
    /// The messages that one vault may get in a minute.
    pub rate: NonZeroU32,
    pub metrics: &'a Metrics,
    pub effects: &'a mut VecDeque<Effect>,
}

impl Context<'_> {
    /// Sends a message to `node`.
    pub fn send(&mut self, node: &NodeRun, message: SessionMessage) {
        self.effects.push_back(Effect::SendMessage(node.clone(), message));
    }

    /// Tells `node` that the session has ended.
    pub fn close(&mut self, node: &NodeRun, session: SessionId, to: Side, reason: &'static str) {
        self.send(node, SessionMessage::Close { session, to, reason: reason.into() });
    }
}

/// Sends a frame to a client. A refused frame means that the socket is closing, which ends its sessions.
pub fn send(outbox: &Outbox, text: Utf8Bytes) {
    let _ = outbox.text(text);
}

/// The sessions of session mode on one node.
#[derive(Debug, Default)]
pub struct Table {
    /// The endpoints at vaults' sockets.
    pub vaults: VaultEndpoints,
    /// The endpoints at agents' sockets.
    pub agents: AgentEndpoints,
    /// Ends of sessions and pairs that links refused. After a link was full, endpoints do not compare their state.
    unsent: Vec<(NodeRun, SessionMessage)>,
}

impl Table {
    /// Handles a message from `from` to an endpoint here.
    pub fn handle(&mut self, from: &NodeRun, message: SessionMessage, context: &mut Context<'_>) {
        match message {
            SessionMessage::Open { session, vault, token } => self.vaults.open(from, session, &vault, &token, context),
            SessionMessage::Verdict { session, outcome } => self.agents.verdict(from, session, outcome, context),
            SessionMessage::Data { session, to: Side::Vault, seq, frame } => {
                self.vaults.receive(from, session, seq, frame, context);
            }
            SessionMessage::Data { session, to: Side::Agent, seq, frame } => {
                self.agents.receive(from, session, seq, frame, context);
            }
            SessionMessage::Close { session, to: Side::Vault, reason } => self.vaults.closed(from, session, &reason),
            SessionMessage::Close { session, to: Side::Agent, reason } => {
                self.agents.closed(from, session, &reason, context)
            }
            SessionMessage::Sync { session, to: Side::Vault, sent, open } => {
                self.vaults.reconcile(from, session, sent, open, context);
            }
            SessionMessage::Sync { session, to: Side::Agent, sent, open } => {
                self.agents.reconcile(from, session, sent, open, context);
            }
        }
    }

    /// A message could not be sent. Ends the session or pair that depended on it, or keeps the message for a retry.
    pub fn send_failed(&mut self, node: NodeRun, message: SessionMessage, context: &mut Context<'_>) {
        match message {
            SessionMessage::Open { session, .. } => self.agents.give_up(session, &Refusal::Unavailable, context),
            SessionMessage::Verdict { session, outcome: Outcome::Accepted }
            | SessionMessage::Data { session, to: Side::Agent, .. } => {
                self.vaults.interrupt(session, context);
            }
            SessionMessage::Data { session, .. } => self.agents.interrupt(session, context),
            message if self.unsent.len() < MAX_UNSENT => self.unsent.push((node, message)),
            _ => context.metrics.drop_one("session", "owed"),
        }
    }

    /// Passes the waiting messages to `queue`, and keeps those for which it returns false.
    pub fn retry_unsent(&mut self, mut queue: impl FnMut(&NodeRun, SessionMessage) -> bool) {
        self.unsent.retain(|(node, message)| !queue(node, message.clone()));
    }

    /// The state of each endpoint here, for the other endpoint, of sessions with one on `node`.
    pub fn states(&self, node: &NodeRun) -> impl Iterator<Item = SessionMessage> {
        self.vaults.states(node).chain(self.agents.states(node))
    }

    /// A node has left the view: ends each session that has an endpoint there.
    pub fn node_lost(&mut self, node: &NodeRun, context: &mut Context<'_>) {
        self.vaults.node_lost(node);
        self.agents.node_lost(node, context);
    }
}
