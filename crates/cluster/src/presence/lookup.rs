//! Finds the node that serves a principal: asks its owner nodes first, and all that may serve it before it reports
//! the principal absent.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::time::Instant;

use crate::convert;
use crate::index::Topic;
use crate::links::Answer;
use crate::proto::{self, frame::Body, reply};
use crate::view::View;
use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::{Kind, Liveness, Principal};
use waystation_observe::metrics::count;
use waystation_platform::time;

use super::{Location, Presence};

/// Time-out for one node to answer.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a look-up retries while nodes of the view do not answer: long enough for a dead one to leave the view.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// Pause before nodes that did not answer are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Result of a look-up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Located {
    /// A node serves the principal.
    At {
        /// The node.
        run: NodeRun,
        /// Epoch of the session.
        epoch: Epoch,
        /// Liveness of the session.
        liveness: Liveness,
    },
    /// The principal's node has died, or all its owner nodes have. Requests may wait this long for the principal to
    /// return.
    Lost(Duration),
    /// Every live node has answered that it does not serve the principal, or is not listed for it in the index.
    Absent,
    /// A node of the view did not answer, so the principal may be there.
    Unreachable,
}

/// Combined replies of the nodes that were asked.
#[derive(Default)]
struct Replies {
    best: Option<(Liveness, Epoch, NodeRun)>,
    lost: Option<Duration>,
    silent: bool,
}

impl Replies {
    /// Handles replies that name a node which has left `view`: the node that replied does not know that yet. The
    /// principal counts as lost, not as found.
    fn checked(mut self, view: &View, grace: Duration) -> Self {
        if self.best.as_ref().is_some_and(|(.., run)| !view.is_live(run)) {
            (self.best, self.lost) = (None, Some(grace));
        }
        self
    }
}

impl Presence {
    /// Looks `principal` up in this node's directory and on the other nodes.
    pub async fn locate(&self, principal: &Principal) -> Located {
        self.search(principal, true, None).await
    }

    /// Like [`Presence::locate`], but asks the nodes themselves, and trusts the owners only if they say that the
    /// principal was lost. For use after an owner's reply was wrong.
    pub async fn locate_anew(&self, principal: &Principal) -> Located {
        self.search(principal, false, None).await
    }

    /// Like [`Presence::locate_anew`], but looks for a node other than `tried`. A principal may have sessions at
    /// several nodes.
    pub async fn locate_elsewhere(&self, principal: &Principal, tried: &NodeRun) -> Located {
        self.search(principal, false, Some(tried)).await
    }

    async fn search(&self, principal: &Principal, trust_owners: bool, tried: Option<&NodeRun>) -> Located {
        let begun = Instant::now();
        let (located, outcome) = loop {
            let view = self.view();
            let owners = self.ask_owners(principal, &view).await.checked(&self.view(), self.inner.grace);
            if let (Some((liveness, epoch, run)), true) = (owners.best, trust_owners) {
                break (Located::At { run, epoch, liveness }, "owner");
            }
            let holds = Body::Holds(proto::Holds { principal: Some(convert::principal(principal)) });
            let candidates = self.candidates(principal, &view).await;
            let others = view.others().filter(|other| Some(&other.run) != tried && candidates.contains(&other.run));
            let all = self.combine(self.inner.context.links.ask_each(others, &holds, NODE_TIMEOUT), false).await;
            if let Some((liveness, epoch, run)) = all.best {
                break (Located::At { run, epoch, liveness }, "asked_all");
            }
            let may_retry = begun.elapsed() <= LOOKUP_TIMEOUT;
            let is_silent = owners.silent || all.silent;
            match owners.lost.or_else(|| self.lost_with_its_owners(principal)) {
                // After a pause of this process, a node that it has not seen again may serve the principal: retry.
                _ if may_retry && self.inner.context.pauses.must_retry(&view, is_silent, time::monotonic()) => {}
                Some(wait) => break (Located::Lost(wait), "lost"),
                // An owner that did not answer may know that the principal's node has just died.
                None if !is_silent => break (Located::Absent, "absent"),
                None if !may_retry => break (Located::Unreachable, "unreachable"),
                // The silent node will answer soon, or leave the view: retry.
                None => {}
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        count(&self.inner.context.metrics.cluster.lookups, outcome);
        located
    }

    /// The nodes of `view` that may serve `principal`. Only vaults are listed before they are told that they are
    /// registered, so others may be at any node.
    async fn candidates(&self, principal: &Principal, view: &View) -> Vec<NodeRun> {
        let others = view.others().map(|other| other.run.clone());
        if principal.kind != Kind::Vault {
            return others.collect();
        }
        let listed = self.inner.context.index.nodes_with(Topic::Presence, principal.hash()).await;
        // The index knows nothing of a node that has left meanwhile. Its silence has the look-up repeated.
        let now = self.view();
        others.filter(|other| listed.contains(other) || !now.is_live(other)).collect()
    }

    /// Asks the owners of `principal`. If this node is one, it looks into its own directory first.
    async fn ask_owners(&self, principal: &Principal, view: &View) -> Replies {
        let mut lost = None;
        if view.owners(principal.hash()).any(|owner| owner.run == self.inner.me) {
            match self.find(principal, view) {
                Some(Location::At { run, epoch, liveness }) if run != self.inner.me => {
                    return Replies { best: Some((liveness, epoch, run)), ..Replies::default() };
                }
                Some(Location::Lost(wait)) => lost = Some(wait),
                Some(Location::At { .. }) | None => {}
            }
        }
        let locate = Body::Locate(proto::Locate { principal: Some(convert::principal(principal)) });
        let asked = self.inner.context.links.ask_each(view.owners(principal.hash()), &locate, NODE_TIMEOUT);
        let replies = self.combine(asked, true).await;
        Replies { lost: lost.max(replies.lost), ..replies }
    }

    /// Combines the answers of nodes. With `first`, the first one that names a node ends the wait; otherwise the best
    /// reply of all wins.
    async fn combine(&self, mut answers: BoxStream<'static, Answer>, first: bool) -> Replies {
        let mut replies = Replies::default();
        while let Some((_, answer)) = answers.next().await {
            let Ok(reply::Body::Located(located)) = answer else {
                replies.silent = true;
                continue;
            };
            replies.lost =
                replies.lost.max((located.lost_wait_ms > 0).then(|| Duration::from_millis(located.lost_wait_ms)));
            let Some((run, epoch, liveness)) = convert::located_from(&located) else { continue };
            // This node knows what it serves, so a reply that names it is outdated.
            if run != self.inner.me {
                replies.best = replies.best.max(Some((liveness, epoch, run)));
            }
            if first && replies.best.is_some() {
                break;
            }
        }
        replies
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Member;

    const GRACE: Duration = Duration::from_secs(15);

    #[test]
    fn a_principal_counts_as_lost_if_its_owner_still_lists_a_node_that_has_left() {
        let reply =
            || Replies { best: Some((Liveness::Live, Epoch(1), Member::test("b", 1).run)), ..Replies::default() };
        let (view, _) = View::assemble(Member::test("me", 1), [Member::test("b", 1)]);
        let checked = reply().checked(&view, GRACE);
        assert!(checked.best.is_some() && checked.lost.is_none());
        let (view, _) = View::assemble(Member::test("me", 1), []);
        let checked = reply().checked(&view, GRACE);
        assert_eq!((checked.best, checked.lost), (None, Some(GRACE)));
    }
}
