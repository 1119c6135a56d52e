//! Handles a claim at the node to which the client is connected.
//!
//! This node asks both owner nodes of the name for a verdict. If the first owner node gives none, this node decides in
//! its place, so that an unreachable node does not lock clients out. A granted binding is also stored here.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::bindings::{Binding, bound};
use super::{Claims, Source};
use crate::convert;
use crate::proto::claim_verdict::Outcome;
use crate::proto::{self, ClaimVerdict, frame::Body, reply};
use crate::view::{Member, View};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_observe::work::Work;

/// Timeout for an owner node to decide on a claim. It may have to ask all nodes itself.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a claim is retried, and the delay between attempts. On a busy machine, a new node needs this long to find
/// its cluster.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Overall timeout of a claim, in case this node's disk hangs. The client can then try another node.
const MAX_CLAIM_TIME: Duration = Duration::from_secs(12);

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

impl Proof {
    /// Stands in for a proof where the name is the key itself, which no other key could own. Its nonce is not recorded.
    #[must_use]
    pub fn of_own_name(key: Bytes) -> Self {
        Self { key, nonce: rand::random::<[u8; 16]>().to_vec().into(), nonce_until: Millis(0) }
    }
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
    /// No node can tell which key owns the name, or a store has failed. The client may retry.
    #[error("the claim could not be checked; try again")]
    Unavailable,
}

impl Claims {
    /// Claims `principal` with `proof`. With `may_bind`, a name that no key owns is bound to the proof's key. Returns
    /// an epoch for the session, newer than any known.
    ///
    /// # Errors
    /// [`ClaimError`].
    pub async fn claim(&self, principal: &Principal, proof: &Proof, may_bind: bool) -> Result<Epoch, ClaimError> {
        let decided = async {
            let decided =
                tokio::time::timeout(MAX_CLAIM_TIME, self.claim_with_retries(principal, proof, may_bind)).await;
            decided.unwrap_or(Err(ClaimError::Unavailable))
        };
        self.for_client(Work::Proofs, decided).await
    }

    /// Repeats the claim until it is granted or refused, or until [`RETRY_TIMEOUT`] has passed.
    async fn claim_with_retries(
        &self,
        principal: &Principal,
        proof: &Proof,
        may_bind: bool,
    ) -> Result<Epoch, ClaimError> {
        // Even if this store binds the name to another key, an older binding may have won and not have arrived here
        // yet. So the owner nodes are still asked in that case, but only once, and without permission to bind.
        let known = self.key_here(principal).await.inspect_err(|error| self.log_store(error));
        let is_unknown_here = known == Ok(None);
        let has_other_key = known.is_ok_and(|known| known.is_some_and(|key| key != proof.key));
        let has_room = !(may_bind && is_unknown_here) || self.inner.bindings.admits(principal);
        let claim = proto::Claim {
            principal: Some(convert::principal(principal)),
            key: proof.key.clone(),
            nonce: proof.nonce.clone(),
            nonce_until_ms: proof.nonce_until.0,
            may_bind: may_bind && has_room && !has_other_key,
            // All retries have the same id, so that a node that has recorded the nonce for this claim grants it again.
            attempt: rand::random::<[u8; 16]>().to_vec().into(),
        };
        let begun = Instant::now();
        loop {
            let view = self.view();
            match self.attempt(&view, principal, &claim).await {
                Err(_) if has_other_key => return Err(ClaimError::KeyMismatch),
                Err(ClaimError::Unavailable) if begun.elapsed() < RETRY_TIMEOUT => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(ClaimError::Unbound) if !has_room => return Err(ClaimError::Unavailable),
                Err(error) => return Err(error),
                Ok(verdict) => {
                    if is_unknown_here {
                        let binding = Binding { key: proof.key.clone(), bound_at: Epoch(verdict.bound_at) };
                        self.store_third_copy(&view, principal, &binding).await;
                    }
                    return self.store_granted(principal, proof, &verdict).await;
                }
            }
        }
    }

    /// Asks the owner nodes once, and decides in place of the first one if no verdict settles the claim.
    async fn attempt(
        &self,
        view: &View,
        principal: &Principal,
        claim: &proto::Claim,
    ) -> Result<ClaimVerdict, ClaimError> {
        let owners: Vec<_> = view.owners(principal.hash()).map(|owner| &owner.run).collect();
        let mut verdicts = join_all(owners.iter().map(|owner| self.ask_owner(owner, claim))).await;
        if let Some(combined) = combine(&verdicts) {
            return combined;
        }
        // An unreachable owner node stays in the view while it gossips, so the client cannot wait for it to leave.
        if owners.first() != Some(&&self.inner.me) && verdicts.first().is_some_and(is_undecided) {
            verdicts[0] = self.decide_as_first_owner(principal, claim).await;
        }
        let is_unbound = !claim.may_bind && verdicts.first().is_some_and(|first| first.outcome() == Outcome::Unbound);
        combine(&verdicts).unwrap_or(Err(if is_unbound { ClaimError::Unbound } else { ClaimError::Unavailable }))
    }

    async fn ask_owner(&self, owner: &NodeRun, claim: &proto::Claim) -> ClaimVerdict {
        if *owner == self.inner.me {
            return self.decide(claim).await;
        }
        match self.inner.context.links.ask(owner, Body::Claim(claim.clone()), CLAIM_TIMEOUT).await {
            Ok(reply::Body::Claim(verdict)) => verdict,
            _ => ClaimVerdict::default(),
        }
    }

    /// Sends a new binding to one more store if this node is one of the name's owner nodes. Otherwise only two stores
    /// would have the binding until it has spread, and both may be on one machine.
    async fn store_third_copy(&self, view: &View, principal: &Principal, binding: &Binding) {
        let is_owner = |run: &NodeRun| view.owners(principal.hash()).any(|owner| owner.run == *run);
        let answers = |node: &&Member| !self.inner.context.links.is_silent(&node.run);
        if is_owner(&view.me)
            && let Some(third) = view.other_stores().filter(answers).find(|node| !is_owner(&node.run))
        {
            self.ask_all(std::iter::once(third), &Body::Bound(bound(principal, binding))).await;
        }
    }

    /// Stores the binding that an owner node has confirmed, and returns the epoch for the new session.
    async fn store_granted(
        &self,
        principal: &Principal,
        proof: &Proof,
        verdict: &ClaimVerdict,
    ) -> Result<Epoch, ClaimError> {
        let binding = Binding { key: proof.key.clone(), bound_at: Epoch(verdict.bound_at) };
        let merged = self.learn(principal, binding, Source::Here).await.map_err(|_| ClaimError::Unavailable)?;
        if merged.binding.key != proof.key {
            return Err(ClaimError::KeyMismatch);
        }
        let newest = Epoch(verdict.newest_epoch).max(self.inner.presence.newest_epoch(principal));
        Ok(self.next_epoch(newest))
    }
}

fn is_undecided(verdict: &ClaimVerdict) -> bool {
    matches!(verdict.outcome(), Outcome::Unspecified | Outcome::Unavailable)
}

/// Combines the verdicts on a claim; `None` if no node has refused it, and none has granted it.
fn combine(verdicts: &[ClaimVerdict]) -> Option<Result<ClaimVerdict, ClaimError>> {
    let has = |outcome| verdicts.iter().any(|verdict| verdict.outcome() == outcome);
    if has(Outcome::KeyMismatch) {
        return Some(Err(ClaimError::KeyMismatch));
    }
    if has(Outcome::NonceReused) {
        return Some(Err(ClaimError::NonceReused));
    }
    let newest_epoch = verdicts.iter().map(|verdict| verdict.newest_epoch).max().unwrap_or(0);
    let bound_at = verdicts.iter().map(|verdict| verdict.bound_at).filter(|at| *at > 0).min().unwrap_or(0);
    has(Outcome::Granted).then_some(Ok(ClaimVerdict { outcome: Outcome::Granted.into(), newest_epoch, bound_at }))
}
