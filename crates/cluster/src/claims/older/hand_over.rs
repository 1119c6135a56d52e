//! Sends the nodes of releases up to 0.2.0 the bindings for which they are owner nodes.
//!
//! Such a node keeps no other bindings, and looks a name up only at its owner nodes and at unsettled nodes. This node
//! therefore stays unsettled until the older nodes have confirmed all their bindings.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::capabilities::Capability;
use crate::claims::Claims;
use crate::claims::bindings::bound;
use crate::comparison::PAGE_TIMEOUT;
use crate::proto::{frame::Body, reply};
use crate::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;

/// The number of bindings that are sent at a time, each in a request of its own.
const PAGE: usize = 500;

/// Delay before a page or a whole handover is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Claims {
    /// The owner nodes of a name that run an older release, and have another store.
    pub(in crate::claims) fn older_owners(&self, principal: &Principal) -> Vec<NodeRun> {
        let view = self.view();
        view.owners(principal.hash()).filter(|owner| is_older(&view, owner)).map(|owner| owner.run.clone()).collect()
    }

    /// Schedules a full handover if an owner node of this name runs an older release, because it may lack the binding.
    pub(in crate::claims) fn hand_over_later(&self, principal: &Principal) {
        if !self.older_owners(principal).is_empty() {
            self.record_progress(|progress| {
                self.inner.has_unstored.store(true, Ordering::Relaxed);
                progress.handed_over = None;
            });
            self.inner.unstored.notify_one();
        }
    }

    /// Hands the bindings over in each view, until `views` closes.
    pub(in crate::claims) async fn hand_over(&self, mut views: watch::Receiver<Arc<View>>) {
        loop {
            let view = views.borrow_and_update().clone();
            tokio::select! {
                biased;
                () = self.hand_over_in(&view) => {}
                changed = views.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Hands all bindings over, and does so again whenever a node may lack one. It never returns.
    async fn hand_over_in(&self, view: &Arc<View>) {
        loop {
            self.inner.has_unstored.store(false, Ordering::Relaxed);
            let mut next = view.others().any(|node| is_older(view, node)).then(Bytes::new);
            while let Some(after) = &next {
                match self.send_page(after, view).await {
                    Some(last) => next = last,
                    None => sleep(RETRY_DELAY).await,
                }
            }
            self.record_progress(|progress| {
                progress.handed_over = (!self.inner.has_unstored.load(Ordering::Relaxed)).then(|| view.clone());
            });
            self.inner.unstored.notified().await;
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends the bindings that follow a key. Returns the cursor of the next page if all of them were confirmed.
    async fn send_page(&self, after: &[u8], view: &View) -> Option<Option<Bytes>> {
        let page = self.inner.bindings.page(Some(after), PAGE).await;
        let (rows, last) = page.inspect_err(|error| self.log_store(error)).ok()?;
        let mut offers = Vec::new();
        for row in &rows {
            for owner in view.owners(row.principal.hash()).filter(|owner| is_older(view, owner)) {
                let body = Body::Bound(bound(&row.principal, &row.binding));
                offers.push(self.inner.context.links.ask(&owner.run, body, PAGE_TIMEOUT));
            }
        }
        // A node with an older view does not know yet that it is an owner node, and stores nothing.
        let is_stored = |answer| matches!(answer, Ok(reply::Body::Binding(found)) if !found.key.is_empty());
        join_all(offers).await.into_iter().all(is_stored).then_some(last)
    }
}

fn is_older(view: &View, node: &Member) -> bool {
    !node.info.has(Capability::AllBindings) && !view.shares_store(node)
}
