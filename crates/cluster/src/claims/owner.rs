//! The work of a name's two owner nodes: both check a claim against the binding and record its nonce to prevent
//! replays, and the first one creates the binding if the name is free.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::bindings::{Binding, bound};
use super::spread::Source;
use super::{ClaimError, Claims};
use crate::convert;
use crate::index::Topic;
use crate::proto::claim_verdict::Outcome;
use crate::proto::{self, ClaimVerdict, frame::Body};
use waystation_domain::clock::Millis;
use waystation_domain::principal::{Kind, Principal};
use waystation_store::StoreError;

impl Claims {
    /// Decides on a claim, as one of the owner nodes of its name.
    pub async fn decide(&self, claim: &proto::Claim) -> ClaimVerdict {
        let Some(principal) = convert::principal_from(claim.principal.as_ref()) else {
            return verdict(Outcome::Unavailable);
        };
        if self.view().owners(principal.hash()).next().is_some_and(|first| first.run == self.inner.me) {
            return self.decide_as_first_owner(&principal, claim).await;
        }
        let known = self.inner.bindings.get(&principal).await.map_err(|error| self.unavailable(&error));
        self.judge(&principal, claim, known).await
    }

    /// Decides on a claim, and binds the name if no key owns it and the claim asks for that.
    pub(super) async fn decide_as_first_owner(&self, principal: &Principal, claim: &proto::Claim) -> ClaimVerdict {
        let binding = self.find_or_bind(principal, claim).await;
        self.judge(principal, claim, binding).await
    }

    /// Checks a claim against the binding of its name, and records its nonce as used.
    async fn judge(
        &self,
        principal: &Principal,
        claim: &proto::Claim,
        binding: Result<Option<Binding>, ClaimError>,
    ) -> ClaimVerdict {
        let Ok(binding) = binding else { return verdict(Outcome::Unavailable) };
        if binding.as_ref().is_some_and(|binding| binding.key != claim.key) {
            return verdict(Outcome::KeyMismatch);
        }
        let until = Millis(claim.nonce_until_ms);
        let spent = self.inner.bindings.spend(principal, &claim.nonce, &claim.attempt, until).await;
        match spent.inspect_err(|error| self.log_store(error)) {
            Ok(true) => ClaimVerdict {
                outcome: if binding.is_some() { Outcome::Granted } else { Outcome::Unbound }.into(),
                newest_epoch: self.inner.presence.newest_epoch(principal).0,
                bound_at: binding.map_or(0, |binding| binding.bound_at.0),
            },
            Ok(false) => verdict(Outcome::NonceReused),
            Err(_) => verdict(Outcome::Unavailable),
        }
    }

    async fn find_or_bind(&self, principal: &Principal, claim: &proto::Claim) -> Result<Option<Binding>, ClaimError> {
        let mut found = self.inner.bindings.get(principal).await.map_err(|error| self.unavailable(&error))?;
        // No other key can own a name that is the key itself, so even a node that knows no bindings may bind it.
        let is_own_key = principal.kind == Kind::Mailbox && *principal.name == hex::encode(&claim.key);
        if found.is_none() && !is_own_key {
            found = self.find_elsewhere(principal).await?;
        }
        if found.is_some() || !claim.may_bind {
            return Ok(found);
        }
        let permit = self.inner.bind_permits.clone().try_acquire_owned().map_err(|_| ClaimError::Unavailable)?;
        let this = self.clone();
        let principal = principal.clone();
        let key = claim.key.clone();
        let (sender, answer) = oneshot::channel();
        // This goes on if the client leaves or its time is up: other nodes have to learn of a binding that is stored.
        self.inner.supervisor.spawn_quiet(async move {
            let _ = sender.send(this.bind(&principal, key).await);
            drop(permit);
        });
        answer.await.map_err(|_| ClaimError::Unavailable)?.map(Some).map_err(|error| self.unavailable(&error))
    }

    /// Binds a free name to `key`, and tells the name's owner nodes and the nodes with sessions under the name. Returns
    /// the binding that wins.
    async fn bind(&self, principal: &Principal, key: Bytes) -> Result<Binding, StoreError> {
        self.inner.catch_up_state.before_write().await?;
        let offered = Binding { key, bound_at: self.epoch_after_release(principal) };
        let created = self.inner.bindings.create(principal, offered, self.inner.is_store_shared).await;
        // A write that has failed may be durable all the same.
        let binding = created.inspect_err(|_| self.announce_missed())?;
        self.notify(principal, &binding);
        self.pass_on(principal, &binding, Source::Here);
        let mut nodes = self.nodes_with_sessions(principal).await;
        let (view, owners) = self.inner.context.index.owners_and_unsettled(Topic::Bindings, principal.hash());
        nodes.extend(owners);
        nodes.extend(self.relaying_siblings());
        let told = view.others().filter(|other| nodes.contains(&other.run));
        let replies = self.ask_all(told, &Body::Bound(bound(principal, &binding))).await;
        if self.inner.is_store_shared && self.inner.bindings.announced(principal).await.is_err() {
            self.announce_missed();
        }
        // Another node may have an older binding by now.
        match replies.best.filter(|found| found.beats(&binding)) {
            Some(older) => Ok(self.learn(principal, older, Source::Here).await?.binding),
            None => Ok(binding),
        }
    }
}

fn verdict(outcome: Outcome) -> ClaimVerdict {
    ClaimVerdict { outcome: outcome.into(), newest_epoch: 0, bound_at: 0 }
}
