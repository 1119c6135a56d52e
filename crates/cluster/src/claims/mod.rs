//! Key bindings: a client that proves a key owns its name from then on, on every node and after every restart. A
//! *claim* is a client's attempt to use a name, and a *binding* is the stored fact that the name belongs to a key.
//!
//! The answer "no key owns this name" must be right whichever nodes can be reached, so every store keeps every binding.
//! The older of two bindings for one name wins, unless an operator has released it, so stores can merge in any order.
//!
//! The first of a name's two owner nodes creates the binding. Before the client gets its reply, the binding is durable
//! on both owner nodes and on the client's node, or on a third node if the client's node is itself an owner node. It
//! reaches all other stores within a second. Nodes that share a store do not need to copy bindings to each other, but
//! they still announce new ones, because each node has its own sessions to end.
//!
//! | file | content |
//! |---|---|
//! | `binding`, `bindings` | the forms of one binding, and the bindings and nonces in this node's store |
//! | `claim` | handles a claim at the client's node |
//! | `owner` | decides a claim at an owner node, and creates the binding |
//! | `lookup` | finds out whether a key owns a name |
//! | `announce` | ends the sessions of other keys, here and on other nodes |
//! | `neighbours`, `spread` | the nodes to which this node forwards new bindings, and the batches that carry them |
//! | `catch_up`, `compare` | anti-entropy: chooses an upstream node, and makes the two stores equal |
//! | `catch_up_state` | remembers whether this store has ever caught up with its cluster |
//! | `release` | takes a name from its key, at an operator's command |
//! | `moves` | imports bindings from a former store and from evacuated nodes |

mod announce;
pub(crate) mod binding;
pub mod bindings;
mod catch_up;
mod catch_up_state;
mod claim;
mod compare;
mod lookup;
mod moves;
mod neighbours;
mod owner;
mod release;
mod spread;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::comparison::{PAGE, PAGE_TIMEOUT, Rows};
use crate::context::Context;
use crate::presence::Presence;
use crate::replicated_records::Blocks;
use crate::resync::Resync;
use crate::view::View;
use waystation_domain::clock::{Epoch, HybridClock};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_observe::log_limiter::LogLimiter;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;
use waystation_store::StoreError;

use bindings::Bindings;
use catch_up::{ClusterSize, Progress};
use catch_up_state::CatchUpState;
pub use claim::{ClaimError, Proof};
use neighbours::Neighbours;
pub(crate) use spread::Source;

/// Timeout for a node to report or store one binding.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Most names that this node binds at once. Other claims are retried.
const MAX_BINDS: usize = 4_096;

/// Callback for a name whose key may have changed. It receives the name and its key, which is empty if it is free.
pub type Rebound = dyn Fn(&Principal, &Bytes) + Send + Sync;

/// A node's part in name claims. Clones share it.
#[derive(Clone)]
pub struct Claims {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeRun,
    context: Arc<Context>,
    presence: Presence,
    rows: Arc<Rows>,
    bindings: Bindings,
    catch_up_state: CatchUpState,
    clock: Mutex<HybridClock>,
    rebound: RwLock<Vec<Arc<Rebound>>>,
    neighbours: Mutex<Neighbours>,
    /// Sends the batches, one at a time to each neighbour.
    batches: Resync<NodeRun>,
    /// Wakes the task that catches up with the upstream node.
    behind: Notify,
    progress: Mutex<Progress>,
    /// Returns the cluster's size according to the seeds. It is set once the node has joined its cluster.
    cluster_size: OnceLock<ClusterSize>,
    /// Whether other nodes may use the same store as this node.
    is_store_shared: bool,
    /// Wakes the task that announces bindings whose creating node failed to announce them.
    missed: Notify,
    /// Rate-limits the logging of store errors, which every handshake would otherwise log.
    log: Mutex<LogLimiter>,
    /// The latest store error and its time, to report as the cause when a claim fails.
    store_error: Mutex<Option<(Instant, StoreError)>>,
    /// Permits for binding names.
    bind_permits: Arc<Semaphore>,
    supervisor: Supervisor,
}

impl Claims {
    /// Keeps bindings in the store of `rows`.
    #[must_use]
    pub(super) fn new(
        context: Arc<Context>,
        presence: Presence,
        rows: Arc<Rows>,
        blocks: Arc<Blocks>,
        supervisor: Supervisor,
    ) -> Self {
        let first = context.view();
        let inner = Inner {
            me: first.me.clone(),
            context,
            presence,
            bindings: Bindings { records: rows.store.clone(), blocks },
            catch_up_state: CatchUpState::new(rows.store.clone()),
            rows,
            clock: Mutex::default(),
            rebound: RwLock::default(),
            neighbours: Mutex::default(),
            batches: Resync::default(),
            behind: Notify::new(),
            progress: Mutex::default(),
            cluster_size: OnceLock::new(),
            is_store_shared: first.is_store_shared(),
            missed: Notify::new(),
            log: Mutex::new(LogLimiter::once_a_minute()),
            store_error: Mutex::default(),
            bind_permits: Arc::new(Semaphore::new(MAX_BINDS)),
            supervisor,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Registers a callback for names that get another key.
    pub fn on_rebound(&self, rebound: Arc<Rebound>) {
        self.inner.rebound.write().push(rebound);
    }

    /// Removes the callbacks, so that the services can be dropped. Called once the node has stopped.
    pub fn clear(&self) {
        self.inner.rebound.write().clear();
    }

    /// Returns a new epoch, larger than `seen` and than all earlier ones.
    pub fn next_epoch(&self, seen: Epoch) -> Epoch {
        let mut clock = self.inner.clock.lock();
        clock.observe(time::now(), seen);
        clock.tick(time::now())
    }

    /// Marks the store as caught up, as if it had been in its cluster before.
    #[cfg(any(test, feature = "testing"))]
    pub fn assume_caught_up(&self) {
        self.inner.catch_up_state.assume_caught_up();
    }

    fn view(&self) -> Arc<View> {
        self.inner.context.view()
    }

    /// Awaits `done`, an operation for which a client waits, and reports its success or failure under `work`. A refusal
    /// that is the client's own fault counts as neither.
    async fn for_client<T>(
        &self,
        work: Work,
        done: impl Future<Output = Result<T, ClaimError>>,
    ) -> Result<T, ClaimError> {
        let (begun, outcomes) = (Instant::now(), &self.inner.context.metrics.work);
        let outcome = done.await;
        match &outcome {
            Ok(_) => outcomes.served(work),
            Err(ClaimError::Unavailable) => match &*self.inner.store_error.lock() {
                Some((at, error)) if *at >= begun => outcomes.failed(work, error),
                _ => outcomes.failed(work, "no store that knows the name has answered in time"),
            },
            Err(ClaimError::KeyMismatch | ClaimError::NonceReused | ClaimError::Unbound) => {}
        }
        outcome
    }

    /// Logs a store error, at most once a minute, and remembers it for [`Claims::for_client`].
    fn log_store(&self, error: &StoreError) {
        *self.inner.store_error.lock() = Some((Instant::now(), error.clone()));
        if let Some(left_out) = self.inner.log.lock().pass("store", Instant::now()) {
            tracing::error!(%error, left_out, "cannot read or write name claims in the store");
        }
    }
}
