//! Presence: a directory of which node serves which principal (a vault, a mailbox client or a libp2p peer).
//!
//! Each principal has two owner nodes, which keep its directory entry. A node announces each principal that it serves
//! to the owners once; entries are not refreshed. An entry is valid as long as its node is in the live view with the
//! same generation. When the link to an owner is new, a node repeats all its announcements there, because some may have
//! been lost; until then the owner does not route by the older ones. After a change of the view, it announces the
//! principals that have new owners. Nodes see a change at different times, so former owners keep their entries for a
//! while, and withdrawals go to all nodes during that time.
//!
//! An owner's word is not enough to report a principal absent: first, every live node that may serve the principal is
//! asked itself; for vaults, the [index](super::index) says which those are. So nodes that come and go can make a
//! look-up slower, but never wrong. Nor is a principal reported absent while all its owners have just been lost
//! ([`lost`]), or before a node whose process was paused has seen the other nodes again ([`crate::pauses`]).
//!
//! A node at which a vault registers notifies the nodes that know the vault. One that it could not reach learns it from
//! the owners, when it announces the older session that it still has.

pub mod directory;
mod lookup;
pub mod lost;

use std::collections::{HashMap, HashSet};
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout_at;

use crate::context::Context;
use crate::convert;
use crate::index::{Listing, Topic};
use crate::proto::{self, Located as LocatedReply, frame::Body, reply};
use crate::resync::Resync;
use crate::view::{Member, View};
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::{Kind, Liveness, Principal};
use waystation_platform::time;
use waystation_runtime::supervisor::Supervisor;

use directory::{Directory, Location, VIEW_LAG};
pub use lookup::Located;
use lost::LostNodes;

/// When many announcements are repeated, they are sent in pages of this size with this delay in between, to leave the
/// links free for other traffic.
const PAGE: usize = 2_000;
const PAGE_DELAY: Duration = Duration::from_millis(20);

/// How often entries of lost nodes are updated, and announcements queued again for nodes whose link is new.
const TICK: Duration = Duration::from_millis(200);

/// Backoff (first and longest delay) for resending announcements when a link is full or down.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

/// A node's part in presence. Clones share it.
#[derive(Clone)]
pub struct Presence {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeRun,
    context: Arc<Context>,
    grace: Duration,
    /// The principals that this node serves. The lock is held until a change, or its repetition, has been sent, so that
    /// the owners get these in order.
    sessions: Mutex<HashMap<Principal, Served>>,
    directory: Mutex<Directory>,
    lost: Mutex<LostNodes>,
    /// Nodes whose link is new. They may have missed any announcement.
    relinked: Mutex<HashSet<NodeRun>>,
    /// Principals that are still to be announced to owner nodes.
    backlog: Mutex<HashMap<NodeRun, HashSet<Principal>>>,
    resync: Resync<NodeRun>,
    /// The view for which announcements were repeated last. [`Presence::follow`] may skip some before the next one.
    followed: Mutex<Arc<View>>,
    /// The last view that was followed or met by a withdrawal, and since when it is known.
    last_view: Mutex<(Arc<View>, Millis)>,
}

/// The sessions of a principal at this node.
struct Served {
    epoch: Epoch,
    liveness: Liveness,
    /// Missing for libp2p peers, which are looked for at all nodes, and whose names nobody claims.
    _listing: Option<Listing>,
}

impl Presence {
    /// Starts with an empty directory. `grace` is how long vault requests wait for a principal whose node has died.
    #[must_use]
    pub(super) fn new(me: NodeRun, context: Arc<Context>, grace: Duration) -> Self {
        let seen = context.view();
        let now = time::monotonic();
        let inner = Inner {
            sessions: Mutex::default(),
            directory: Mutex::default(),
            lost: Mutex::default(),
            relinked: Mutex::default(),
            backlog: Mutex::default(),
            resync: Resync::default(),
            followed: Mutex::new(seen.clone()),
            last_view: Mutex::new((seen, now)),
            me,
            context,
            grace,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Starts the tasks that follow the view and repeat announcements, until the node stops.
    pub fn start(&self, supervisor: &Supervisor) {
        let this = self.clone();
        supervisor.spawn_until_stopped("presence", async move { this.follow().await });
        let this = self.clone();
        let resync = async move { this.inner.resync.run(BACKOFF, |node| this.announce_backlog(node)).await };
        supervisor.spawn_until_stopped("presence", resync);
    }

    /// Announces to the owner nodes that this node serves `principal` since `epoch`.
    pub fn announce(&self, principal: &Principal, epoch: Epoch, liveness: Liveness) {
        let mut sessions = self.inner.sessions.lock();
        let _listing =
            (principal.kind != Kind::Peer).then(|| self.inner.context.index.list(Topic::Presence, principal.hash()));
        sessions.insert(principal.clone(), Served { epoch, liveness, _listing });
        let view = self.view();
        let followed = self.inner.followed.lock().clone();
        // Nodes that owned the principal until a moment ago are notified too. If the view changes back before it is
        // followed, nothing is repeated for them.
        let former = followed.new_owners(principal.hash(), from_ref(&view), |_| false);
        let former = former.filter(|owner| view.is_live(&owner.run));
        for owner in view.owners(principal.hash()).chain(former) {
            self.announce_to(&owner.run, principal, epoch, liveness);
        }
    }

    /// Withdraws the announcement of `principal`, unless this node has a session newer than `epoch`.
    pub fn withdraw(&self, principal: &Principal, epoch: Epoch) {
        let mut sessions = self.inner.sessions.lock();
        if sessions.get(principal).is_some_and(|newest| newest.epoch <= epoch) {
            sessions.remove(principal);
            for principals in self.inner.backlog.lock().values_mut() {
                principals.remove(principal);
            }
        }
        for node in self.nodes_with_entry(principal, &self.view()) {
            if node.run == self.inner.me {
                self.inner.directory.lock().withdraw(principal, &self.inner.me, epoch);
            } else {
                let body = proto::Withdraw { principal: Some(convert::principal(principal)), epoch: epoch.0 };
                // An owner that misses this routes requests here, learns that the principal is gone, and asks all
                // nodes.
                let _ = self.inner.context.links.send(&node.run, Body::Withdraw(body));
            }
        }
    }

    /// The nodes that may have an entry for `principal`: its owners, and for a while after a change of the view all
    /// nodes. A former owner notices the change up to [`VIEW_LAG`] later, and keeps the entry for as long again.
    fn nodes_with_entry<'a>(&self, principal: &Principal, view: &'a Arc<View>) -> Vec<&'a Member> {
        match time::monotonic() < self.known_since(view).plus(2 * VIEW_LAG) {
            true => view.members.values().collect(),
            false => view.owners(principal.hash()).collect(),
        }
    }

    /// Since when this node knows `view`, which is from now on if it is new.
    fn known_since(&self, view: &Arc<View>) -> Millis {
        let mut last = self.inner.last_view.lock();
        if !Arc::ptr_eq(&last.0, view) {
            *last = (view.clone(), time::monotonic());
        }
        last.1
    }

    /// Epoch and liveness of `principal` if this node serves it.
    #[must_use]
    pub fn session(&self, principal: &Principal) -> Option<(Epoch, Liveness)> {
        self.inner.sessions.lock().get(principal).map(|served| (served.epoch, served.liveness))
    }

    /// The newest epoch that this node knows for `principal`.
    #[must_use]
    pub fn newest_epoch(&self, principal: &Principal) -> Epoch {
        let here = self.session(principal).map_or(Epoch::default(), |(epoch, _)| epoch);
        self.inner.directory.lock().newest_epoch(principal).max(here)
    }

    /// The link to `node` is new. Announcements may have been lost on the old one, so they are repeated.
    pub fn link_up(&self, node: &NodeRun) {
        self.inner.relinked.lock().insert(node.clone());
    }

    /// A new stream from `node` begins. A withdrawal may have been lost on the old one, so its entries are not relied
    /// on until `node` has announced them again.
    pub fn stream_opened(&self, node: &NodeRun) {
        self.inner.directory.lock().mark_in_doubt(node, time::monotonic());
    }

    /// Stores another node's announcement. Returns which of the two nodes has a vault without having its newest
    /// session, as far as is known here: the newest one may have registered while that node could not be reached.
    #[must_use]
    pub fn announced(&self, from: &NodeRun, principal: &Principal, epoch: Epoch, liveness: Liveness) -> Vec<NodeRun> {
        let view = self.view();
        let mut directory = self.inner.directory.lock();
        directory.announce(principal, from, epoch, liveness);
        let is_outranked = |run: &&NodeRun| {
            principal.kind == Kind::Vault && directory.is_outranked(principal, run, |other| view.is_live(other))
        };
        [from, &self.inner.me].into_iter().filter(is_outranked).cloned().collect()
    }

    /// Removes an entry at another node's request.
    pub fn withdrawn(&self, from: &NodeRun, principal: &Principal, epoch: Epoch) {
        self.inner.directory.lock().withdraw(principal, from, epoch);
    }

    /// Replies to another node's look-up from the directory, as an owner of `principal`.
    #[must_use]
    pub fn answer_locate(&self, principal: &Principal) -> reply::Body {
        // Report lost owner nodes too: the asking node cannot know that this node has missed their announcements.
        let found =
            self.find(principal, &self.view()).or_else(|| self.lost_with_its_owners(principal).map(Location::Lost));
        reply::Body::Located(match found {
            Some(Location::At { run, epoch, liveness }) => convert::located(&run, epoch, liveness),
            Some(Location::Lost(wait)) => {
                LocatedReply { lost_wait_ms: u64::try_from(wait.as_millis()).unwrap_or(1).max(1), ..Default::default() }
            }
            None => LocatedReply::default(),
        })
    }

    /// Looks `principal` up in this node's own directory.
    fn find(&self, principal: &Principal, view: &View) -> Option<Location> {
        self.inner.directory.lock().find(principal, |run| view.is_live(run), time::monotonic(), self.inner.grace)
    }

    /// Replies to another node whether this one serves `principal` itself.
    #[must_use]
    pub fn answer_holds(&self, principal: &Principal) -> reply::Body {
        reply::Body::Located(match self.session(principal) {
            Some((epoch, liveness)) => convert::located(&self.inner.me, epoch, liveness),
            None => LocatedReply::default(),
        })
    }

    /// How long `principal` must not be reported absent because all its owner nodes have just been lost.
    fn lost_with_its_owners(&self, principal: &Principal) -> Option<Duration> {
        let mut lost = self.inner.lost.lock();
        lost.observe(&self.view(), time::monotonic(), self.inner.grace);
        lost.owned(&self.inner.me, principal.hash(), time::monotonic(), self.inner.grace)
    }

    fn view(&self) -> Arc<View> {
        self.inner.context.view()
    }

    fn announce_to(&self, owner: &NodeRun, principal: &Principal, epoch: Epoch, liveness: Liveness) {
        if *owner == self.inner.me {
            self.inner.directory.lock().announce(principal, owner, epoch, liveness);
        } else if self.inner.context.links.send(owner, announcement(principal, epoch, liveness)).is_err() {
            self.announce_later(owner, principal);
        }
    }

    fn announce_later(&self, owner: &NodeRun, principal: &Principal) {
        self.inner.backlog.lock().entry(owner.clone()).or_default().insert(principal.clone());
        self.inner.resync.request(owner.clone());
    }

    async fn follow(&self) {
        let mut views = self.inner.context.view.clone();
        // Until then, nodes that see the last change late may announce principals here that others own.
        let mut lag_ends = None::<Millis>;
        while !matches!(timeout_at(time::next_tick(TICK).deadline(), views.changed()).await, Ok(Err(_))) {
            let now = views.borrow_and_update().clone();
            let before = std::mem::replace(&mut *self.inner.followed.lock(), now.clone());
            let has_lag_ended = lag_ends.take_if(|end| *end <= time::monotonic()).is_some();
            if now != before {
                lag_ends = Some(time::monotonic().plus(VIEW_LAG));
                self.known_since(&self.view());
            }
            if now != before || has_lag_ended {
                self.mark_owned(&now);
            }
            self.update_entries(&now);
            self.announce_again(&before, &now).await;
        }
    }

    /// Records which entries other nodes own now. The nodes that serve those principals announce them to the new
    /// owners.
    fn mark_owned(&self, view: &View) {
        let owns = |p: &Principal| view.owners(p.hash()).any(|owner| owner.run == self.inner.me);
        self.inner.directory.lock().mark_owned(owns, time::monotonic());
    }

    fn update_entries(&self, view: &View) {
        self.inner.lost.lock().note_silence(|run| self.inner.context.links.is_silent(run), time::monotonic());
        self.inner.lost.lock().observe(&self.view(), time::monotonic(), self.inner.grace);
        let mut directory = self.inner.directory.lock();
        // A change of the view marks the entries, which ends the steady state.
        if !directory.is_steady() {
            directory.update(|run| view.is_live(run), time::monotonic(), self.inner.grace);
        }
        self.inner.context.metrics.cluster.presence_entries.set(directory.len() as i64);
    }

    /// Queues the principals served here for their new owners, and for nodes whose link is new.
    async fn announce_again(&self, before: &Arc<View>, now: &View) {
        self.inner.backlog.lock().retain(|node, principals| now.is_live(node) && !principals.is_empty());
        let relinked = std::mem::take(&mut *self.inner.relinked.lock());
        if before.has_same_owners(now) && relinked.is_empty() {
            return;
        }
        let principals: Vec<_> = self.inner.sessions.lock().keys().cloned().collect();
        for page in principals.chunks(PAGE) {
            for principal in page {
                for owner in now.new_owners(principal.hash(), from_ref(before), |run| relinked.contains(run)) {
                    self.inner.backlog.lock().entry(owner.run.clone()).or_default().insert(principal.clone());
                }
            }
            tokio::task::yield_now().await;
        }
        // Sending pauses after full pages only, so it begins when all are queued.
        self.inner.backlog.lock().keys().for_each(|node| self.inner.resync.restart(node.clone()));
    }

    /// Announces the principals of a node's backlog, with pauses. Returns false if its link is full or down.
    async fn announce_backlog(&self, node: NodeRun) -> bool {
        // If the link is new, the next tick queues all principals for it, and then has this called again.
        while !self.inner.relinked.lock().contains(&node) {
            let page: Vec<_> = self.inner.backlog.lock().get(&node).into_iter().flatten().take(PAGE).cloned().collect();
            if !page.iter().all(|principal| self.repeat(principal, &node)) {
                return false;
            }
            if page.len() < PAGE {
                break;
            }
            tokio::time::sleep(PAGE_DELAY).await;
        }
        true
    }

    /// Announces a principal of a node's backlog, if this node still serves it and the other still owns it. Returns
    /// false if the link takes nothing now.
    fn repeat(&self, principal: &Principal, node: &NodeRun) -> bool {
        let sessions = self.inner.sessions.lock();
        if let Some(principals) = self.inner.backlog.lock().get_mut(node) {
            principals.remove(principal);
        }
        // The view is read only now. If it changes later, the principal is queued again.
        let view = self.inner.followed.lock().clone();
        let is_owner = view.owners(principal.hash()).any(|owner| owner.run == *node);
        let Some(Served { epoch, liveness, .. }) = sessions.get(principal).filter(|_| is_owner) else { return true };
        if *node == self.inner.me {
            self.inner.directory.lock().announce(principal, node, *epoch, *liveness);
            return true;
        }
        let sent = self.inner.context.links.queue_if_room(node, announcement(principal, *epoch, *liveness)).is_ok();
        if !sent {
            self.announce_later(node, principal);
        }
        sent
    }
}

fn announcement(principal: &Principal, epoch: Epoch, liveness: Liveness) -> Body {
    Body::Announce(proto::Announce {
        principal: Some(convert::principal(principal)),
        epoch: epoch.0,
        standing: convert::liveness(liveness).into(),
    })
}

#[cfg(test)]
mod tests;
