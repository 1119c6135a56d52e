//! Sends bindings to their owner nodes after a change of the view, and tells the index when these have all. From then
//! on, other nodes ask the owners and not this one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::Claims;
use super::bindings::{Binding, Merged};
use super::owner::{NODE_TIMEOUT, PAGE, bound, is_stored};
use crate::cluster::handover::Handover;
use crate::cluster::index::Topic;
use crate::cluster::proto::frame::Body;
use crate::cluster::view::View;
use crate::domain::principal::Principal;
use crate::store::StoreError;

/// Pause after each page of bindings.
const PAUSE: Duration = Duration::from_millis(20);

/// Most names that are remembered because an owner node has not stored their binding.
const MAX_UNSTORED: usize = 100_000;

/// Names whose binding an owner node has not stored.
#[derive(Default)]
pub struct Unstored {
    names: VecDeque<Principal>,
    /// Whether some did not fit, so that all bindings have to be sent again.
    is_cut_short: bool,
}

impl Claims {
    /// Merges a binding that the owners of `view` have. If the name has other owners by now, the handover to these may
    /// have passed it already.
    pub(super) async fn merge(&self, view: &View, name: &Principal, binding: Binding) -> Result<Merged, StoreError> {
        let merged = self.inner.bindings.merge(name, binding).await?;
        if merged.changed && !view.has_same_owners(&self.inner.view.borrow()) {
            self.send_later(name);
        }
        Ok(merged)
    }

    /// Has a binding sent to its owner nodes, one of which may lack it. Until they have it, all nodes ask this one.
    pub(super) fn send_later(&self, principal: &Principal) {
        let has_room = self.add_unstored(principal);
        let mut unstored = self.inner.unstored.lock();
        unstored.is_cut_short |= !has_room;
        self.inner.presence.index().set_unready(Topic::Bindings);
        self.inner.has_unstored.notify_one();
    }

    /// Waits until there is a reason for [`Claims::hand_over`] without a change of the view.
    pub(in crate::cluster) async fn has_unstored(&self) {
        self.inner.has_unstored.notified().await;
    }

    /// Remembers that an owner node has not stored the binding of `principal`. Returns false if there are too many such
    /// names.
    fn add_unstored(&self, principal: &Principal) -> bool {
        let unstored = &mut self.inner.unstored.lock().names;
        let has_room = unstored.len() < MAX_UNSTORED;
        // The other owner may have refused it too.
        if has_room && unstored.back() != Some(principal) {
            unstored.push_back(principal.clone());
        }
        has_room
    }

    /// Sends the bindings again that an owner node has not stored. Stops once none of a page is stored: the nodes'
    /// views still differ, or the owner does not answer.
    async fn send_unstored(&self, now: &View) -> Result<(), StoreError> {
        let pages = self.inner.unstored.lock().names.len().div_ceil(PAGE);
        for _ in 0..pages {
            let names: Vec<_> = {
                let unstored = &mut self.inner.unstored.lock().names;
                let count = unstored.len().min(PAGE);
                unstored.drain(..count).collect()
            };
            let mut offers = Vec::new();
            for principal in &names {
                let Some(binding) = self.inner.bindings.get(principal).await? else { continue };
                for owner in now.owners(principal.hash()).filter(|owner| !now.shares_store(owner)) {
                    let body = Body::Bound(bound(principal, &binding));
                    offers.push(async move { (principal, self.inner.links.ask(&owner.run, body, NODE_TIMEOUT).await) });
                }
            }
            let refused = join_all(offers).await.into_iter().filter(|(_, answer)| !is_stored(answer));
            let mut refused: Vec<_> = refused.map(|(principal, _)| principal.clone()).collect();
            refused.dedup();
            let is_stuck = refused.len() == names.len();
            self.inner.unstored.lock().names.extend(refused);
            if is_stuck {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Sends bindings to their new owner nodes, with pauses, and again those that an owner has not stored at an earlier
    /// call. A node that did not answer gets the rest of what it owns. One that has an older binding sends it back, and
    /// this node adopts it. Returns whether the owners have confirmed all.
    ///
    /// # Errors
    /// When this node's store fails. Some bindings have not been sent then.
    pub async fn hand_over(&self, before: &[Arc<View>], now: &Arc<View>) -> Result<bool, StoreError> {
        self.send_unstored(now).await?;
        let all = [Arc::new(View::empty(now.me.clone()))];
        let before = if std::mem::take(&mut self.inner.unstored.lock().is_cut_short) { &all } else { before };
        let mut pass = Handover::new(before, now, std::mem::take(&mut *self.inner.lagging.lock()));
        while !pass.is_over() {
            let page = self.inner.bindings.page(pass.position(), PAGE).await?;
            let Some((last, ..)) = page.last() else { break };
            pass.begin_page(last);
            let mut offers = Vec::new();
            for (_, principal, binding) in &page {
                for owner in pass.receivers(principal.hash()) {
                    let asked = self.inner.links.ask(owner, Body::Bound(bound(principal, binding)), NODE_TIMEOUT);
                    offers.push(async move { (owner, principal, asked.await) });
                }
            }
            for (owner, principal, answer) in join_all(offers).await {
                // An owner whose view is older than this one does not know yet that it is one, and stores nothing.
                let will_have_it = is_stored(&answer) || (answer.is_ok() && self.add_unstored(principal));
                if !will_have_it {
                    pass.skip(owner);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        let mut lagging = self.inner.lagging.lock();
        let unstored = self.inner.unstored.lock();
        *lagging = pass.finish();
        let is_done = lagging.is_empty() && unstored.names.is_empty() && !unstored.is_cut_short;
        if is_done {
            self.inner.presence.index().set_ready(Topic::Bindings, now);
        }
        Ok(is_done)
    }
}
