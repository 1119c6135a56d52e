//! Finds the *holders* of a mailbox, the stores that have blobs for it, in this cluster and in federated clusters.
//!
//! It also tracks whether any store is unreachable, so that a client can be told that its backlog may be incomplete.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use smallvec::SmallVec;
use tokio::sync::watch;

use super::callers::{MAX_FRAME_BLOB_BYTES, blob_bytes};
use super::{NODE_TIMEOUT, Nodes, Remote, convert};
use crate::ClusterName;
use crate::session::{Location, MailboxKind, Session};
use crate::span::{self, Timer};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailHeld, MailHolder, MailHolds, frame::Body, reply};
use waystation_domain::ids::{NodeId, NodeRun, StoreId};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;

/// Maximum number of holders that are taken from the answer of a federated cluster.
pub const MAX_HOLDERS: usize = 256;

/// What is known about nodes that have run without their data.
#[derive(Debug, Default)]
pub struct Losses {
    /// The nodes that may have lost blobs which could still come back, with a volume or from a backup.
    pub nodes: BTreeSet<NodeId>,
    /// The live runs that were considered. Any other may have come without its data.
    pub runs: BTreeSet<NodeRun>,
    /// Whether this node has lately run with another store. The cursors of sessions may then have passed its blobs.
    pub has_returned: bool,
}

impl Nodes {
    /// Sets the *expected* nodes: all nodes whose disks may have blobs, whether they are live or not.
    pub fn expect(&self, nodes: BTreeSet<NodeId>) {
        *self.expected.lock() = nodes;
    }

    pub fn set_losses(&self, losses: Losses) {
        let has_returned = losses.has_returned;
        if !std::mem::replace(&mut *self.losses.lock(), losses).has_returned && has_returned {
            self.look_up_for_all();
        }
    }

    /// Returns the stores that answer, but may lack blobs which could still come back.
    pub fn lost_stores(&self) -> Vec<StoreId> {
        self.losses.lock().nodes.iter().map(StoreId::from).collect()
    }

    /// Whether a store has a loss, or its live node has not been checked for one yet.
    pub fn is_in_doubt(&self, store: &StoreId) -> bool {
        let (run, losses) = (self.node_of(store), self.losses.lock());
        losses.nodes.contains(store.as_str())
            || run.is_some_and(|run| !losses.runs.is_empty() && !losses.runs.contains(&run))
    }

    /// Returns the expected nodes that are not live.
    pub fn absent(&self) -> Vec<NodeId> {
        let view = self.context.cluster.nodes();
        self.expected.lock().iter().filter(|node| !view.members.contains_key(*node)).cloned().collect()
    }

    /// Whether all expected nodes are live, and every shared database has a live node. The index drops the entries of a
    /// node that is down, so while this is false, any mailbox may have blobs that cannot be found.
    pub fn sees_all_stores(&self) -> bool {
        let view = self.context.cluster.nodes();
        self.expected.lock().iter().all(|node| view.members.contains_key(node))
            && self.store.absent_databases().is_empty()
    }

    /// Whether a blob that no store has is known to be gone. A node that has come back without its data answers, but
    /// its answer proves nothing until the operator has dismissed the loss.
    pub fn sees_all_blobs(&self) -> bool {
        let (view, losses) = (self.context.cluster.nodes(), self.losses.lock());
        let is_known = |run: &NodeRun| losses.runs.is_empty() || losses.runs.contains(run);
        let are_known = view.members.values().all(|member| is_known(&member.run));
        are_known && losses.nodes.is_empty() && self.sees_all_stores()
    }

    /// Whether a store has a live node, or is down and may return with its blobs.
    pub fn is_expected(&self, store: &StoreId) -> bool {
        self.node_of(store).is_some()
            || self.expected.lock().contains(store.as_str())
            || self.store.absent_databases().contains(store)
    }

    /// Finds the other stores of this cluster that have blobs for a new session, so that their blobs can be merged in
    /// order with those of this node's store. Nodes that do not answer in time announce their blobs later.
    pub async fn find_holders(self: &Arc<Self>, session: &Arc<Session>) {
        let (for_blobs, for_device) =
            tokio::join!(self.look_up_and_report(session), self.listed_for(session.device.as_slice()));
        for (store, held) in self.ask_other_stores(&mailboxes_of(session), &[for_blobs, for_device].concat()).await {
            add_holder(session, &Location::Store(store), &held);
        }
    }

    /// Finds a new session's holders in all federated clusters, whose replies may include the first blobs. Returns true
    /// if every store of every cluster was asked. `searched` gets the name of each cluster whose search has ended.
    pub async fn find_federated_holders(&self, session: &Session, searched: watch::Sender<Vec<String>>) -> bool {
        let searched = &searched;
        let may_read = session.may_read(MailboxKind::Blobs).await
            && (session.device.is_none() || session.may_read(MailboxKind::Devices).await);
        let clusters = self.context.all_clusters();
        let asked = clusters.into_iter().map(|cluster| async move {
            // Ask for the cluster's consent in parallel. The delivery needs it, and asking only then would cost another
            // round trip.
            let consent = async |kind| may_read && self.has_consent(session, kind, &cluster).await;
            let (_, _, is_complete) = tokio::join!(
                consent(MailboxKind::Blobs),
                consent(MailboxKind::Devices),
                self.find_holders_in(&cluster, session, may_read)
            );
            if is_complete.is_none() {
                mailboxes_of(session).iter().for_each(|mailbox| self.request_report(&cluster, mailbox));
            }
            searched.send_modify(|searched| searched.push(cluster.0.to_string()));
            is_complete == Some(true)
        });
        !join_all(asked).await.contains(&false)
    }

    /// Asks one federated cluster for a session's holders, and adds them to the session. Returns whether all of that
    /// cluster's stores were reachable, or `None` if the request failed or its reply could not be used in full.
    async fn find_holders_in(&self, cluster: &ClusterName, session: &Session, may_read: bool) -> Option<bool> {
        let remote = Remote::Cluster(cluster.clone());
        let with_pages = may_read && self.is_readable(&remote);
        let question = Body::MailHolds(MailHolds { mailboxes: convert::mailboxes(&mailboxes_of(session)), with_pages });
        let (timer, sent) = (Timer::start(), time::now());
        let Ok(reply::Body::MailHeld(held)) = self.ask(&remote, question).await else { return None };
        self.confirm_blobs(cluster, held.confirm);

        let pages = held.holders.iter().flat_map(|holder| &holder.pages).filter_map(|first| first.page.as_ref());
        let keeps_pages = with_pages && pages.map(blob_bytes).sum::<usize>() <= MAX_FRAME_BLOB_BYTES;
        let are_all = held.holders.len() <= MAX_HOLDERS;
        let kind_of = |mailbox: MailboxKey| session.reads(&mailbox).then(|| session.kind_of(&mailbox));
        // The holders are added under one lock, so that one pass merges their blobs.
        let mut state = session.delivery.lock();
        for MailHolder { store, mailboxes, pages } in held.holders.into_iter().take(MAX_HOLDERS) {
            let pages = pages.into_iter().filter(|_| keeps_pages).filter_map(|first| {
                let pulled = self.decode_page(first.page?, &remote, sent);
                span::pull(timer, &pulled.page.blobs, &store);
                Some((kind_of(convert::mailbox_from(&first.mailbox)?)?, pulled))
            });
            let location = Location::Federated(cluster.clone(), store.parse().ok()?);
            state.add_distant(&location, convert::mailboxes_from(&mailboxes).filter_map(kind_of), pages);
        }
        are_all.then_some(held.complete)
    }

    /// Answers a federated cluster's request for the holders of these mailboxes in this cluster.
    pub async fn holders_in_cluster(&self, mailboxes: &[MailboxKey]) -> MailHeld {
        let saw_all = self.sees_all_blobs();
        let mut stores = self.ask_other_stores(mailboxes, &self.listed_for(mailboxes).await).await;
        // Read this node's store last. Other nodes that share it announce new blobs only once they have confirmed the
        // subscription, which the call above waits for.
        let here = self.store.with_blobs(mailboxes).await;
        stores.push((self.context.cluster.store.clone(), convert::mailboxes(here.as_deref().unwrap_or(mailboxes))));
        let holders = stores.into_iter().filter(|(_, held)| !held.is_empty());
        MailHeld {
            holders: holders
                .map(|(store, mailboxes)| MailHolder { store: store.to_string(), mailboxes, pages: Vec::new() })
                .collect(),
            complete: saw_all && self.sees_all_blobs(),
            ..MailHeld::default()
        }
    }

    /// Returns the nodes that the index lists as having blobs for these mailboxes.
    async fn listed_for(&self, mailboxes: &[MailboxKey]) -> Vec<NodeRun> {
        let index = &self.context.cluster.index;
        join_all(mailboxes.iter().map(|mailbox| index.nodes_with(Topic::Blobs, (*mailbox).into()))).await.concat()
    }

    /// Asks the stores of the `listed` nodes which of the mailboxes they have blobs for. Returns each store with its
    /// encoded list of mailboxes.
    async fn ask_other_stores(&self, mailboxes: &[MailboxKey], listed: &[NodeRun]) -> Vec<(StoreId, Bytes)> {
        let all = convert::mailboxes(mailboxes);
        let question = Body::MailHolds(MailHolds { mailboxes: all.clone(), with_pages: false });

        // All nodes that write to a store must find the subscription before that store is asked or read.
        self.confirm_subscriptions().await;
        let replies = self.context.cluster.ask_stores_of(listed, &question, NODE_TIMEOUT).await;
        let held = replies.into_iter().map(|(store, reply)| match reply {
            Ok(reply::Body::MailHeld(held)) => (store, held.mailboxes),
            // Without an answer, assume that the store has blobs for all the mailboxes.
            _ => (store, all.clone()),
        });
        held.collect()
    }
}

fn mailboxes_of(session: &Session) -> SmallVec<[MailboxKey; 2]> {
    [Some(session.blobs), session.device].into_iter().flatten().collect()
}

fn add_holder(session: &Session, location: &Location, mailboxes: &Bytes) {
    let mut delivery = session.delivery.lock();
    for mailbox in convert::mailboxes_from(mailboxes) {
        delivery.add_holder(Some(location), session.kind_of(&mailbox));
    }
}
