//! Lists and ends vault sessions of this node for operators, those of session mode included.

use super::service::VaultService;
use super::state::Session;
use super::vaults::SHARDS;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::VaultId;
use waystation_runtime::outbox::Outbox;
use waystation_runtime::session_info::{self, PageQuery, SessionInfo};
use waystation_security::blocklist::BLOCKED;

/// The last part holds the vaults of session mode.
const SESSION_MODE_PART: usize = SHARDS;

impl VaultService {
    /// Number of parts into which [`VaultService::sessions`] is divided.
    #[must_use]
    pub fn session_parts(&self) -> usize {
        SHARDS + 1
    }

    /// Vault sessions at this node, from the part that is asked for.
    #[must_use]
    pub fn sessions(&self, wanted: PageQuery) -> Vec<SessionInfo> {
        if wanted.part == SESSION_MODE_PART {
            return self.parts.session_mode.with(|table, _| {
                let all = table.vaults.registered();
                let all = all.map(|(number, vault, epoch, outbox)| (number, (number, vault, epoch, outbox)));
                let found = wanted.select(all.collect()).into_iter();
                found.map(|(number, vault, epoch, outbox)| info(number, vault, epoch, Some(outbox), false)).collect()
            });
        }
        let mut all = Vec::new();
        self.parts.vaults.for_each_in(wanted.part, &mut |state, _| {
            let vault = state.vault().clone();
            let shown = |s: &Session| (s.number, (s.number, vault.clone(), s.epoch, s.outbox.clone()));
            all.extend(state.sessions().filter(|session| session.number > wanted.after).map(shown));
        });
        let found = wanted.select(all).into_iter();
        found.map(|(number, vault, epoch, outbox)| info(number, &vault, epoch, outbox.as_ref(), true)).collect()
    }

    /// The sessions of one vault at this node.
    #[must_use]
    pub fn sessions_of(&self, vault: &str) -> Vec<SessionInfo> {
        let id = VaultId::from(vault);
        let mut found: Vec<_> = self.parts.session_mode.with(|table, _| {
            let sockets = table.vaults.registered_as(vault);
            sockets.map(|(number, epoch, outbox)| info(number, &id, epoch, Some(outbox), false)).collect()
        });
        if let Some(state) = self.parts.vaults.get(vault) {
            let shown = |session: &Session| info(session.number, &id, session.epoch, session.outbox.as_ref(), true);
            found.extend(state.lock().sessions().map(shown));
        }
        found
    }

    /// Ends the sessions of blocked keys, and has each connection check its subject and its address.
    pub fn end_blocked(&self) {
        self.parts.context.alarm.wake();
        let blocks = self.parts.context.cluster.blocklist();
        self.parts.vaults.for_each(|state, context| {
            let blocked = state.sessions().filter(|session| blocks.has_key(&session.key));
            let blocked: Vec<_> = blocked.map(|session| (session.number, session.outbox.clone())).collect();
            for (number, outbox) in blocked {
                outbox.iter().for_each(|outbox| outbox.close(BLOCKED.0, BLOCKED.1));
                state.handle_session_closed(number, true, context);
            }
        });
    }

    /// Ends a session. Returns false if there is none of that number.
    #[must_use]
    pub fn disconnect(&self, number: u64, cut: bool) -> bool {
        let mut found = self.parts.session_mode.with(|table, _| {
            let socket = table.vaults.registered().find(|(other, ..)| *other == number);
            socket.map(|(.., outbox)| session_info::disconnect(outbox, cut)).is_some()
        });
        for part in 0..SHARDS {
            if found {
                break;
            }
            self.parts.vaults.for_each_in(part, &mut |state, context| {
                let Some(session) = state.sessions().find(|session| session.number == number) else { return };
                found = true;
                match session.outbox.clone() {
                    Some(outbox) => session_info::disconnect(&outbox, cut),
                    // A vault that polls has no connection to close.
                    None => state.handle_session_closed(number, false, context),
                }
            });
        }
        found
    }
}

fn info(number: u64, vault: &VaultId, epoch: Epoch, outbox: Option<&Outbox>, proven: bool) -> SessionInfo {
    SessionInfo {
        number,
        name: vault.to_string(),
        mailbox: String::new(),
        address: None,
        polling: outbox.is_none(),
        proven,
        sealed: false,
        since: Some(epoch.time()),
        idle: None,
        queued: outbox.map_or(0, Outbox::queued_bytes),
        relayed: None,
    }
}
