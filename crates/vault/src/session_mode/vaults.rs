//! The vaults' side of session mode: registrations, and the session endpoints at vaults' sockets.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;
use std::time::Duration;

use tokio_tungstenite::tungstenite::Utf8Bytes;

use crate::limit::VaultLimit;
use crate::refusal::{Limit, Refusal as RequestRefusal};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::{NodeRun, VaultId};
use waystation_runtime::outbox::Outbox;
use waystation_wire::dcp::session::{self, SessionId};

use super::messages::{Outcome, SessionMessage, Side};
use super::refusal::{NoSession, Refusal, rate_limited};
use super::sequence::SequenceNumbers;
use super::table::{Context, Effect, reason, send};

/// Most sessions of one socket, pending pairs included; enough for one team of agents.
pub const MAX_SESSIONS: usize = 1_000;

/// Most pending pairs of one socket.
pub const MAX_PENDING: usize = 100;

/// Registrations and the vaults' session endpoints.
#[derive(Debug, Default)]
pub struct VaultEndpoints {
    sockets: HashMap<u64, Socket>,
    /// The sockets of each vault, the newest last. One whose registration is still being checked has no epoch and comes
    /// first.
    by_vault: HashMap<VaultId, Vec<u64>>,
    endpoints: HashMap<SessionId, Endpoint>,
    limits: Limits,
}

/// The token bucket of each vault that has had a message, with the bucket's rate. All sessions of a vault on this node
/// share the bucket, which lasts until the vault's last socket is gone.
#[derive(Debug, Default)]
struct Limits(HashMap<VaultId, (NonZeroU32, VaultLimit)>);

impl Limits {
    /// Takes a token, or returns the time until the next one. After a reload with another rate, the bucket is full.
    fn take(&mut self, vault: &VaultId, rate: NonZeroU32) -> Result<u32, Duration> {
        if let Some((_, limit)) = self.0.get_mut(vault).filter(|(known, _)| *known == rate) {
            return limit.take();
        }
        self.0.entry(vault.clone()).insert_entry((rate, VaultLimit::new(rate))).get_mut().1.take()
    }
}

/// A socket that is registered or has asked to be.
#[derive(Debug)]
struct Socket {
    vault: VaultId,
    outbox: Outbox,
    epoch: Option<Epoch>,
    sessions: HashSet<SessionId>,
    pending: usize,
}

/// The vault's endpoint of a session.
#[derive(Debug)]
struct Endpoint {
    socket: u64,
    agent: NodeRun,
    open: bool,
    sequence: SequenceNumbers,
}

impl VaultEndpoints {
    /// Starts the registration of a socket for `vault`. It is entered before the name is checked, so that it is removed
    /// if a key is bound to the name meanwhile.
    pub fn begin_registration(&mut self, socket: u64, vault: &VaultId, outbox: &Outbox, context: &mut Context<'_>) {
        if self.sockets.get(&socket).is_some_and(|known| known.vault == *vault) {
            return;
        }
        self.unregister(socket, reason::VAULT_GONE, context);
        let entry =
            Socket { vault: vault.clone(), outbox: outbox.clone(), epoch: None, sessions: HashSet::new(), pending: 0 };
        self.sockets.insert(socket, entry);
        self.by_vault.entry(vault.clone()).or_default().insert(0, socket);
    }

    /// Completes a registration after the name has been checked. The socket gets new pairs of the vault until a newer
    /// one registers. Does nothing if a key has been bound to the name meanwhile, which the vault has been told.
    pub fn complete_registration(&mut self, socket: u64, epoch: Epoch, context: &mut Context<'_>) {
        let Some(entry) = self.sockets.get_mut(&socket) else { return };
        send(&entry.outbox, session::registered(entry.vault.as_str()));
        if entry.epoch.replace(epoch).is_none() {
            context.metrics.vault.session_vaults.inc();
        }
        let vault = entry.vault.clone();
        if let Some(others) = self.by_vault.get_mut(&vault) {
            others.sort_by_key(|other| self.sockets.get(other).and_then(|entry| entry.epoch));
        }
        let newest = self.newest(&vault).unwrap_or(epoch);
        context.effects.push_back(Effect::HoldPresence(vault, newest));
    }

    /// Pings the open sockets that have registered `vault`, apart from `own`, so that dead ones are closed. Returns
    /// whether there are any.
    pub fn probe_rivals(&self, vault: &str, own: Option<u64>) -> bool {
        let mut is_in_use = false;
        for (number, _, outbox) in self.registered_as(vault) {
            if Some(number) != own && !outbox.is_closed() {
                outbox.probe();
                is_in_use = true;
            }
        }
        is_in_use
    }

    /// Whether the socket is registered for a vault.
    pub fn is_registered(&self, socket: u64) -> bool {
        self.sockets.get(&socket).is_some_and(|entry| entry.epoch.is_some())
    }

    /// The registered sockets: number, vault, epoch and outbox.
    pub fn registered(&self) -> impl Iterator<Item = (u64, &VaultId, Epoch, &Outbox)> {
        self.sockets.iter().filter_map(|(number, entry)| Some((*number, &entry.vault, entry.epoch?, &entry.outbox)))
    }

    /// Like [`Self::registered`], for one vault.
    pub fn registered_as(&self, vault: &str) -> impl Iterator<Item = (u64, Epoch, &Outbox)> {
        self.by_vault.get(vault).into_iter().flatten().filter_map(|number| {
            let entry = self.sockets.get(number)?;
            Some((*number, entry.epoch?, &entry.outbox))
        })
    }

    /// Ends the registration of a socket and all its sessions.
    pub fn unregister(&mut self, socket: u64, reason: &'static str, context: &mut Context<'_>) {
        let Some(entry) = self.sockets.remove(&socket) else { return };
        for session in entry.sessions {
            if let Some(endpoint) = self.endpoints.remove(&session) {
                context.close(&endpoint.agent, session, Side::Agent, reason);
            }
        }
        if let Some(others) = self.by_vault.get_mut(&entry.vault) {
            others.retain(|other| *other != socket);
            if others.is_empty() {
                self.by_vault.remove(&entry.vault);
                self.limits.0.remove(&entry.vault);
            }
        }
        let Some(epoch) = entry.epoch else { return };
        context.metrics.vault.session_vaults.dec();
        match self.newest(&entry.vault) {
            Some(newest) if newest > epoch => {}
            older => {
                context.effects.push_back(Effect::ReleasePresence(entry.vault.clone(), epoch));
                context.effects.extend(older.map(|older| Effect::HoldPresence(entry.vault, older)));
            }
        }
    }

    /// A key was bound to the vault's name: ends the registrations without a key, and tells them so.
    pub fn key_bound(&mut self, vault: &str, context: &mut Context<'_>) {
        for socket in self.by_vault.get(vault).cloned().unwrap_or_default() {
            let removed = self.sockets.get(&socket).map(|entry| (entry.outbox.clone(), entry.sessions.clone()));
            self.unregister(socket, reason::VAULT_GONE, context);
            let Some((outbox, sessions)) = removed else { continue };
            for session in sessions {
                send(&outbox, session::closed(&session, "vault_id belongs to a key"));
            }
            context.metrics.vault.error(Refusal::HasKey.code());
            send(&outbox, Refusal::HasKey.frame(vault));
        }
    }

    /// An agent on node `from` asks to pair.
    pub fn open(&mut self, from: &NodeRun, id: SessionId, vault: &VaultId, token: &str, context: &mut Context<'_>) {
        let outcome = match self.by_vault.get(vault).and_then(|sockets| self.newest_open(sockets)) {
            None => Outcome::NotHere,
            Some(_) if self.endpoints.contains_key(&id) => Outcome::Full,
            Some(socket) => match self.sockets.get_mut(&socket) {
                Some(entry) if entry.pending < MAX_PENDING && entry.sessions.len() < MAX_SESSIONS => {
                    entry.pending += 1;
                    entry.sessions.insert(id);
                    send(&entry.outbox, session::pair(&id, vault.as_str(), token));
                    let endpoint =
                        Endpoint { socket, agent: from.clone(), open: false, sequence: SequenceNumbers::default() };
                    self.endpoints.insert(id, endpoint);
                    return;
                }
                _ => Outcome::Full,
            },
        };
        context.send(from, SessionMessage::Verdict { session: id, outcome });
    }

    /// The vault accepts a pair. Fails if this socket has no pending pair of that id.
    pub fn accept(&mut self, socket: u64, session: SessionId, context: &mut Context<'_>) -> Result<(), NoSession> {
        let endpoint = self.endpoint_at(socket, session).filter(|endpoint| !endpoint.open).ok_or(NoSession)?;
        endpoint.open = true;
        context.send(&endpoint.agent, SessionMessage::Verdict { session, outcome: Outcome::Accepted });
        if let Some(entry) = self.sockets.get_mut(&socket) {
            entry.pending -= 1;
        }
        Ok(())
    }

    /// The vault refuses a pair. Fails if this socket has no pending pair of that id.
    pub fn refuse(
        &mut self,
        socket: u64,
        session: SessionId,
        reason: Option<String>,
        context: &mut Context<'_>,
    ) -> Result<(), NoSession> {
        self.endpoint_at(socket, session).filter(|endpoint| !endpoint.open).ok_or(NoSession)?;
        if let Some(endpoint) = self.remove(session) {
            context.send(&endpoint.agent, SessionMessage::Verdict { session, outcome: Outcome::Refused(reason) });
        }
        Ok(())
    }

    /// The vault sends a message; `frame` is for the agent. Fails if this socket has no open session of that id.
    pub fn message(
        &mut self,
        socket: u64,
        session: SessionId,
        frame: Utf8Bytes,
        context: &mut Context<'_>,
    ) -> Result<(), NoSession> {
        let endpoint = self.endpoint_at(socket, session).filter(|endpoint| endpoint.open).ok_or(NoSession)?;
        let seq = endpoint.sequence.send();
        context.send(&endpoint.agent, SessionMessage::Data { session, to: Side::Agent, seq, frame });
        context.metrics.vault.session_messages.inc();
        Ok(())
    }

    /// The vault closes a session. Fails if this socket has no session of that id.
    pub fn close(&mut self, socket: u64, session: SessionId, context: &mut Context<'_>) -> Result<(), NoSession> {
        self.endpoint_at(socket, session).ok_or(NoSession)?;
        if let Some(endpoint) = self.remove(session) {
            context.close(&endpoint.agent, session, Side::Agent, reason::BY_VAULT);
        }
        Ok(())
    }

    /// Passes a message from the agent to the vault, unless the vault's rate limit refuses it. The session stays open
    /// after a refusal.
    pub fn receive(&mut self, from: &NodeRun, id: SessionId, seq: u64, frame: Utf8Bytes, context: &mut Context<'_>) {
        let Some(endpoint) = self.endpoints.get_mut(&id).filter(|endpoint| endpoint.agent == *from) else {
            return context.close(from, id, Side::Agent, reason::VAULT_GONE);
        };
        if !endpoint.open || !endpoint.sequence.receive(seq) {
            return self.interrupt(id, context);
        }
        let Some(entry) = self.sockets.get(&endpoint.socket) else { return };
        if let Err(wait) = self.limits.take(&entry.vault, context.rate) {
            context.metrics.limit_vault_rate(&Limit::VaultRate, None);
            // The error travels like a message of the vault.
            let frame = rate_limited(id, &RequestRefusal::VaultLimit(entry.vault.clone(), wait), context.metrics);
            let seq = endpoint.sequence.send();
            return context.send(from, SessionMessage::Data { session: id, to: Side::Agent, seq, frame });
        }
        context.metrics.vault.session_messages.inc();
        send(&entry.outbox, frame);
    }

    /// The agent's endpoint has ended.
    pub fn closed(&mut self, from: &NodeRun, id: SessionId, reason: &str) {
        if self.endpoints.get(&id).is_some_and(|endpoint| endpoint.agent == *from) {
            self.end_session(id, reason);
        }
    }

    /// Compares this endpoint with the state that the agent's endpoint reports.
    pub fn reconcile(&mut self, from: &NodeRun, id: SessionId, sent: u64, open: bool, context: &mut Context<'_>) {
        match self.endpoints.get(&id).filter(|endpoint| endpoint.agent == *from) {
            None => context.close(from, id, Side::Agent, reason::VAULT_GONE),
            // The agent's endpoint may not know yet that the vault has accepted.
            Some(endpoint) if endpoint.sequence.has_received(sent) && (endpoint.open || !open) => {}
            Some(_) => self.interrupt(id, context),
        }
    }

    /// Ends a session because a message between its endpoints was lost.
    pub fn interrupt(&mut self, id: SessionId, context: &mut Context<'_>) {
        if let Some(endpoint) = self.end_session(id, reason::INTERRUPTED) {
            context.close(&endpoint.agent, id, Side::Agent, reason::INTERRUPTED);
        }
    }

    /// The state of each endpoint here, for the other endpoint, of sessions with an agent on `node`.
    pub fn states(&self, node: &NodeRun) -> impl Iterator<Item = SessionMessage> {
        self.endpoints.iter().filter(move |(_, endpoint)| endpoint.agent == *node).map(|(session, endpoint)| {
            let sent = endpoint.sequence.sent();
            let open = endpoint.open;
            SessionMessage::Sync { session: *session, to: Side::Agent, sent, open }
        })
    }

    /// Ends all sessions whose agent was on `node`.
    pub fn node_lost(&mut self, node: &NodeRun) {
        let lost: Vec<_> =
            self.endpoints.iter().filter(|(_, endpoint)| endpoint.agent == *node).map(|(id, _)| *id).collect();
        for id in lost {
            self.end_session(id, reason::NODE_LOST);
        }
    }

    /// The endpoint of a session, if it belongs to that socket.
    fn endpoint_at(&mut self, socket: u64, session: SessionId) -> Option<&mut Endpoint> {
        self.endpoints.get_mut(&session).filter(|endpoint| endpoint.socket == socket)
    }

    /// The newest registered socket that is not closing.
    fn newest_open(&self, sockets: &[u64]) -> Option<u64> {
        let is_open = |socket: &&u64| {
            self.sockets.get(socket).is_some_and(|entry| entry.epoch.is_some() && !entry.outbox.is_closed())
        };
        sockets.iter().rev().find(is_open).copied()
    }

    fn newest(&self, vault: &VaultId) -> Option<Epoch> {
        self.sockets.get(self.by_vault.get(vault)?.last()?)?.epoch
    }

    /// Ends a session and tells the vault why.
    fn end_session(&mut self, id: SessionId, reason: &str) -> Option<Endpoint> {
        let endpoint = self.remove(id)?;
        if let Some(entry) = self.sockets.get(&endpoint.socket) {
            send(&entry.outbox, session::closed(&id, reason));
        }
        Some(endpoint)
    }

    fn remove(&mut self, id: SessionId) -> Option<Endpoint> {
        let endpoint = self.endpoints.remove(&id)?;
        if let Some(entry) = self.sockets.get_mut(&endpoint.socket) {
            entry.sessions.remove(&id);
            entry.pending -= usize::from(!endpoint.open);
        }
        Some(endpoint)
    }
}

#[cfg(test)]
impl VaultEndpoints {
    /// Checks that counts and indexes agree.
    pub fn assert_consistent(&self) {
        for (number, entry) in &self.sockets {
            let mine: Vec<_> = self.endpoints.iter().filter(|(_, endpoint)| endpoint.socket == *number).collect();
            assert_eq!(entry.sessions.len(), mine.len());
            assert!(mine.iter().all(|(id, _)| entry.sessions.contains(*id)));
            assert_eq!(entry.pending, mine.iter().filter(|(_, endpoint)| !endpoint.open).count());
            assert!(self.by_vault[&entry.vault].contains(number));
        }
        assert!(self.endpoints.values().all(|endpoint| self.sockets.contains_key(&endpoint.socket)));
        assert_eq!(self.by_vault.values().map(Vec::len).sum::<usize>(), self.sockets.len());
        assert!(self.limits.0.keys().all(|vault| self.by_vault.contains_key(vault)));
    }
}
