//! Tells the services of this node, and other nodes, which key owns a name, so that the sessions of other keys end.
//!
//! A binding in a shared store counts at once for all its nodes, and no later claim announces it again. So it is listed
//! as unannounced until its maker has told all nodes. If the maker dies, or does not learn that its write has succeeded,
//! any node of the store finishes that.

use std::time::Duration;

use futures::future::try_join_all;

use super::Claims;
use super::bindings::Binding;
use super::owner::{PAGE, bound};
use crate::cluster::index::Topic;
use crate::cluster::proto::frame::Body;
use crate::cluster::view::Member;
use crate::domain::ids::NodeRun;
use crate::domain::mailbox::MailboxKey;
use crate::domain::principal::{Kind, Principal};
use crate::runtime::backoff::Backoff;
use crate::store::StoreError;

/// Retry delays, from first to longest, while the store fails.
const RETRY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

impl Claims {
    /// Starts the task that announces bindings which their maker could not announce.
    pub(in crate::cluster) fn start(&self) {
        if !self.inner.is_store_shared {
            return;
        }
        let this = self.clone();
        self.inner.supervisor.spawn_until_stopped("binding announcements", async move {
            loop {
                this.inner.missed.notified().await;
                let mut backoff = Backoff::new(RETRY.0, RETRY.1);
                while let Err(error) = this.announce_all().await {
                    this.log_store(&error);
                    tokio::time::sleep(backoff.next(rand::random())).await;
                }
            }
        });
    }

    /// Has bindings announced that may have been stored in silence, because a node of this store has died or the store
    /// has failed.
    pub fn announce_missed(&self) {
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
            let view = self.inner.view.borrow().clone();
            self.ask_all(view.others(), &Body::Bound(bound(principal, &binding))).await;
        }
        self.inner.bindings.announced(principal).await
    }

    /// The nodes whose sessions a name's first key may end. Such a session is listed before it asks who owns the name.
    pub(super) async fn nodes_with_sessions(&self, principal: &Principal) -> Vec<NodeRun> {
        let index = self.inner.presence.index();
        if principal.kind != Kind::Mailbox {
            return index.nodes_with(Topic::Presence, Principal::session(&principal.name).hash()).await;
        }
        let mailbox = MailboxKey::blobs(principal.name.strip_prefix("token/").unwrap_or(&principal.name));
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

    /// Sends a binding to these nodes, without waiting for them.
    pub(super) fn tell<'a>(&self, nodes: impl Iterator<Item = &'a Member>, principal: &Principal, binding: &Binding) {
        for node in nodes {
            self.inner.links.send(&node.run, Body::Bound(bound(principal, binding))).unwrap_or_default();
        }
    }
}
