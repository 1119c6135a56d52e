//! Tells the services of this node, and other nodes, which key owns a name, so that the sessions of other keys end.
//!
//! A binding in a shared store applies at once on all nodes of that store, and no later claim announces it again. It is
//! therefore marked as unannounced until the node that created it has told all nodes. If that node dies, or does not
//! learn that its write has succeeded, any other node of the store finishes the announcement.

use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;

use super::bindings::{Binding, Merged, binding_found, bound, bound_from};
use super::{Claims, PAGE, Source};
use crate::index::Topic;
use crate::proto::{Bound, frame::Body, reply};
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::{Kind, Principal};
use waystation_platform::backoff::Backoff;
use waystation_store::StoreError;

/// Retry delays, from first to longest, while the store fails.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

impl Claims {
    /// Starts the task that announces bindings which their maker could not announce.
    pub(crate) fn start(&self) {
        if !self.inner.is_store_shared {
            return;
        }
        let this = self.clone();
        self.inner.supervisor.spawn_until_stopped("binding announcements", async move {
            loop {
                this.inner.missed.notified().await;
                let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
                while let Err(error) = this.announce_all().await {
                    this.log_store(&error);
                    backoff.wait().await;
                }
            }
        });
    }

    /// Has bindings announced that may have been stored in silence, because a node of this store has died or the store
    /// has failed.
    pub fn announce_missed(&self) {
        self.fall_behind();
        self.inner.context.copy_queues.add_gap();
        self.inner.missed.notify_one();
    }

    async fn announce_all(&self) -> Result<(), StoreError> {
        loop {
            let names = self.inner.bindings.unannounced(PAGE).await?;
            if names.is_empty() {
                return Ok(());
            }
            try_join_all(names.iter().map(|name| self.announce(name))).await?;
        }
    }

    async fn announce(&self, principal: &Principal) -> Result<(), StoreError> {
        if let Some(binding) = self.inner.bindings.get(principal).await? {
            self.notify(principal, &binding);
            self.ask_all(self.view().others(), &Body::Bound(bound(principal, &binding))).await;
        }
        self.inner.bindings.announced(principal).await
    }

    /// Ends the sessions of other keys after a merge, here and on the nodes that would not find out otherwise.
    ///
    /// `is_announced` means that another node has sent the binding. On a shared store, the binding may then be new to
    /// this node even though the store has not changed, because a sibling wrote it first.
    pub(super) async fn announce_merged(&self, principal: &Principal, merged: &Merged, is_announced: bool) {
        if merged.has_new_key() || (is_announced && self.inner.is_store_shared) {
            self.notify(principal, &merged.binding);
        }
        if !merged.has_new_key() {
            return;
        }
        let view = self.view();
        // Nodes that share this store would never find out, because their own merge would change nothing.
        if view.siblings().next().is_some() {
            self.ask_all(view.siblings(), &Body::Bound(bound(principal, &merged.binding))).await;
        }
    }

    /// Stores the binding that another node announces. If a different binding wins, the winner is sent back.
    pub async fn answer_bound(self, from: NodeRun, offered: Bound) -> Result<reply::Body, StoreError> {
        let Some((principal, binding)) = bound_from(offered) else {
            return Ok(reply::Body::Failed("unknown kind of principal".to_owned()));
        };
        let learnt = self.learn(&principal, binding.clone(), Source::Node(&from)).await;
        // Sessions of other keys end even if the store cannot take the binding.
        let winner = match learnt {
            Ok(merged) => merged.binding,
            Err(error) => {
                if self.inner.bindings.get(&principal).await.is_ok_and(|known| known.is_none()) {
                    self.notify(&principal, &binding);
                }
                return Err(error);
            }
        };
        // A node that has not learnt of a release would answer with its void binding again, without end.
        if winner != binding && !self.inner.bindings.is_void(&principal, &binding) {
            // The link counts the frames that it refuses, so the error needs no handling.
            let _ = self.inner.context.links.send(&from, Body::Bound(bound(&principal, &winner)));
        }
        Ok(reply::Body::Binding(binding_found(&winner)))
    }

    /// Ends the sessions of `key` under a name if another key has won the name. Call this after a session has opened,
    /// because a binding that arrived between the claim and the opening found no session to end.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn recheck(&self, principal: &Principal, key: &Bytes) -> Result<(), StoreError> {
        let binding = self.inner.bindings.get(principal).await.inspect_err(|error| self.log_store(error))?;
        binding.filter(|binding| binding.key != *key).inspect(|winner| self.notify(principal, winner));
        Ok(())
    }

    /// The nodes whose sessions a name's first key may end. Such a session is listed before it asks who owns the name.
    pub(super) async fn nodes_with_sessions(&self, principal: &Principal) -> Vec<NodeRun> {
        let index = &self.inner.context.index;
        if principal.kind != Kind::Mailbox {
            return index.nodes_with(Topic::Presence, Principal::session(&principal.name).hash()).await;
        }
        let mailbox = MailboxKey::blobs(principal.token().unwrap_or(&principal.name));
        let (readers, clients) = tokio::join!(
            index.nodes_with(Topic::Subscriptions, mailbox.into()),
            index.nodes_with(Topic::Presence, principal.hash())
        );
        [readers, clients].concat()
    }

    /// Calls the callbacks of this node's services. A repeat has no effect on them.
    pub(super) fn notify(&self, principal: &Principal, binding: &Binding) {
        let callbacks = self.inner.rebound.read().clone();
        callbacks.iter().for_each(|rebound| rebound(principal, &binding.key));
    }
}
