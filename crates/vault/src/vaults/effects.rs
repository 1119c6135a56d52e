//! Carries out the effects that the state machines of vaults return.

use std::sync::Arc;

use crate::state::{Context, Effect, VaultState};
use waystation_cluster::index::Topic;
use waystation_cluster::links::LinkRefused;
use waystation_cluster::remote::Remote;
use waystation_domain::ids::{RequestId, VaultId};
use waystation_domain::principal::Principal;
use waystation_platform::time;

use super::{KeptAnswer, Vaults};

/// Most frames that are kept for a retry, of a few hundred bytes each. The links have counted them as dropped.
const MAX_UNSENT: usize = 65_536;

impl Vaults {
    pub(super) fn environment<'a>(&'a self, effects: &'a mut Vec<Effect>) -> Context<'a> {
        let cluster = &self.context.cluster;
        let monotonic = time::monotonic();
        Context {
            now: time::now(),
            monotonic,
            me: &cluster.me,
            pauses: cluster.pauses.count(monotonic),
            alone: self.context.is_alone(),
            federated: cluster.federation.is_federated(),
            bounds: **self.bounds.load(),
            usage: &self.usage,
            metrics: &self.context.metrics,
            effects,
        }
    }

    /// Runs under the vault's lock, so that messages about one vault keep their order. Nothing here blocks.
    pub(super) fn execute_all(self: &Arc<Self>, mut effects: Vec<Effect>, state: &mut VaultState) {
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                self.execute(effect, state, &mut effects);
            }
        }
    }

    fn execute(self: &Arc<Self>, effect: Effect, state: &mut VaultState, more: &mut Vec<Effect>) {
        let context = &self.context;
        let vault = state.vault().clone();
        match effect {
            Effect::SendFrame(to, body) => {
                let sent = match &to {
                    Remote::Node(node) => context.cluster.links.try_send(node, body),
                    Remote::Cluster(cluster) => context.federation.send_request(cluster, body),
                    Remote::Caller(caller) => context.federation.send_outcome(*caller, body),
                };
                if let Err(unsent) = sent {
                    state.handle_send_failed(&to, &unsent, &mut self.environment(more));
                }
            }
            Effect::RetryFrame(node, body) => {
                let mut unsent = self.unsent.lock();
                if unsent.len() < MAX_UNSENT {
                    unsent.push((node, body));
                }
            }
            Effect::LocateVault { anew } => context.spawn(self.clone().locate(vault, anew)),
            Effect::AskFederation => context.spawn(self.clone().ask_federation(vault)),
            Effect::RecordTimeout(cluster) => context.federation.record_timeout(&cluster),
            Effect::FindAnswer(request, id) => context.spawn(self.clone().find_answer(vault, request, id)),
            Effect::SetTimer(after) => {
                let this = self.clone();
                context.spawn(async move {
                    tokio::time::sleep(after).await;
                    this.with_known(vault.as_str(), VaultState::handle_timer);
                });
            }
            Effect::HoldPresence(epoch, liveness) => {
                context.cluster.presence.announce(&Principal::vault(vault.as_str()), epoch, liveness);
                context.federation.report_rank(state);
            }
            Effect::ReleasePresence(epoch) => {
                context.cluster.presence.withdraw(&Principal::vault(vault.as_str()), epoch);
                context.federation.report_rank(state);
            }
            Effect::IndexRequest(request) => self.index_request(request, vault),
            Effect::UnindexRequest(request) => self.unindex_request(&request, &vault),
            Effect::NotifyPhones(request, expires) => {
                if let Some(push) = self.push.get() {
                    push.request_accepted(&vault, request.as_str(), expires);
                }
            }
            Effect::KeepAnswer(request, id, expires) => {
                if !std::mem::replace(&mut state.lists_answers, true) {
                    context.cluster.index.insert_now(Topic::Answers, Principal::vault(vault.as_str()).hash());
                }
                self.kept_answers.lock().push_back(KeptAnswer { vault, request, id, expires });
            }
        }
    }

    /// Retries frames that full links have refused. Those for a link that is down are dropped: once it is up, the other
    /// node sends its requests again, and is told their outcomes.
    pub fn retry_unsent(&self) {
        let links = &self.context.cluster.links;
        self.unsent.lock().retain(|(node, body)| links.queue(node, body.clone()) == Err(LinkRefused::Full));
    }

    fn index_request(&self, request: RequestId, vault: VaultId) {
        let mut requests = self.index_of(&request).lock();
        let vaults = requests.entry(request).or_default();
        if !vaults.contains(&vault) {
            vaults.push(vault);
        }
    }

    fn unindex_request(&self, request: &RequestId, vault: &VaultId) {
        let mut requests = self.index_of(request).lock();
        if let Some(vaults) = requests.get_mut(request) {
            vaults.retain(|known| known != vault);
            if vaults.is_empty() {
                requests.remove(request);
            }
        }
    }
}
