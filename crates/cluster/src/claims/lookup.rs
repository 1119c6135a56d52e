//! Finds out whether a key owns a name.
//!
//! This node's store has every binding, except those that were created in the last second or while the node was
//! unreachable. To cover these too, a name that the store lacks is looked up at its first owner node and at all nodes
//! that are not settled. If they do not answer, the name counts as free, unless this store has never caught up with its
//! cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;

use super::bindings::{Binding, PREFIX, binding_found, principal_in};
use super::{ClaimError, Claims, NODE_TIMEOUT, Source};
use crate::index::Topic;
use crate::proto::{self, BindingFound, frame::Body, reply};
use crate::view::{Member, View};
use crate::{belongings, convert};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::attachment::OwnerHash;
use waystation_domain::principal::Principal;
use waystation_observe::work::Work;
use waystation_platform::time;
use waystation_store::StoreError;

/// Timeout for reading the store when a federated cluster asks which key owns a name. A database that is down would
/// delay the reply until that cluster has given up, and it would then treat the name as free.
const READ_TIMEOUT: Duration = Duration::from_millis(600);

/// The replies of nodes that were asked for a binding, or were sent one.
#[derive(Default)]
pub struct Replies {
    /// The binding that wins among those in the replies.
    pub best: Option<Binding>,
    /// The nodes that have no binding of the name, although they have caught up with their cluster.
    without: Vec<NodeRun>,
    /// The nodes that did not answer.
    silent: Vec<NodeRun>,
}

impl Claims {
    /// The key to which the store of this node binds `principal`. No other node is asked.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn key_here(&self, principal: &Principal) -> Result<Option<Bytes>, StoreError> {
        Ok(self.inner.bindings.get(principal).await?.map(|binding| binding.key))
    }

    /// The names that this node's store binds to a key, except for the key's own id, each with the epoch of its
    /// binding. They are found among the key's [belongings].
    ///
    /// # Errors
    /// When the store fails.
    pub async fn names_of(&self, key: &[u8]) -> Result<Vec<(Principal, Epoch)>, StoreError> {
        let rows = belongings::list(&*self.inner.rows.store, OwnerHash::of(key), PREFIX).await?;
        let mut listed: BTreeSet<_> = rows.iter().filter_map(|row| principal_in(PREFIX, row)).collect();
        // Stores from before 0.5.0 list nothing, and the search for their bindings leaves the many client ids out.
        listed.insert(Principal::mailbox_client(&hex::encode_upper(key)));
        let mut names = Vec::new();
        for name in listed {
            let binding = self.binding_here(&name).await?.filter(|binding| binding.key == key);
            names.extend(binding.map(|binding| (name, binding.bound_at)));
        }
        Ok(names)
    }

    /// Like [`Claims::key_here`], but returns the whole binding, including its epoch.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn binding_here(&self, principal: &Principal) -> Result<Option<Binding>, StoreError> {
        self.inner.bindings.get(principal).await
    }

    /// The key that owns `principal`, as far as this node and the live nodes that answer know.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`] if no other store has a binding, and this node's store cannot be read in time.
    pub async fn owner_of(&self, principal: &Principal) -> Result<Option<Bytes>, ClaimError> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.key_here(principal)).await.ok();
        let known = read.and_then(|read| read.inspect_err(|error| self.log_store(error)).ok());
        if let Some(Some(key)) = known {
            return Ok(Some(key));
        }
        match self.ask_for(principal).await.1.best {
            None if known.is_none() => Err(ClaimError::Unavailable),
            found => Ok(found.map(|binding| binding.key)),
        }
    }

    /// Whether a key owns `principal`. Unlike [`Claims::owner_of`], this fails if it cannot be sure that the name is
    /// free.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`] if the store fails, or if the store has never caught up with its cluster and no
    /// caught-up node answers.
    pub async fn is_owned(&self, principal: &Principal) -> Result<bool, ClaimError> {
        let is_owned = async {
            let known = self.key_here(principal).await.map_err(|error| self.unavailable(&error))?;
            Ok(known.is_some() || self.find_elsewhere(principal).await?.is_some())
        };
        self.for_client(Work::Owners, is_owned).await
    }

    /// Asks other nodes for a binding that this node's store lacks, and stores the binding if there is one. Returns
    /// `None` only if the name is known to be free, and [`ClaimError::Unavailable`] if that is uncertain.
    pub(super) async fn find_elsewhere(&self, principal: &Principal) -> Result<Option<Binding>, ClaimError> {
        let is_new = self.inner.catch_up_state.is_new().await.map_err(|error| self.unavailable(&error))?;
        let (view, replies) = self.ask_for(principal).await;
        if let Some(found) = replies.best {
            // The binding is valid even if this store fails to save it.
            let merged = self.learn(principal, found.clone(), Source::Here).await;
            return Ok(Some(merged.map_or(found, |merged| merged.binding)));
        }
        // A node that was not asked may have sent the binding since the caller read the store.
        if view.other_stores().next().is_some()
            && let Some(arrived) = self.inner.bindings.get(principal).await.map_err(|error| self.unavailable(&error))?
        {
            return Ok(Some(arrived));
        }
        let is_vouched_for = !is_new || view.others().any(|node| replies.without.contains(&node.run));
        let is_certain = is_vouched_for && !self.inner.context.pauses.misses(&view, time::monotonic());
        if is_certain { Ok(None) } else { Err(ClaimError::Unavailable) }
    }

    /// Asks the other stores that may have a binding which this store lacks. Returns the view that was used, and the
    /// replies.
    async fn ask_for(&self, principal: &Principal) -> (Arc<View>, Replies) {
        let query = Body::BindingQuery(proto::BindingQuery { principal: Some(convert::principal(principal)) });
        let index = &self.inner.context.index;
        let (view, mut nodes) = index.owners_and_unsettled(Topic::Bindings, principal.hash());
        if index.is_settled(Topic::Bindings, &view.me) {
            if let Some(second) = view.owners(principal.hash()).nth(1)
                && index.is_settled(Topic::Bindings, &second.run)
            {
                nodes.retain(|node| *node != second.run);
            }
            let replies = self.ask_all(view.other_stores_of(&nodes), &query).await;
            if replies.best.is_some() || replies.silent.is_empty() {
                return (view, replies);
            }
            // A node that did not answer may have forwarded a binding to any other node, so ask all of them.
            let others = view.other_stores().filter(|node| !replies.silent.contains(&node.run));
            let again = self.ask_all(others, &query).await;
            return (view, Replies { silent: [replies.silent, again.silent].concat(), ..again });
        }
        let replies = self.ask_all(view.other_stores(), &query).await;
        (view, replies)
    }

    /// Sends `body` to each of `nodes`, and collects the bindings with which they reply.
    pub(super) async fn ask_all(&self, nodes: impl Iterator<Item = &Member>, body: &Body) -> Replies {
        let mut answers = self.inner.context.links.ask_each(nodes, body, NODE_TIMEOUT);
        let mut replies = Replies::default();
        let name = if let Body::BindingQuery(query) = body { query.principal.as_ref() } else { None };
        let release = convert::principal_from(name).and_then(|name| self.inner.bindings.blocks.release(&name));
        let is_void =
            |found: &BindingFound| release.as_ref().is_some_and(|it| it.voids(&found.key, Epoch(found.bound_at)));
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(reply::Body::Binding(found)) if !found.key.is_empty() && !is_void(&found) => {
                    let found = Binding { key: found.key, bound_at: Epoch(found.bound_at) };
                    replies.best = replies.best.filter(|best| best.beats(&found)).or(Some(found));
                }
                Ok(reply::Body::Binding(found)) => replies.without.extend((!found.is_new).then_some(node)),
                _ => replies.silent.push(node),
            }
        }
        replies
    }

    /// Replies to another node's query with this store's binding of the name, or with whether this store is new.
    pub async fn answer_query(self, query: proto::BindingQuery) -> Result<reply::Body, StoreError> {
        let Some(principal) = convert::principal_from(query.principal.as_ref()) else {
            return Ok(reply::Body::Failed("unknown kind of principal".to_owned()));
        };
        // Read this flag first, or a store that catches up in between would vouch for a binding's absence by mistake.
        let is_new = self.inner.catch_up_state.is_new().await?;
        let found = self.inner.bindings.get(&principal).await?;
        Ok(reply::Body::Binding(found.as_ref().map_or(BindingFound { is_new, ..Default::default() }, binding_found)))
    }

    pub(super) fn unavailable(&self, error: &StoreError) -> ClaimError {
        self.log_store(error);
        ClaimError::Unavailable
    }
}
