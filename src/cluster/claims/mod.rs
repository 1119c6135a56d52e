//! Name claims: a client that proves a key owns its name from then on, on every node and after every restart.
//!
//! The first of a name's two owner nodes makes the binding of name and key, after it has asked for an existing one at
//! the second, and at every node that has not handed all its bindings over to their owners. The binding is durable
//! there, on the second owner, and on the node that the client connected to before the client gets its reply. If two
//! nodes still make one each (in a network partition, or with two views of which owner is first), the older one wins as
//! soon as they exchange them, and the services of a node that had the other one are notified.
//!
//! Nodes that share a store do not ask each other for bindings. They still tell each other of new ones, because each has
//! its own sessions.

mod announce;
pub mod bindings;
mod hand_over;
mod moves;
mod owner;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore, watch};

use crate::cluster::convert;
use crate::cluster::handover::LaggingNodes;
use crate::cluster::links::Links;
use crate::cluster::presence::Presence;
use crate::cluster::proto::claim_verdict::Outcome;
use crate::cluster::proto::{self, ClaimVerdict, frame::Body, reply};
use crate::cluster::view::View;
use crate::domain::clock::{Epoch, HybridClock, Millis};
use crate::domain::ids::NodeRun;
use crate::domain::principal::Principal;
use crate::observe::log_limiter::LogLimiter;
use crate::runtime::supervisor::Supervisor;
use crate::runtime::time;
use crate::store::{Records, StoreError};

use bindings::{Binding, Bindings};
use hand_over::Unstored;

/// Time-out for an owner node to decide on a claim. It may have to ask all nodes itself.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a claim is retried, and the pause between attempts: long enough for two dead owner nodes to leave the view,
/// even on a busy machine.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Time after which a client is sent elsewhere: the disk of this node may hang.
const MAX_CLAIM_TIME: Duration = Duration::from_secs(12);

/// Time-out for the store when a federated cluster asks who owns a name. A database that is away keeps reads waiting for
/// longer than that cluster does, which takes silence for a name without an owner.
const READ_TIMEOUT: Duration = Duration::from_millis(600);

/// Most names that this node binds at once. Other claims are retried.
const MAX_BINDS: usize = 4_096;

/// A client's proof that it has a key. Its signature has been verified.
#[derive(Debug, Clone)]
pub struct Proof {
    /// The public key.
    pub key: Bytes,
    /// The nonce of the proof.
    pub nonce: Bytes,
    /// End of the time in which the nonce must not be used again.
    pub nonce_until: Millis,
}

/// Why a claim was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// Another key owns the name.
    #[error("another key owns that name")]
    KeyMismatch,
    /// The nonce of the proof has been used before.
    #[error("that proof has been used before")]
    NonceReused,
    /// No key owns the name, and this claim may not bind it.
    #[error("nobody owns that name")]
    Unbound,
    /// The owner nodes did not answer. The client may retry.
    #[error("the claim could not be checked; try again")]
    Unavailable,
}

/// Callback for a name that may have another key than this node knew before, with the name and its key.
pub type Rebound = dyn Fn(&Principal, &Bytes) + Send + Sync;

/// A node's part in name claims. Clones share it.
#[derive(Clone)]
pub struct Claims {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeRun,
    view: watch::Receiver<Arc<View>>,
    links: Links,
    presence: Presence,
    bindings: Bindings,
    clock: Mutex<HybridClock>,
    rebound: RwLock<Vec<Arc<Rebound>>>,
    /// Owner nodes that did not answer when bindings were sent to them.
    lagging: Mutex<LaggingNodes>,
    /// Names whose binding an owner node has not stored.
    unstored: Mutex<Unstored>,
    /// Wakes the task that sends these.
    has_unstored: Notify,
    /// Whether other nodes may have the store of this one.
    is_store_shared: bool,
    /// Wakes the task that announces bindings which their maker could not announce.
    missed: Notify,
    /// Every client that proves a key meets an error of the store.
    log: Mutex<LogLimiter>,
    /// Permits for binding names.
    bind_permits: Arc<Semaphore>,
    supervisor: Supervisor,
}

impl Claims {
    /// Keeps bindings in `records`.
    #[must_use]
    pub fn new(
        me: NodeRun,
        view: watch::Receiver<Arc<View>>,
        links: Links,
        presence: Presence,
        records: Arc<dyn Records>,
        supervisor: Supervisor,
    ) -> Self {
        let is_store_shared = view.borrow().is_store_shared();
        let inner = Inner {
            me,
            view,
            links,
            presence,
            bindings: Bindings::new(records),
            clock: Mutex::default(),
            rebound: RwLock::default(),
            lagging: Mutex::default(),
            unstored: Mutex::default(),
            has_unstored: Notify::new(),
            is_store_shared,
            missed: Notify::new(),
            log: Mutex::new(LogLimiter::once_a_minute()),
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

    /// Claims `principal` with `proof`. With `may_bind`, a name that no key owns is bound to this one. Returns an epoch
    /// for the session, newer than any known.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub async fn claim(&self, principal: &Principal, proof: &Proof, may_bind: bool) -> Result<Epoch, ClaimError> {
        let decided = tokio::time::timeout(MAX_CLAIM_TIME, self.decided(principal, proof, may_bind)).await;
        decided.unwrap_or(Err(ClaimError::Unavailable))
    }

    async fn decided(&self, principal: &Principal, proof: &Proof, may_bind: bool) -> Result<Epoch, ClaimError> {
        // An older binding may have won against the one here, and this node may have missed that. So it asks the owner
        // nodes all the same, but only once, and they bind nothing.
        let has_other_key = self.known(principal).await.is_some_and(|known| known.key != proof.key);
        // All retries have the same id, so that an owner node that has recorded the nonce for this claim grants it
        // again.
        let attempt = rand::random();
        let begun = Instant::now();
        loop {
            let view = self.inner.view.borrow().clone();
            match self.attempt(&view, principal, proof, may_bind && !has_other_key, attempt).await {
                Err(_) if has_other_key => return Err(ClaimError::KeyMismatch),
                Err(ClaimError::Unavailable) if begun.elapsed() < RETRY_TIMEOUT => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
                Ok(verdict) => return self.granted(&view, principal, proof, &verdict, has_other_key).await,
            }
        }
    }

    /// The key that owns `principal`, as far as the live nodes that answer know.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`] if no other store has a key, and that of this node cannot be read in time.
    pub async fn owner_of(&self, principal: &Principal) -> Result<Option<Bytes>, ClaimError> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.inner.bindings.get(principal)).await.ok();
        let known = read.and_then(|read| read.inspect_err(|error| self.log_store(error)).ok());
        let found = match &known {
            Some(Some(binding)) => Some(binding.clone()),
            Some(None) | None => self.find_elsewhere(principal).await.0,
        };
        if found.is_none() && known.is_none() { Err(ClaimError::Unavailable) } else { Ok(found.map(|found| found.key)) }
    }

    /// Whether a key owns `principal`. Unlike [`Claims::owner_of`], this fails if a live node does not answer and no
    /// other knows a key: the silent node may know one.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`]: retry; the silent node answers soon, or leaves the view.
    pub async fn is_owned(&self, principal: &Principal) -> Result<bool, ClaimError> {
        let known = self.inner.bindings.get(principal).await.inspect_err(|error| self.log_store(error));
        if known.map_err(|_| ClaimError::Unavailable)?.is_some() {
            return Ok(true);
        }
        match self.find_elsewhere(principal).await {
            (Some(_), _) => Ok(true),
            (None, false) => Ok(false),
            (None, true) => Err(ClaimError::Unavailable),
        }
    }

    async fn attempt(
        &self,
        view: &View,
        principal: &Principal,
        proof: &Proof,
        may_bind: bool,
        attempt: [u8; 16],
    ) -> Result<ClaimVerdict, ClaimError> {
        let claim = proto::Claim {
            principal: Some(convert::principal(principal)),
            key: proof.key.clone(),
            nonce: proof.nonce.clone(),
            nonce_until_ms: proof.nonce_until.0,
            may_bind,
            attempt: attempt.to_vec().into(),
        };
        let asked = view.owners(principal.hash()).map(|owner| {
            let run = owner.run.clone();
            let claim = claim.clone();
            async move {
                if run == self.inner.me {
                    return Some(self.decide(&claim).await);
                }
                match self.inner.links.ask(&run, Body::Claim(claim), CLAIM_TIMEOUT).await {
                    Ok(reply::Body::Claim(verdict)) => Some(verdict),
                    _ => None,
                }
            }
        });
        let verdicts = join_all(asked).await;
        let outcome = |wanted| verdicts.iter().flatten().find(|v| v.outcome() == wanted);
        if outcome(Outcome::KeyMismatch).is_some() {
            return Err(ClaimError::KeyMismatch);
        }
        if outcome(Outcome::NonceReused).is_some() {
            return Err(ClaimError::NonceReused);
        }
        if outcome(Outcome::Granted).is_some() {
            let newest = verdicts.iter().flatten().map(|v| v.newest_epoch).max().unwrap_or(0);
            let oldest = verdicts.iter().flatten().map(|v| v.bound_at).filter(|at| *at > 0).min().unwrap_or(0);
            return Ok(ClaimVerdict { outcome: 0, newest_epoch: newest, bound_at: oldest });
        }
        let all_unbound = verdicts.iter().all(|v| v.as_ref().is_some_and(|v| v.outcome() == Outcome::Unbound));
        Err(if all_unbound && !may_bind { ClaimError::Unbound } else { ClaimError::Unavailable })
    }

    /// Stores the binding that an owner node of `view` has confirmed. `has_other_key`: this node had another key for the
    /// name.
    async fn granted(
        &self,
        view: &View,
        principal: &Principal,
        proof: &Proof,
        verdict: &ClaimVerdict,
        has_other_key: bool,
    ) -> Result<Epoch, ClaimError> {
        let binding = Binding { key: proof.key.clone(), bound_at: Epoch(verdict.bound_at) };
        let merged = self.merge(view, principal, binding).await.inspect_err(|error| self.log_store(error));
        let merged = merged.map_err(|_| ClaimError::Unavailable)?;
        if merged.binding.key != proof.key {
            return Err(ClaimError::KeyMismatch);
        }
        if has_other_key {
            self.notify(principal, &merged.binding);
            // The other key has gone from their store too, so they would never find out.
            let view = self.inner.view.borrow().clone();
            self.tell(view.siblings(), principal, &merged.binding);
        }
        let newest = Epoch(verdict.newest_epoch).max(self.inner.presence.newest_epoch(principal));
        Ok(self.next_epoch(newest))
    }

    async fn known(&self, principal: &Principal) -> Option<Binding> {
        self.inner.bindings.get(principal).await.inspect_err(|error| self.log_store(error)).unwrap_or_default()
    }

    fn log_store(&self, error: &StoreError) {
        if let Some(left_out) = self.inner.log.lock().pass("store", Instant::now()) {
            tracing::error!(%error, left_out, "cannot read or write name claims in the store");
        }
    }
}
