//! The owner nodes' part in name claims: they decide on claims, and make bindings.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::oneshot;

use crate::cluster::convert;
use crate::cluster::index::Topic;
use crate::cluster::links::AskError;
use crate::cluster::proto::claim_verdict::Outcome;
use crate::cluster::proto::{self, ClaimVerdict, frame::Body, reply};
use crate::cluster::view::Member;
use crate::domain::clock::{Epoch, Millis};
use crate::domain::ids::NodeRun;
use crate::domain::principal::Principal;
use crate::runtime::time;
use crate::store::StoreError;

use super::Claims;
use super::bindings::Binding;

/// Time-out for a node to report the binding that it knows.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// Bindings that are read at a time while they are sent to other nodes.
pub(super) const PAGE: usize = 500;

impl Claims {
    /// Decides on a claim, as one of the owner nodes of its name.
    pub async fn decide(&self, claim: &proto::Claim) -> ClaimVerdict {
        let Some(principal) = convert::principal_from(claim.principal.as_ref()) else {
            return verdict(Outcome::Unavailable);
        };
        let decided = self.check(&principal, claim).await.inspect_err(|error| self.log_store(error));
        decided.unwrap_or_else(|_| verdict(Outcome::Unavailable))
    }

    async fn check(&self, principal: &Principal, claim: &proto::Claim) -> Result<ClaimVerdict, StoreError> {
        let known = match self.inner.bindings.get(principal).await? {
            Some(binding) => Some(binding),
            None if self.is_first_owner(principal) => match self.bind(principal, claim).await? {
                Ok(binding) => binding,
                Err(outcome) => return Ok(verdict(outcome)),
            },
            None => None,
        };
        if known.as_ref().is_some_and(|binding| binding.key != claim.key) {
            return Ok(verdict(Outcome::KeyMismatch));
        }
        let until = Millis(claim.nonce_until_ms);
        if !self.inner.bindings.spend(principal, &claim.nonce, &claim.attempt, until).await? {
            return Ok(verdict(Outcome::NonceReused));
        }
        let outcome = if known.is_some() { Outcome::Granted } else { Outcome::Unbound };
        Ok(ClaimVerdict {
            outcome: outcome.into(),
            newest_epoch: self.inner.presence.newest_epoch(principal).0,
            bound_at: known.map_or(0, |binding| binding.bound_at.0),
        })
    }

    fn is_first_owner(&self, principal: &Principal) -> bool {
        let view = self.inner.view.borrow();
        view.owners(principal.hash()).next().is_some_and(|owner| owner.run == self.inner.me)
    }

    /// Finds the binding of a name that is not in this node's store: on another node, or a new one if the claim may
    /// make it.
    async fn bind(
        &self,
        principal: &Principal,
        claim: &proto::Claim,
    ) -> Result<Result<Option<Binding>, Outcome>, StoreError> {
        let (found, silent) = self.find_elsewhere(principal).await;
        if let Some(binding) = found {
            return Ok(Ok(Some(self.inner.bindings.merge(principal, binding).await?.binding)));
        }
        if silent {
            // The silent node may know a binding. It answers soon, or leaves the view.
            return Ok(Err(Outcome::Unavailable));
        }
        if !claim.may_bind {
            return Ok(Ok(None));
        }
        let Ok(permit) = self.inner.bind_permits.clone().try_acquire_owned() else {
            return Ok(Err(Outcome::Unavailable));
        };
        let this = self.clone();
        let principal = principal.clone();
        let key = claim.key.clone();
        let (sender, answer) = oneshot::channel();
        // This goes on if the client leaves or its time is up: other nodes have to learn of a binding that is stored.
        self.inner.supervisor.spawn_quiet(async move {
            sender.send(this.bind_new(&principal, key).await).unwrap_or_default();
            drop(permit);
        });
        answer.await.map_err(|_| StoreError::Stopped)?.map(|binding| Ok(Some(binding)))
    }

    /// Binds a name that no node knows to `key`, and tells its owners and the nodes with sessions under the name. Returns
    /// the binding that wins.
    async fn bind_new(&self, principal: &Principal, key: Bytes) -> Result<Binding, StoreError> {
        let offered = Binding { key, bound_at: self.next_epoch(Epoch::default()) };
        let created = self.inner.bindings.create(principal, offered, self.inner.is_store_shared).await;
        // A write that has failed may be durable all the same.
        let binding = created.inspect_err(|_| self.announce_missed())?;
        self.notify(principal, &binding);
        let mut nodes = self.nodes_with_sessions(principal).await;
        let (asked, owners) = self.inner.presence.index().owners_and_unsettled(Topic::Bindings, principal.hash());
        nodes.extend(owners);
        let told = asked.others().filter(|other| nodes.contains(&other.run));
        let (found, without) = self.ask_all(told, &Body::Bound(bound(principal, &binding))).await;
        if self.inner.is_store_shared && self.inner.bindings.announced(principal).await.is_err() {
            self.announce_missed();
        }
        let view = self.inner.view.borrow().clone();
        if view.owners(principal.hash()).any(|owner| without.contains_key(&owner.run) && !view.shares_store(owner)) {
            self.send_later(principal);
        }
        // Another node may have an older binding by now.
        let Some(older) = found.filter(|found| found.beats(&binding)) else { return Ok(binding) };
        let older = self.inner.bindings.merge(principal, older).await?.binding;
        self.notify(principal, &older);
        self.tell(view.siblings(), principal, &older);
        Ok(older)
    }

    /// Asks the other stores that may have it for the binding of `principal`. Also returns whether one of them did not
    /// answer, or is missing in the view because this process was paused.
    pub(super) async fn find_elsewhere(&self, principal: &Principal) -> (Option<Binding>, bool) {
        let query = proto::BindingQuery { principal: Some(convert::principal(principal)) };
        let (view, nodes) = self.inner.presence.index().owners_and_unsettled(Topic::Bindings, principal.hash());
        let (mut found, without) = self.ask_all(view.other_stores_of(&nodes), &Body::BindingQuery(query)).await;
        let mut is_one_silent = without.into_values().any(|is_silent| is_silent);
        let is_owner = view.others().next().is_some() && view.owners(principal.hash()).any(|m| m.run == self.inner.me);
        if found.is_none() && is_owner && !self.inner.is_store_shared {
            // A node that was not asked may have handed the binding over since the caller read this store.
            let here = self.inner.bindings.get(principal).await.inspect_err(|error| self.log_store(error));
            is_one_silent |= here.is_err();
            found = here.unwrap_or_default();
        }
        (found, is_one_silent || self.inner.presence.misses_nodes(&view))
    }

    /// Sends a request to these nodes. Returns the binding in their replies that wins, and the nodes that
    /// named none, each with whether it did not answer.
    pub(super) async fn ask_all(
        &self,
        nodes: impl Iterator<Item = &Member>,
        body: &Body,
    ) -> (Option<Binding>, HashMap<NodeRun, bool>) {
        let mut answers = self.inner.links.ask_each(nodes, body, NODE_TIMEOUT);
        let mut best = None::<Binding>;
        let mut without = HashMap::new();
        while let Some((node, answer)) = answers.next().await {
            let is_silent = !matches!(answer, Ok(reply::Body::Binding(_)));
            match binding_in(answer) {
                Some(found) if best.as_ref().is_none_or(|best| found.beats(best)) => best = Some(found),
                Some(_) => {}
                None => {
                    without.insert(node, is_silent);
                }
            }
        }
        (best, without)
    }

    /// Replies to another node with the binding that this one knows.
    pub async fn answer_query(self, query: proto::BindingQuery) -> reply::Body {
        let Some(principal) = convert::principal_from(query.principal.as_ref()) else {
            return reply::Body::Failed("unknown kind of principal".to_owned());
        };
        match self.inner.bindings.get(&principal).await.inspect_err(|error| self.log_store(error)) {
            Ok(found) => reply::Body::Binding(found.as_ref().map(binding_found).unwrap_or_default()),
            Err(error) => reply::Body::Failed(error.to_string()),
        }
    }

    /// Handles a binding from another node. It is stored if it wins and this node owns the name or had a binding for
    /// it. If another one wins, the sender gets that one. The reply has no key if this node has stored none.
    pub async fn answer_bound(self, from: NodeRun, offered: proto::Bound) -> reply::Body {
        let Some((principal, binding)) = convert::principal_from(offered.principal.as_ref())
            .map(|principal| (principal, Binding { key: offered.key, bound_at: Epoch(offered.bound_at) }))
        else {
            return reply::Body::Failed("unknown kind of principal".to_owned());
        };
        self.inner.clock.lock().observe(time::now(), binding.bound_at);
        match self.adopt(&principal, binding.clone()).await.inspect_err(|error| self.log_store(error)) {
            Ok(winner) => {
                if let Some(winner) = winner.as_ref().filter(|winner| **winner != binding) {
                    let body = Body::Bound(bound(&principal, winner));
                    self.inner.links.send(&from, body).unwrap_or_default();
                }
                reply::Body::Binding(winner.as_ref().map(binding_found).unwrap_or_default())
            }
            Err(error) => reply::Body::Failed(error.to_string()),
        }
    }

    /// Returns the binding that this node has now.
    pub(super) async fn adopt(&self, principal: &Principal, binding: Binding) -> Result<Option<Binding>, StoreError> {
        let view = self.inner.view.borrow().clone();
        let owns = view.owners(principal.hash()).any(|owner| owner.run == self.inner.me);
        let known = self.inner.bindings.get(principal).await?;
        if known.is_none() && !owns {
            self.notify(principal, &binding);
            return Ok(None);
        }
        let merged = self.merge(&view, principal, binding).await?;
        // An unchanged row may be news too: another node of this store has written it.
        self.notify(principal, &merged.binding);
        if merged.changed && known.is_some() {
            // Any node may have accepted the replaced key. One that misses this asks the owner nodes at the next
            // registration with either key.
            self.tell(view.others(), principal, &merged.binding);
        }
        Ok(Some(merged.binding))
    }
}

fn verdict(outcome: Outcome) -> ClaimVerdict {
    ClaimVerdict { outcome: outcome.into(), newest_epoch: 0, bound_at: 0 }
}

pub(super) fn bound(principal: &Principal, binding: &Binding) -> proto::Bound {
    proto::Bound {
        principal: Some(convert::principal(principal)),
        key: binding.key.clone(),
        bound_at: binding.bound_at.0,
    }
}

fn binding_found(binding: &Binding) -> proto::BindingFound {
    proto::BindingFound { key: binding.key.clone(), bound_at: binding.bound_at.0 }
}

/// Whether a node to which a binding was sent has one now.
pub(super) fn is_stored(answer: &Result<reply::Body, AskError>) -> bool {
    matches!(answer, Ok(reply::Body::Binding(found)) if !found.key.is_empty())
}

/// The binding that a node has named, if any.
fn binding_in(answer: Result<reply::Body, AskError>) -> Option<Binding> {
    let Ok(reply::Body::Binding(found)) = answer else { return None };
    (!found.key.is_empty()).then(|| Binding { key: found.key, bound_at: Epoch(found.bound_at) })
}
