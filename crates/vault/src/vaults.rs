//! The state machines of this node's vaults: keeps them, and passes them what happens. [`effects`] does what they ask.

mod effects;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use hashbrown::HashTable;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Semaphore;

use waystation_cluster::index::Topic;
use waystation_cluster::proto::frame::Body;
use waystation_config::VaultConfig;
use waystation_domain::clock::Millis;
use waystation_domain::ids::{NodeRun, RequestId, VaultId};
use waystation_domain::principal::Principal;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_wire::dcp::envelope::RecordId;

use super::context::ServiceContext;
use super::limit::VaultLimit;
use super::pairing::Push;
use super::record::{NewRequest, OVERHEAD, Submitter};
use super::refusal::Refusal;
use super::state::{Context, Polled, Usage, VaultState};

/// Number of parts into which the vaults are divided, each with locks of its own.
pub const SHARDS: usize = 64;

/// Most vaults that a node keeps state for at once, connected or not.
const MAX_VAULTS: usize = 2_000_000;

/// Most stray answers that are offered to other nodes at a time.
pub const MAX_STRAYS: u32 = 256;

pub struct Vaults {
    pub context: Arc<ServiceContext>,
    shards: [Shard; SHARDS],
    /// Wakes vaults on phones, if it is configured.
    pub push: OnceLock<Push>,
    /// Permits for stray answers that are being offered.
    pub strays: Arc<Semaphore>,
    max_pending: AtomicUsize,
    usage: Usage,
    kept_answers: Mutex<VecDeque<Kept>>,
    tombstones: Mutex<VecDeque<Kept>>,
    /// Frames that links have refused, each with its node.
    unsent: Mutex<Vec<(NodeRun, Body)>>,
}

#[derive(Default)]
struct Shard {
    states: RwLock<HashMap<VaultId, SharedState>>,
    requests: Mutex<RequestIndex>,
}

type SharedState = Arc<Mutex<VaultState>>;

/// The hash of each request id, once for each vault that has such a request.
type RequestIndex = HashTable<(u64, SharedState)>;

/// A kept answer or a tombstone. Their queues are in the order in which they were made.
struct Kept {
    state: SharedState,
    request: RequestId,
    id: RecordId,
    expires: Millis,
}

impl Vaults {
    pub fn new(context: &Arc<ServiceContext>) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            shards: std::array::from_fn(|_| Shard::default()),
            push: OnceLock::new(),
            strays: Arc::new(Semaphore::new(MAX_STRAYS as usize)),
            max_pending: context.settings.max_pending.into(),
            usage: Usage::default(),
            kept_answers: Mutex::default(),
            tombstones: Mutex::default(),
            unsent: Mutex::default(),
        })
    }

    pub fn reconfigure(self: &Arc<Self>, config: &VaultConfig) {
        self.max_pending.store(config.max_pending, Ordering::Relaxed);
        let before = std::mem::replace(&mut *self.context.rate.lock(), config.rate);
        if before != config.rate {
            self.for_each(|state, _| state.set_rate(config.rate));
        }
    }

    /// Submits an agent's request to the state machine of its vault. A lone node that has disconnected its vaults
    /// refuses new ones, because it is about to end and can hand them over to nobody.
    pub fn submit(self: &Arc<Self>, vault: &str, new: NewRequest, now: Millis) {
        let Some(state) = self.get(vault).or_else(|| self.has_room_for(vault).then(|| self.get_or_create(vault)))
        else {
            self.context.metrics.vault.error(Refusal::Full.code());
            self.context.metrics.work.failed(Work::Requests, "the node has no room for another vault");
            return new.refuse(Refusal::Full, now);
        };
        self.run(&state, now, |state, context| {
            // Read under the vault's lock, under which `release_vaults` disconnects the vault after it has set this.
            let is_ending = self.context.releases_vaults.load(Ordering::Relaxed) && self.context.is_alone();
            if is_ending && !state.is_known(&new.request, new.id) {
                context.metrics.vault.error(Refusal::Unavailable.code());
                return new.refuse(Refusal::Unavailable, context.now);
            }
            state.handle_request(new, context);
        });
    }

    /// The shard of a vault. FNV-1a is enough to spread ids: the maps themselves use a keyed hash.
    fn shard(&self, id: &str) -> &Shard {
        let hash = id.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        &self.shards[(hash % SHARDS as u64) as usize]
    }

    /// The part of the index that has this request. The tables themselves use the lowest and highest bits of the hash.
    fn index_of(&self, request: &RequestId) -> &Mutex<RequestIndex> {
        &self.shards[((request.keyed_hash() >> 32) % SHARDS as u64) as usize].requests
    }

    pub fn get(&self, vault: &str) -> Option<SharedState> {
        self.shard(vault).states.read().get(vault).cloned()
    }

    fn get_or_create(&self, vault: &str) -> SharedState {
        self.get(vault).unwrap_or_else(|| {
            let id = VaultId::from(vault);
            let limit = VaultLimit::new(self.context.rate());
            let new = || {
                self.context.cluster.index.insert_now(Topic::Vault, Principal::vault(vault).hash());
                Arc::new(Mutex::new(VaultState::new(id.clone(), limit)))
            };
            self.shard(vault).states.write().entry(id.clone()).or_insert_with(new).clone()
        })
    }

    /// Number of vaults that have state.
    pub fn count(&self) -> usize {
        self.shards.iter().map(|shard| shard.states.read().len()).sum()
    }

    /// Whether the vault has state, or its state fits below [`MAX_VAULTS`].
    pub fn has_room_for(&self, vault: &str) -> bool {
        let is_known = self.shard(vault).states.read().contains_key(vault);
        is_known || self.shards.iter().all(|shard| shard.states.read().len() < MAX_VAULTS / SHARDS)
    }

    /// Removes the state of idle vaults. `now` is from the monotonic clock.
    pub fn remove_idle(&self, now: Millis) {
        for Shard { states, .. } in &self.shards {
            // A state with another reference is in use.
            states.write().retain(|_, state| Arc::get_mut(state).is_none_or(|state| self.stays(state.get_mut(), now)));
        }
    }

    /// Whether a state is still needed. Removes from the index what it no longer has.
    fn stays(&self, state: &mut VaultState, now: Millis) -> bool {
        let index = &self.context.cluster.index;
        if !state.has_records() && std::mem::take(&mut state.lists_answers) {
            index.remove(Topic::Answers, Principal::vault(state.vault().as_str()).hash());
        }
        if state.is_idle(now) {
            index.remove(Topic::Vault, Principal::vault(state.vault().as_str()).hash());
        }
        !state.is_idle(now)
    }

    /// Calls `action` with the state of `vault`, which is created if missing, and carries out the effects.
    pub fn with<R>(self: &Arc<Self>, vault: &str, action: impl FnOnce(&mut VaultState, &mut Context<'_>) -> R) -> R {
        self.run(&self.get_or_create(vault), time::now(), action)
    }

    /// Like [`Vaults::with`], but does nothing if the vault has no state.
    pub fn with_known<R>(
        self: &Arc<Self>,
        vault: &str,
        action: impl FnOnce(&mut VaultState, &mut Context<'_>) -> R,
    ) -> Option<R> {
        Some(self.run(&self.get(vault)?, time::now(), action))
    }

    /// Polls all vaults of this node that have a request of that id. See [`VaultState::poll`].
    pub fn poll(self: &Arc<Self>, request: &str, requester: &Submitter) -> Polled {
        let id = RequestId::from(request);
        // The index is unlocked before a vault is locked, because effects take these locks in the other order.
        let vaults: Vec<_> = self.index_of(&id).lock().iter_hash(id.keyed_hash()).cloned().collect();
        let now = time::now();
        vaults.iter().map(|(_, state)| state.lock().poll(&id, requester, now)).fold(Polled::Unknown, Polled::or)
    }

    /// Calls `action` with the state of every vault, one after the other.
    pub fn for_each(self: &Arc<Self>, mut action: impl FnMut(&mut VaultState, &mut Context<'_>)) {
        for shard in 0..SHARDS {
            self.for_each_in(shard, &mut action);
        }
    }

    /// Like [`Vaults::for_each`], for one of the [`SHARDS`].
    pub fn for_each_in(self: &Arc<Self>, shard: usize, action: &mut dyn FnMut(&mut VaultState, &mut Context<'_>)) {
        let states = self.shards.get(shard).map(|shard| shard.states.read().values().cloned().collect::<Vec<_>>());
        for state in states.into_iter().flatten() {
            self.run(&state, time::now(), &mut *action);
        }
    }

    /// Calls `action` with a vault's state at the wall clock's time `now`, and carries out the effects. This is
    /// compiled for each `action`, so everything that does not depend on it is in other functions.
    pub fn run<R>(
        self: &Arc<Self>,
        shared: &SharedState,
        now: Millis,
        action: impl FnOnce(&mut VaultState, &mut Context<'_>) -> R,
    ) -> R {
        let mut state = shared.lock();
        let mut effects = Vec::new();
        let mut context = self.environment(now, &mut effects);
        let result = action(&mut state, &mut context);
        self.execute_all(shared, &mut state, &mut context);
        drop(state);
        self.evict_answers(&mut context);
        result
    }

    /// Removes the oldest kept answers while records use more memory than allowed. Runs for every request, so it only
    /// reads while there is room. Tombstones go only while they take more than a quarter of the memory, so that large
    /// answers cannot push them out.
    fn evict_answers(self: &Arc<Self>, context: &mut Context<'_>) {
        let limit = self.context.settings.records_bytes;
        while self.usage.bytes.load(Ordering::Relaxed) > limit {
            let tombstone = {
                let mut tombstones = self.tombstones.lock();
                if tombstones.len() * OVERHEAD > limit / 4 { tombstones.pop_front() } else { None }
            };
            let is_tombstone = tombstone.is_some();
            let Some(kept) = tombstone.or_else(|| self.kept_answers.lock().pop_front()) else { return };
            let mut state = kept.state.lock();
            if is_tombstone {
                state.remove_tombstone(&kept.request, kept.id, context);
            } else {
                state.forget(&kept.request, kept.id, context);
            }
            self.execute_all(&kept.state, &mut state, context);
        }
    }

    /// The number of records without an answer.
    pub fn open_requests(&self) -> u64 {
        self.usage.open.load(Ordering::Relaxed) as u64
    }

    /// Whether [`Vaults::sweep`], which visits every vault, has work: there are records, or the number of connected
    /// vaults may have changed.
    pub fn needs_sweep(&self) -> bool {
        let metrics = &self.context.metrics.vault;
        self.usage.bytes.load(Ordering::Relaxed) > 0
            || metrics.record_bytes.get() > 0
            || metrics.vaults.get() != metrics.sockets.get()
    }

    /// Ends requests that have expired, and answers and tombstones that have been kept long enough.
    pub fn sweep(self: &Arc<Self>, is_draining: bool) {
        let now = time::now();
        let mut vaults = 0;
        self.for_each(|state, context| {
            vaults += i64::from(state.has_socket());
            state.expire(context);
            if is_draining {
                state.release_agents(context.monotonic);
            }
        });
        let metrics = &self.context.metrics.vault;
        metrics.vaults.set(vaults);
        metrics.record_bytes.set(i64::try_from(self.usage.bytes.load(Ordering::Relaxed)).unwrap_or(i64::MAX));
        let expired = |queue: &Mutex<VecDeque<Kept>>| queue.lock().pop_front_if(|oldest| oldest.expires <= now);
        while let Some(kept) = expired(&self.kept_answers) {
            self.run(&kept.state, now, |state, context| state.forget(&kept.request, kept.id, context));
        }
        while let Some(kept) = expired(&self.tombstones) {
            self.run(&kept.state, now, |state, context| state.remove_tombstone(&kept.request, kept.id, context));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;
    use crate::service::tests::Receiver;
    use crate::state::Effect;
    use crate::{VaultService, frames};
    use waystation_cluster::proto::{Accepted, Deliver, Notify, refused::Reason};
    use waystation_cluster::{Cluster, FrameHandler, convert};
    use waystation_observe::metrics::Metrics;
    use waystation_runtime::supervisor::Supervisor;

    #[tokio::test]
    async fn frames_are_not_kept_for_a_link_that_is_down() {
        let service = VaultService::alone();
        let vaults = &service.parts.vaults;
        let unsent = Effect::RetryFrame(vaults.context.cluster.me.clone(), Body::Accepted(Accepted::default()));
        vaults.with("vault_demo01", |_, context| context.effects.push(unsent));
        assert_eq!(vaults.unsent.lock().len(), 1);
        vaults.retry_unsent();
        assert!(vaults.unsent.lock().is_empty());
    }

    #[tokio::test]
    async fn a_refusal_arrives_once_the_link_has_room() {
        let [here, origin] = Cluster::linked().await;
        let (sender, mut received) = mpsc::unbounded_channel();
        origin.services.vault.fill(Arc::new(Receiver(sender)));
        let service = VaultService::on(here.clone(), Metrics::new(), Supervisor::new());
        // Nothing leaves the queue before the next await.
        let mut queued = 0;
        for bytes in [256 << 10, 1 << 10, 0] {
            let frame = || Body::Notify(Notify { vault_id: "v".into(), frame: vec![0; bytes].into() });
            while here.links.send(&origin.me, frame()).is_ok() {
                queued += 1;
            }
        }
        let request = Deliver {
            record_id: frames::id_bits(RecordId([7; 16])),
            vault_id: "vault_demo01".into(),
            request_id: "r1".into(),
            expires_ms: u64::MAX,
            address: Some(convert::address(Ipv4Addr::LOCALHOST.into())),
            ..Deliver::default()
        };
        service.parts.frame(&origin.me, 0, Body::Deliver(Box::new(request)));
        let retried = async {
            for _ in 0..queued {
                assert!(matches!(received.recv().await, Some(Body::Notify(_))));
            }
            service.parts.vaults.retry_unsent();
            received.recv().await
        };
        let retried = tokio::time::timeout(Duration::from_secs(30), retried).await;
        let Ok(Some(Body::Refused(refused))) = retried else { panic!("the origin still waits") };
        assert_eq!((refused.request_id.as_str(), refused.reason()), ("r1", Reason::NotHere));
    }
}
