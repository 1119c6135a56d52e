//! Sends nodes of older releases the bindings for which they are owner nodes.
//!
//! Such a node keeps no other bindings, and looks a name up only at its owner nodes and at unsettled nodes. This node
//! therefore stays unsettled until the older nodes have confirmed all their bindings.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;

use super::bindings::{Row, bound};
use super::{Claims, NODE_TIMEOUT};
use crate::handover::Handover;
use crate::proto::{frame::Body, reply};
use crate::view::{Member, View};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_store::StoreError;

/// The number of bindings that are sent at a time, each in a request of its own, and the delay between such pages.
const PAGE: usize = 500;
const PAGE_DELAY: Duration = Duration::from_millis(20);

impl Claims {
    /// The owner nodes of a name that run an older release, and have another store.
    pub(super) fn older_owners(&self, principal: &Principal) -> Vec<NodeRun> {
        let view = self.view();
        view.owners(principal.hash()).filter(|owner| is_older(&view, owner)).map(|owner| owner.run.clone()).collect()
    }

    /// Schedules a full handover if an owner node of this name runs an older release, because it may lack the binding.
    pub(super) fn hand_over_later(&self, principal: &Principal) {
        if !self.older_owners(principal).is_empty() {
            self.record_progress(|progress| {
                self.inner.has_unstored.store(true, Ordering::Relaxed);
                progress.handed_over = None;
            });
            self.inner.unstored.notify_one();
        }
    }

    /// Waits until there is a reason for [`Claims::hand_over`] without a change of the view.
    pub(crate) async fn has_unstored(&self) {
        self.inner.unstored.notified().await;
    }

    /// Sends bindings, page by page, to their new owner nodes if those run an older release. A node that failed to
    /// confirm a page during an earlier call gets its remaining bindings. Returns whether all nodes have confirmed all.
    ///
    /// # Errors
    /// When this node's store fails. Some bindings have not been sent then.
    pub async fn hand_over(&self, before: &[Arc<View>], now: &Arc<View>) -> Result<bool, StoreError> {
        let all = [Arc::new(View::empty(now.me.clone()))];
        let before = if self.inner.has_unstored.swap(false, Ordering::Relaxed) { &all } else { before };
        let mut pass = Handover::new(before, now, std::mem::take(&mut *self.inner.lagging.lock()));
        while now.others().any(|node| is_older(now, node)) && !pass.is_over() {
            let page = self.inner.bindings.page(pass.position(), PAGE).await;
            let page = page.inspect_err(|_| self.record_progress(|progress| progress.handed_over = None));
            let (rows, Some(last)) = page? else { break };
            pass.begin_page(&last);
            self.send_page(&mut pass, &rows, now).await;
            tokio::time::sleep(PAGE_DELAY).await;
        }
        let lagging = pass.finish();
        let mut is_done = lagging.is_empty();
        *self.inner.lagging.lock() = lagging;
        self.record_progress(|progress| {
            is_done &= !self.inner.has_unstored.load(Ordering::Relaxed);
            progress.handed_over = is_done.then(|| now.clone());
        });
        Ok(is_done)
    }

    async fn send_page<'a>(&self, pass: &mut Handover<'a>, rows: &[Row], view: &'a View) {
        let is_older = |owner: &&NodeRun| view.members.get(&owner.node).is_some_and(|node| is_older(view, node));
        let mut offers = Vec::new();
        for Row { principal, binding, .. } in rows {
            for owner in pass.receivers(principal.hash()).filter(is_older) {
                let asked = self.inner.links.ask(owner, Body::Bound(bound(principal, binding)), NODE_TIMEOUT);
                offers.push(async move { (owner, asked.await) });
            }
        }
        for (owner, answer) in join_all(offers).await {
            // A node with an older view does not know yet that it is an owner node, and stores nothing.
            if !matches!(answer, Ok(reply::Body::Binding(found)) if !found.key.is_empty()) {
                pass.skip(owner);
            }
        }
    }
}

fn is_older(view: &View, node: &Member) -> bool {
    !node.info.has_all_bindings && !view.shares_store(node)
}
