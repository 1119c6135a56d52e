//! Carries out the effects that the state machines of vaults return.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::frames;
use crate::state::{Bounds, Context, Effect, Topology, VaultState};
use waystation_cluster::index::Topic;
use waystation_cluster::links::LinkRefused;
use waystation_cluster::proto::ForwardAnswer;
use waystation_cluster::remote::Remote;
use waystation_domain::clock::Millis;
use waystation_domain::principal::Principal;
use waystation_platform::time;

use super::{Kept, SharedState, Vaults};

/// Most frames that are kept for a retry, of a few hundred bytes each. The links have counted them as dropped.
const MAX_UNSENT: usize = 65_536;

impl Topology for Vaults {
    fn is_alone(&self) -> bool {
        self.context.is_alone()
    }

    fn is_federated(&self) -> bool {
        self.context.cluster.federation.is_federated()
    }

    fn is_leaving(&self) -> bool {
        self.context.is_leaving.load(Ordering::Relaxed)
    }
}

impl Vaults {
    pub(super) fn environment<'a>(&'a self, now: Millis, effects: &'a mut Vec<Effect>) -> Context<'a> {
        let cluster = &self.context.cluster;
        let settings = &self.context.settings;
        let monotonic = time::monotonic();
        Context {
            now,
            monotonic,
            me: &cluster.me,
            pauses: cluster.pauses.count(monotonic),
            topology: self,
            bounds: Bounds {
                grace: settings.reconnect_grace,
                max_pending: self.max_pending.load(Ordering::Relaxed),
                pending_bytes: settings.records_bytes / 2,
            },
            usage: &self.usage,
            metrics: &self.context.metrics,
            effects,
        }
    }

    /// Runs under the vault's lock, so that messages about one vault keep their order. Nothing here blocks.
    pub(super) fn execute_all(self: &Arc<Self>, shared: &SharedState, state: &mut VaultState, call: &mut Context<'_>) {
        while !call.effects.is_empty() {
            for effect in std::mem::take(call.effects) {
                self.execute(effect, shared, state, call);
            }
        }
    }

    fn execute(self: &Arc<Self>, effect: Effect, shared: &SharedState, state: &mut VaultState, call: &mut Context<'_>) {
        let context = &self.context;
        let vault = state.vault();
        match effect {
            Effect::SendFrame(to, body) => {
                let sent = match &to {
                    Remote::Node(node) => context.cluster.links.try_send(node, body),
                    Remote::Cluster(cluster) => context.federation.send_request(cluster, body),
                    Remote::Caller(caller) => context.federation.send_outcome(*caller, body),
                };
                if let Err(unsent) = sent {
                    state.handle_send_failed(&to, &unsent, call);
                }
            }
            Effect::RetryFrame(node, body) => {
                let mut unsent = self.unsent.lock();
                if unsent.len() < MAX_UNSENT {
                    unsent.push((node, body));
                }
            }
            Effect::LocateVault { anew } => context.spawn(self.clone().locate(vault.clone(), anew)),
            Effect::AskFederation => context.spawn(self.clone().ask_federation(vault.clone())),
            Effect::RecordTimeout(cluster) => context.federation.record_timeout(&cluster),
            Effect::FindAnswer(request, id) => context.spawn(self.clone().find_answer(vault.clone(), request, id)),
            Effect::OfferAnswer(request, id) => {
                if let Some(answer) = state.kept_answer(&request, id) {
                    let offer = frames::offer(vault, &request, answer);
                    self.offer_stray(ForwardAnswer { record_id: frames::id_bits(id), ..offer });
                }
            }
            Effect::SetTimer(after) => {
                let (this, vault) = (self.clone(), vault.clone());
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
            Effect::IndexRequest(request) => {
                let hash = request.keyed_hash();
                self.index_of(&request).lock().insert_unique(hash, (hash, shared.clone()), |(hash, _)| *hash);
            }
            Effect::UnindexRequest(request) => {
                let is_its = |(hash, state): &_| *hash == request.keyed_hash() && Arc::ptr_eq(state, shared);
                if let Ok(entry) = self.index_of(&request).lock().find_entry(request.keyed_hash(), is_its) {
                    entry.remove();
                }
            }
            Effect::NotifyPhones(request, expires) => {
                if let Some(push) = self.push.get() {
                    push.request_accepted(vault, request.as_str(), expires);
                }
            }
            Effect::KeepAnswer(request, id, expires) => {
                if !std::mem::replace(&mut state.lists_answers, true) {
                    context.cluster.index.insert_now(Topic::Answers, Principal::vault(state.vault().as_str()).hash());
                }
                self.kept_answers.lock().push_back(Kept { state: shared.clone(), request, id, expires });
            }
            Effect::KeepTombstone(request, id, expires) => {
                self.tombstones.lock().push_back(Kept { state: shared.clone(), request, id, expires });
            }
            Effect::ShareTombstone(request, id) => {
                if let Some(replica) = context.replica_for(&request) {
                    state.send_tombstone(&request, id, replica, call);
                }
            }
        }
    }

    /// Retries frames that full links have refused. Those for a link that is down are dropped: once it is up, the other
    /// node sends its requests again, and is told their outcomes.
    pub fn retry_unsent(&self) {
        let links = &self.context.cluster.links;
        self.unsent.lock().retain(|(node, body)| links.queue(node, body.clone()) == Err(LinkRefused::Full));
    }
}
