//! Finds the *holders* of a mailbox, the stores that have blobs for it, in this cluster and in federated clusters.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::callers::{MAX_FRAME_BLOB_BYTES, blob_bytes};
use super::{Nodes, Remote, convert};
use crate::ClusterName;
use crate::session::{Found, Location, MailboxKind, Session};
use crate::span::{self, Timer};
use waystation_cluster::index::Topic;
use waystation_cluster::proto::{MailHeld, MailHolder, MailHolds, frame::Body, reply};
use waystation_cluster::roll::Whom;
use waystation_domain::ids::{NodeRun, StoreId};
use waystation_domain::mailbox::MailboxKey;
use waystation_platform::time;

/// Maximum number of holders that are taken from the answer of a federated cluster.
pub const MAX_HOLDERS: usize = 256;

impl Nodes {
    /// Finds the other stores of this cluster that have blobs for a new session, so that their blobs can be merged in
    /// order with those of this node's store. Returns the stores that it has asked.
    pub async fn find_holders(self: &Arc<Self>, session: &Arc<Session>) -> Vec<StoreId> {
        let index = &self.context.cluster.index;
        let for_device = join_all(session.device.map(|device| index.nodes_with(Topic::Blobs, device.into())));
        let (for_blobs, for_device) = tokio::join!(self.look_up_and_report(session), for_device);
        self.add_holders(session, &[for_blobs, for_device.concat()].concat()).await
    }

    /// Finds the holders that were not `asked` because the index did not list them yet. Their announcements would come
    /// too late for a client that is told that its backlog is complete.
    pub async fn find_unlisted_holders(&self, session: &Session, asked: &[StoreId]) {
        if self.other_stores().iter().any(|(store, _)| !asked.contains(store)) {
            let mut nodes = self.all_nodes_with(&mailboxes_of(session)).await;
            nodes.retain(|run| !asked.contains(&(&run.node).into()));
            if !nodes.is_empty() {
                self.add_holders(session, &nodes).await;
            }
        }
    }

    async fn add_holders(&self, session: &Session, listed: &[NodeRun]) -> Vec<StoreId> {
        let stores = self.ask_other_stores(&mailboxes_of(session), listed).await;
        let mut delivery = session.delivery.lock();
        for (store, held) in &stores {
            for mailbox in convert::mailboxes_from(held) {
                delivery.add_holder(Some(&Location::Store(store.clone())), session.kind_of(&mailbox));
            }
        }
        stores.into_iter().map(|(store, _)| store).collect()
    }

    /// Finds a new session's holders in all federated clusters, whose replies may include the first blobs. Returns true
    /// if every store of every cluster was asked. The holders of all clusters are added at once, so that one pass merges
    /// their blobs.
    pub async fn find_federated_holders(&self, session: &Session) -> bool {
        let may_read = session.may_read(MailboxKind::Blobs).await
            && (session.device.is_none() || session.may_read(MailboxKind::Devices).await);
        let clusters = self.context.all_clusters();
        let asked = clusters.into_iter().map(|cluster| async move {
            // Ask for the cluster's consent in parallel. The delivery needs it, and asking only then would cost another
            // round trip.
            let consent = async |kind| may_read && self.has_consent(session, kind, &cluster).await;
            let find = || self.find_holders_in(&cluster, session, may_read);
            let (_, _, mut is_complete) =
                tokio::join!(consent(MailboxKind::Blobs), consent(MailboxKind::Devices), find());
            if is_complete.is_none() && self.context.cluster.federation.is_relinking(&cluster) {
                self.context.cluster.federation.await_link(&cluster).await;
                is_complete = find().await;
            }
            if is_complete.is_none() {
                mailboxes_of(session).iter().for_each(|mailbox| self.request_report(&cluster, mailbox));
            }
            is_complete == Some(true)
        });
        let are_complete = join_all(asked).await;
        session.delivery.lock().add_found();
        !are_complete.contains(&false)
    }

    /// Asks one federated cluster for a session's holders, and notes them in the session. Returns whether all of that
    /// cluster's stores were reachable, or `None` if the request failed or its reply could not be used in full.
    async fn find_holders_in(&self, cluster: &ClusterName, session: &Session, with_pages: bool) -> Option<bool> {
        let remote = Remote::Cluster(cluster.clone());
        let question = Body::MailHolds(MailHolds { mailboxes: convert::mailboxes(&mailboxes_of(session)), with_pages });
        let (timer, sent) = (Timer::start(), time::now());
        let Ok(reply::Body::MailHeld(held)) = self.ask(&remote, question).await else { return None };
        self.confirm_blobs(cluster, held.confirm);

        let pages = held.holders.iter().flat_map(|holder| &holder.pages).filter_map(|first| first.page.as_ref());
        let keeps_pages = with_pages && pages.map(blob_bytes).sum::<usize>() <= MAX_FRAME_BLOB_BYTES;
        let are_all = held.holders.len() <= MAX_HOLDERS;
        let kind_of = |mailbox: MailboxKey| session.reads(&mailbox).then(|| session.kind_of(&mailbox));
        let mut state = session.delivery.lock();
        for MailHolder { store, mailboxes, pages } in held.holders.into_iter().take(MAX_HOLDERS) {
            let pages = pages.into_iter().filter(|_| keeps_pages).filter_map(|first| {
                let pulled = self.decode_page(first.page?, &remote, sent);
                span::pull(timer, &pulled.page.blobs, &store);
                Some((kind_of(convert::mailbox_from(&first.mailbox)?)?, pulled))
            });
            let location = Location::Federated(cluster.clone(), store.parse().ok()?);
            let kinds = convert::mailboxes_from(&mailboxes).filter_map(kind_of).collect();
            state.found.push(Found { location, kinds, pages: pages.collect(), arrived: Instant::now() });
        }
        are_all.then_some(held.complete)
    }

    /// Returns the holders of these mailboxes in this cluster, and whether no other store can have blobs for them.
    pub async fn holders_in_cluster(&self, mailboxes: &[MailboxKey]) -> MailHeld {
        let (roll, listed) = (&self.context.cluster.roll, self.all_nodes_with(mailboxes).await);
        let saw_all = roll.now().is_complete();
        let mut stores = self.ask_other_stores(mailboxes, &listed).await;
        // Read this node's store last. Other nodes that share it announce new blobs only once they have confirmed the
        // subscription, which the call above waits for.
        let here = self.store.with_blobs(mailboxes).await;
        stores.push((self.context.cluster.store.clone(), convert::mailboxes(here.as_deref().unwrap_or(mailboxes))));
        let holders = stores.into_iter().filter(|(_, held)| !held.is_empty());
        MailHeld {
            holders: holders
                .map(|(store, mailboxes)| MailHolder { store: store.to_string(), mailboxes, pages: Vec::new() })
                .collect(),
            complete: saw_all && roll.now().is_complete(),
            ..MailHeld::default()
        }
    }

    async fn all_nodes_with(&self, mailboxes: &[MailboxKey]) -> Vec<NodeRun> {
        let keys = mailboxes.iter().map(|mailbox| (*mailbox).into()).collect();
        self.context.cluster.index.all_nodes_with(Topic::Blobs, keys).await
    }

    /// Asks the stores of the `listed` nodes which of the mailboxes they have blobs for. Returns each store with its
    /// encoded list of mailboxes.
    async fn ask_other_stores(&self, mailboxes: &[MailboxKey], listed: &[NodeRun]) -> Vec<(StoreId, Bytes)> {
        let all = &convert::mailboxes(mailboxes);
        let question = &Body::MailHolds(MailHolds { mailboxes: all.clone(), with_pages: false });

        // All nodes that write to a store must find the subscription before that store is asked or read.
        self.confirm_subscriptions().await;
        let roll = self.context.cluster.roll.call(Whom::StoresOf(listed), |to| async move {
            match self.ask(&to, question.clone()).await {
                Ok(reply::Body::MailHeld(held)) => Ok(held.mailboxes),
                // Without an answer, assume that the store has blobs for all the mailboxes. Reading them then tells.
                _ => Ok(all.clone()),
            }
        });
        roll.await.answered.into_iter().filter_map(|(target, held)| Some((target.store()?.clone(), held))).collect()
    }
}

fn mailboxes_of(session: &Session) -> SmallVec<MailboxKey, 2> {
    [Some(session.blobs), session.device].into_iter().flatten().collect()
}
