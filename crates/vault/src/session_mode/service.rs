//! Connects the state machine of session mode to the node: carries out its effects, looks up vaults, and checks names.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::context::ServiceContext;
use crate::refusal::Limit;
use waystation_cluster::links::LinkRefused;
use waystation_cluster::presence::Located;
use waystation_cluster::proto::{Done, SessionProbe, frame::Body, reply};
use waystation_cluster::resync::Resync;
use waystation_domain::address::AddressKey;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::{NodeRun, VaultId};
use waystation_domain::limits::MAX_ID_BYTES;
use waystation_domain::principal::{Liveness, Principal};
use waystation_platform::time;
use waystation_wire::dcp::session::SessionId;

use super::refusal::Refusal;
use super::table::{Context, Effect, Table};

/// How long a node retries to learn whether a key owns a name: until a dead node has left the view.
const BINDING_TIMEOUT: Duration = Duration::from_secs(4);

/// The delay between two attempts.
const BINDING_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a registration waits for the other sockets with its name to close. The edge closes one that has not answered
/// a ping for five seconds, and checks that once a second.
const RIVAL_TIMEOUT: Duration = Duration::from_secs(8);

/// How often it looks at them meanwhile, and how long their node may take to reply.
const RIVAL_INTERVAL: Duration = Duration::from_millis(500);

/// The longest delay before the state of endpoints is sent again, if the link was full.
const RESYNC_INTERVAL: Duration = Duration::from_secs(1);

/// Session mode on this node.
pub struct SessionMode {
    pub(super) context: Arc<ServiceContext>,
    table: Mutex<Table>,
    /// Nodes to or from which a link is new. Messages may be lost, so the endpoints compare their state.
    resync: Resync<NodeRun>,
}

impl SessionMode {
    pub fn new(context: &Arc<ServiceContext>) -> Arc<Self> {
        Arc::new(Self { context: context.clone(), table: Mutex::default(), resync: Resync::default() })
    }

    /// Calls `action` with the sessions of this node, and carries out the effects. Nothing here blocks.
    pub fn with<R>(self: &Arc<Self>, action: impl FnOnce(&mut Table, &mut Context<'_>) -> R) -> R {
        let mut effects = VecDeque::new();
        let (now, rate) = (time::monotonic(), self.context.rate());
        let mut context = Context { now, rate, metrics: &self.context.metrics, effects: &mut effects };
        // The lock is held until all effects are carried out, so that the messages of a session keep their order.
        let mut table = self.table.lock();
        let result = action(&mut table, &mut context);
        self.execute_all(&mut table, &mut context);
        result
    }

    fn execute_all(self: &Arc<Self>, table: &mut Table, context: &mut Context<'_>) {
        let cluster = &self.context.cluster;
        while let Some(effect) = context.effects.pop_front() {
            match effect {
                Effect::SendMessage(node, message) if node == cluster.me => table.handle(&node, message, context),
                Effect::SendMessage(node, message) => {
                    if cluster.links.send(&node, Body::from(message.clone())).is_err() {
                        table.send_failed(node, message, context);
                    }
                }
                Effect::HoldPresence(vault, epoch) => {
                    cluster.presence.announce(&Principal::session(vault.as_str()), epoch, Liveness::Live);
                }
                Effect::ReleasePresence(vault, epoch) => {
                    cluster.presence.withdraw(&Principal::session(vault.as_str()), epoch);
                }
                Effect::LocateVault { session, vault, anew } => {
                    self.context.spawn(self.clone().locate_for_pair(session, vault, anew));
                }
            }
        }
    }

    async fn locate_for_pair(self: Arc<Self>, session: SessionId, vault: VaultId, anew: bool) {
        let (owned, found) = tokio::join!(self.is_owned(&vault), self.locate_session_vault(&vault, anew));
        let found = match owned {
            Some(true) => Err(Refusal::HasKey),
            Some(false) => found,
            None => Err(Refusal::Unavailable),
        };
        self.with(|table, context| table.agents.located(session, found, context));
    }

    /// The node of the vault's newest registration in session mode.
    async fn locate_session_vault(&self, vault: &VaultId, anew: bool) -> Result<NodeRun, Refusal> {
        let presence = &self.context.cluster.presence;
        let principal = Principal::session(vault.as_str());
        let elsewhere = match anew {
            true => presence.locate_anew(&principal).await,
            false => presence.locate(&principal).await,
        };
        let here = presence.session(&principal).map(|(epoch, _)| (epoch, self.context.cluster.me.clone()));
        match (elsewhere, here) {
            (Located::At { run, epoch, .. }, here) => Ok(here.filter(|here| here.0 > epoch).map_or(run, |here| here.1)),
            (_, Some((_, me))) => Ok(me),
            (Located::Unreachable, None) => Err(Refusal::Unavailable),
            (Located::Absent | Located::Lost(_), None) => Err(Refusal::NotConnected(vault.clone())),
        }
    }

    /// Whether a client at that address may register as `vault` or pair with it. Counts against the address's rate
    /// limit.
    pub fn check_name(&self, vault: &str, address: AddressKey) -> Result<(), Refusal> {
        if !self.context.settings.session_mode {
            self.context.metrics.refusal_log.log(&Limit::SessionMode, None);
            return Err(Refusal::Off);
        }
        if vault.len() > MAX_ID_BYTES {
            return Err(Refusal::IdTooLong);
        }
        self.context.charge(address).map_err(|limited| Refusal::AddressLimit(limited.retry_after))
    }

    /// Whether a key owns the vault's name; `None` if that could not be determined in time.
    async fn is_owned(&self, vault: &VaultId) -> Option<bool> {
        let principal = Principal::vault(vault.as_str());
        let asking = async {
            loop {
                match self.context.cluster.claims.is_owned(&principal).await {
                    Ok(true) => return true,
                    Ok(false) => {
                        if let Ok(owner) = self.context.federation.owner(&principal).await {
                            return owner.is_some();
                        }
                    }
                    Err(_) => {}
                }
                tokio::time::sleep(BINDING_RETRY_DELAY).await;
            }
        };
        tokio::time::timeout(BINDING_TIMEOUT, asking).await.ok()
    }

    /// Waits until no other socket than `own` has the name. Fails if one stays open, and so answers pings.
    pub async fn await_name(self: &Arc<Self>, vault: &VaultId, own: u64) -> Result<(), Refusal> {
        let probe = SessionProbe { vault_id: vault.to_string() };
        let deadline = time::monotonic().plus(RIVAL_TIMEOUT);
        loop {
            let is_last = time::monotonic() >= deadline;
            match self.probe_rivals(&probe, own).await {
                Err(_) if !is_last => tokio::time::sleep(RIVAL_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// Fails if another socket than `own` has the name, here or at the node of its newest registration.
    async fn probe_rivals(self: &Arc<Self>, probe: &SessionProbe, own: u64) -> Result<(), Refusal> {
        if self.with(|table, _| table.vaults.probe_rivals(&probe.vault_id, Some(own))) {
            return Err(Refusal::InUse);
        }
        let cluster = &self.context.cluster;
        let node = match cluster.presence.locate(&Principal::session(&probe.vault_id)).await {
            Located::At { run, .. } => run,
            Located::Absent | Located::Lost(_) => return Ok(()),
            Located::Unreachable => return Err(Refusal::Unavailable),
        };
        match cluster.links.ask(&node, Body::SessionProbe(probe.clone()), RIVAL_INTERVAL).await {
            Ok(reply::Body::Done(Done { yes: false, .. })) => Ok(()),
            Ok(reply::Body::Done(_)) => Err(Refusal::InUse),
            _ => Err(Refusal::Unavailable),
        }
    }

    pub fn handle_probe(self: &Arc<Self>, probe: &SessionProbe) -> Done {
        Done { yes: self.with(|table, _| table.vaults.probe_rivals(&probe.vault_id, None)), count: 0 }
    }

    /// An epoch for a new registration of `vault`, newer than any known one. Fails if a key owns the name.
    pub async fn new_epoch(&self, vault: &VaultId) -> Result<Epoch, Refusal> {
        let cluster = &self.context.cluster;
        let principal = Principal::session(vault.as_str());
        let (owned, located) = tokio::join!(self.is_owned(vault), cluster.presence.locate(&principal));
        match owned {
            None => Err(Refusal::Unavailable),
            Some(true) => Err(Refusal::HasKey),
            Some(false) => {
                let elsewhere = if let Located::At { epoch, .. } = located { epoch } else { Epoch::default() };
                Ok(cluster.claims.next_epoch(elsewhere.max(cluster.presence.newest_epoch(&principal))))
            }
        }
    }

    /// A link to or from `node` is new.
    pub fn link_up(&self, node: &NodeRun) {
        self.retry_unsent();
        self.resync.restart(node.clone());
    }

    /// Sends the state of the endpoints here over new links. A link that is down is new once it is up again.
    pub async fn run_resync(&self) {
        let links = &self.context.cluster.links;
        let send = |node: NodeRun| async move {
            // The state is read anew for each attempt, because an older one would look like a lost message. The lock
            // keeps it in order with the messages of the sessions.
            let queued = self.table.lock().states(&node).try_for_each(|state| links.queue(&node, Body::from(state)));
            queued != Err(LinkRefused::Full)
        };
        self.resync.run((RESYNC_INTERVAL, RESYNC_INTERVAL), send).await;
    }

    /// Sends the messages that wait for links to other nodes, and drops those for nodes that have left.
    pub fn retry_unsent(&self) {
        let links = &self.context.cluster.links;
        let view = self.context.cluster.nodes();
        let mut table = self.table.lock();
        table.retry_unsent(|node, message| links.queue(node, Body::from(message)).is_ok() || !view.is_live(node));
    }
}
