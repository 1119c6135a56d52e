//! Finds out whether a key owns a name.
//!
//! This node's store answers for all names but those that were bound in the last second, or while it was away. So that
//! these are safe too in a cluster that works, it asks the name's first owner node, and the nodes that are not settled.
//! Their silence is no obstacle, unless this store has never caught up with its cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;

use super::bindings::{Binding, binding_found};
use super::{ClaimError, Claims, NODE_TIMEOUT};
use crate::cluster::convert;
use crate::cluster::index::Topic;
use crate::cluster::proto::{self, BindingFound, frame::Body, reply};
use crate::cluster::view::{Member, View};
use crate::domain::clock::Epoch;
use crate::domain::ids::NodeRun;
use crate::domain::principal::Principal;
use crate::observe::work::Work;
use crate::runtime::time;
use crate::store::{MAX_PAGE_RECORDS, StoreError};

/// Timeout for the store when a federated cluster asks who owns a name. A database that is down keeps reads waiting for
/// longer than that cluster does, which takes silence for a name without an owner.
const READ_TIMEOUT: Duration = Duration::from_millis(600);

/// The replies of nodes that were asked for a binding, or were sent one.
#[derive(Default)]
pub struct Replies {
    /// The binding that wins among those in the replies.
    pub best: Option<Binding>,
    /// The nodes that have a binding of the name.
    pub with_binding: Vec<NodeRun>,
    /// The nodes that have none, although they have caught up with their cluster.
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

    /// Returns the names in this node's store that are wanted, given their keys. It reads all bindings.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn names_here(
        &self,
        is_wanted: impl Fn(&Principal, &[u8]) -> bool,
    ) -> Result<Vec<Principal>, StoreError> {
        let (mut names, mut after) = (Vec::new(), None::<Bytes>);
        loop {
            let (rows, last) = self.inner.bindings.page(after.as_deref(), MAX_PAGE_RECORDS).await?;
            names.extend(
                rows.into_iter().filter(|row| is_wanted(&row.principal, &row.binding.key)).map(|row| row.principal),
            );
            if last.is_none() {
                return Ok(names);
            }
            after = last;
        }
    }

    /// The same with the date of the binding.
    pub(in crate::cluster) async fn binding_here(&self, principal: &Principal) -> Result<Option<Binding>, StoreError> {
        self.inner.bindings.get(principal).await
    }

    /// The key that owns `principal`, as far as this node and the live nodes that answer know.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`] if no other store has a key, and that of this node cannot be read in time.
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

    /// Whether a key owns `principal`. Unlike [`Claims::owner_of`], this does not guess.
    ///
    /// # Errors
    /// [`ClaimError::Unavailable`] if the store fails, or if it has never caught up with its cluster and no node answers
    /// that has.
    pub async fn is_owned(&self, principal: &Principal) -> Result<bool, ClaimError> {
        let is_owned = async {
            let known = self.key_here(principal).await.map_err(|error| self.unavailable(&error))?;
            Ok(known.is_some() || self.find_elsewhere(principal).await?.is_some())
        };
        self.for_client(Work::Owners, is_owned).await
    }

    /// Looks for the binding of a name that this node's store has lacked, and stores it.
    pub(super) async fn find_elsewhere(&self, principal: &Principal) -> Result<Option<Binding>, ClaimError> {
        let is_new = self.inner.standing.is_new().await.map_err(|error| self.unavailable(&error))?;
        let (view, replies) = self.ask_for(principal).await;
        if let Some(found) = replies.best {
            // A store that cannot take the binding is no reason to doubt it.
            let merged = self.learn(principal, found.clone(), None).await;
            return Ok(Some(merged.map_or(found, |merged| merged.binding)));
        }
        // A node that was not asked may have sent the binding since the caller read the store.
        if view.other_stores().next().is_some()
            && let Some(arrived) = self.inner.bindings.get(principal).await.map_err(|error| self.unavailable(&error))?
        {
            return Ok(Some(arrived));
        }
        let has_all = |node: &Member| node.info.has_all_bindings;
        let is_vouched_for = !is_new || view.others().any(|node| has_all(node) && replies.without.contains(&node.run));
        // Older releases keep a new binding at its owners only.
        let is_hidden =
            view.owners(principal.hash()).all(|owner| !has_all(owner) && replies.silent.contains(&owner.run));
        let is_certain = is_vouched_for && !is_hidden && !self.inner.pauses.misses(&view, time::monotonic());
        if is_certain { Ok(None) } else { Err(ClaimError::Unavailable) }
    }

    /// Asks the other stores that may have a binding which this one lacks. Also returns the view in which it has asked.
    async fn ask_for(&self, principal: &Principal) -> (Arc<View>, Replies) {
        let query = Body::BindingQuery(proto::BindingQuery { principal: Some(convert::principal(principal)) });
        let index = &self.inner.index;
        let (view, mut nodes) = index.owners_and_unsettled(Topic::Bindings, principal.hash());
        if index.is_settled(Topic::Bindings, &view.me) {
            let owners: Vec<_> = view.owners(principal.hash()).collect();
            if let [first, second] = owners[..]
                && first.info.has_all_bindings
                && index.is_settled(Topic::Bindings, &second.run)
            {
                nodes.retain(|node| *node != second.run);
            }
            let replies = self.ask_all(view.other_stores_of(&nodes), &query).await;
            if replies.best.is_some() || replies.silent.is_empty() {
                return (view, replies);
            }
            // A node that this one cannot reach may have passed a binding on to any other.
            let others = view.other_stores().filter(|node| !replies.silent.contains(&node.run));
            let again = self.ask_all(others, &query).await;
            return (view, Replies { silent: [replies.silent, again.silent].concat(), ..again });
        }
        let replies = self.ask_all(view.other_stores(), &query).await;
        (view, replies)
    }

    /// Sends a request to these nodes, to which they reply with the binding that they have.
    pub(super) async fn ask_all(&self, nodes: impl Iterator<Item = &Member>, body: &Body) -> Replies {
        let mut answers = self.inner.links.ask_each(nodes, body, NODE_TIMEOUT);
        let mut replies = Replies::default();
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Ok(reply::Body::Binding(found)) if !found.key.is_empty() => {
                    let found = Binding { key: found.key, bound_at: Epoch(found.bound_at) };
                    replies.best = replies.best.filter(|best| best.beats(&found)).or(Some(found));
                    replies.with_binding.push(node);
                }
                Ok(reply::Body::Binding(found)) => replies.without.extend((!found.is_new).then_some(node)),
                _ => replies.silent.push(node),
            }
        }
        replies
    }

    /// Replies to another node with the binding that this one knows.
    pub async fn answer_query(self, query: proto::BindingQuery) -> Result<reply::Body, StoreError> {
        let Some(principal) = convert::principal_from(query.principal.as_ref()) else {
            return Ok(reply::Body::Failed("unknown kind of principal".to_owned()));
        };
        // This is read first: a store that has caught up by now may have lacked the binding a moment ago.
        let is_new = self.inner.standing.is_new().await?;
        let found = self.inner.bindings.get(&principal).await?;
        Ok(reply::Body::Binding(found.as_ref().map_or(BindingFound { is_new, ..Default::default() }, binding_found)))
    }

    fn unavailable(&self, error: &StoreError) -> ClaimError {
        self.log_store(error);
        ClaimError::Unavailable
    }
}
