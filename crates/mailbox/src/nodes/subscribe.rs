//! Lists this node's subscriptions in the index, sends them to federated clusters, and keeps those of callers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::StreamExt;

use super::{NODE_TIMEOUT, Nodes, Remote, convert};
use crate::ClusterName;
use crate::session::SHARDS;
use waystation_cluster::convert::principal as principal_to_wire;
use waystation_cluster::federation_api::Caller;
use waystation_cluster::index::Topic;
use waystation_cluster::links::{AskError, LinkRefused};
use waystation_cluster::proto::{Bound, MailInterest, frame::Body};
use waystation_domain::ids::NodeRun;
use waystation_domain::mailbox::MailboxKey;
use waystation_domain::principal::Principal;

/// Maximum number of mailboxes in one frame.
const FRAME_MAILBOXES: usize = 1024;

/// Maximum number of subscriptions that are sent before the receiver confirms the earlier ones.
const UNCONFIRMED: usize = 1 << 13;

impl Nodes {
    /// Subscribes to a mailbox in this cluster and all others, because a session of it has begun. Call this under the
    /// lock of the [registry](crate::session::Registry).
    pub fn subscribe(&self, mailbox: &MailboxKey) {
        self.context.cluster.index.insert(Topic::Subscriptions, (*mailbox).into());
        let interest = MailInterest { asks: true, fresh: true, ..MailInterest::default() };
        self.announce_to_federation(mailbox, interest);
    }

    /// Asks a federated cluster to announce its blobs for a mailbox. This is the fallback when a new session's request
    /// for the holders there has failed.
    pub(super) fn request_report(&self, cluster: &ClusterName, mailbox: &MailboxKey) {
        let to = Remote::Cluster(cluster.clone());
        // If the link is down, the resync after it reconnects has the same effect.
        if self.is_live(&to) {
            self.sessions.locked(mailbox, |has_sessions| {
                self.announce_to(has_sessions.then_some(to).into_iter(), mailbox, MailInterest::default());
            });
        }
    }

    /// Ends the subscription to a mailbox without sessions on this node. Call this under the lock of the registry.
    pub fn unsubscribe(&self, mailbox: &MailboxKey) {
        if self.callers.of(mailbox).is_empty() {
            self.context.cluster.index.remove(Topic::Subscriptions, (*mailbox).into());
        }
        self.announce_to_federation(mailbox, MailInterest { over: true, ..MailInterest::default() });
    }

    /// Has the stores of this cluster report their blobs of a mailbox to which a caller has subscribed.
    fn find_holders_for(self: &Arc<Self>, caller: Caller, mailbox: MailboxKey, fresh: bool) {
        let this = self.clone();
        self.context.cluster.index.tell(Topic::Blobs, mailbox.into(), move |mut nodes| {
            let view = this.context.cluster.nodes();
            let shared = view.other_stores_of(&[]).map(|member| member.run.clone());
            let shared: Vec<_> = shared.filter(|run| !nodes.contains(run)).collect();
            nodes.extend(shared);
            let interest = MailInterest { fresh, ..MailInterest::default() };
            this.announce_to(nodes.into_iter().map(Remote::Node), &mailbox, interest);
            // Another node of this store may have written a blob before the subscription was listed.
            if view.siblings().next().is_some() {
                this.lookups.add(Remote::Caller(caller), convert::mailbox(&mailbox), fresh);
            }
        });
    }

    /// Sends a change of the subscription for this node's own sessions to all federated clusters.
    fn announce_to_federation(&self, mailbox: &MailboxKey, change: MailInterest) {
        let clusters = self.context.cluster.federation.linked_clusters();
        self.announce_to(clusters.into_iter().map(Remote::Cluster), mailbox, change);
    }

    /// Sends a change, or queues a resync where the link is full.
    pub(super) fn announce_to(
        &self,
        remotes: impl Iterator<Item = Remote>,
        mailbox: &MailboxKey,
        change: MailInterest,
    ) {
        let interest = MailInterest { mailboxes: convert::mailbox(mailbox), ..change };
        for to in remotes {
            if self.send(&to, Body::MailInterest(interest.clone())) == Err(LinkRefused::Full) {
                self.pending.resync.request(to);
            }
        }
    }

    /// Waits until the unsettled nodes with shared stores have all frames that were sent so far. A blob that one of
    /// them stores is then announced, or found by the next read. A node with a store for itself needs no such wait: the
    /// question for its blobs follows the subscription on the same link.
    pub(super) async fn confirm_subscriptions(&self) {
        let view = self.context.cluster.nodes();
        if view.others().all(|member| member.info.shared_store.is_none()) {
            return;
        }
        let unsettled = self.context.cluster.index.unsettled(Topic::Subscriptions);
        let sharing = view.others().filter(|m| m.info.shared_store.is_some() && unsettled.contains(&m.run));
        let barrier = MailInterest::barrier();
        let mut answers = self.context.cluster.links.ask_each(sharing, &barrier, NODE_TIMEOUT);
        while let Some((run, answer)) = answers.next().await {
            if answer.is_err() {
                // A resync ends with look-ups by that node.
                self.pending.resync.request(Remote::Node(run));
            }
        }
    }

    /// Sends all subscriptions anew, no more at a time than the link can queue. Another node gets those of this node's
    /// callers too, and only looks them up.
    pub async fn send_subscriptions(&self, to: &Remote) -> Result<(), LinkRefused> {
        // This is a request and not a notification, because a node that is still starting drops frames.
        let anew = MailInterest { anew: true, ..MailInterest::default() };
        confirmed(self.ask(to, Body::MailInterest(anew)).await)?;
        let mut sent = 0;
        for shard in 0..SHARDS {
            // The lock keeps these frames in one order with the changes that sessions cause.
            self.sessions.locked_shard(shard, |mut mailboxes| {
                if matches!(to, Remote::Node(_)) {
                    mailboxes.extend(self.callers.in_shard(shard, |_| true));
                }
                sent += mailboxes.len();
                mailboxes.chunks(FRAME_MAILBOXES).try_for_each(|mailboxes| {
                    let mailboxes = convert::mailboxes(mailboxes);
                    self.send(to, Body::MailInterest(MailInterest { mailboxes, ..MailInterest::default() }))
                })
            })?;
            if sent >= UNCONFIRMED {
                sent = 0;
                confirmed(self.ask(to, MailInterest::barrier()).await)?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    pub fn node_subscribes(&self, from: &NodeRun, interest: MailInterest) {
        let node = Remote::Node(from.clone());
        // A node that is not in the view gets no reply, and so repeats this.
        if interest.anew && self.is_live(&node) {
            self.pending.expect_purges_of(from, self.is_sibling(&node));
        }
        if interest.again {
            self.pending.resync.request(node.clone());
        }
        for mailbox in convert::mailboxes_from(&interest.mailboxes) {
            self.sessions.of(&mailbox).iter().for_each(|session| session.elsewhere.reported());
        }
        if !interest.asks && !interest.mailboxes.is_empty() {
            self.lookups.add(node, interest.mailboxes, interest.fresh);
        }
    }

    /// Handles a change of a caller's subscriptions, and repeats it inside this cluster.
    pub fn caller_subscribes(self: &Arc<Self>, caller: Caller, interest: MailInterest) {
        self.windows.open(caller);
        self.windows.confirm(caller, interest.confirmed);
        if interest.anew {
            self.callers.reset(&caller);
            self.has_void_listings.store(true, Ordering::Relaxed);
        }
        for mailbox in convert::mailboxes_from(&interest.mailboxes) {
            // The registry's lock keeps subscriptions of callers and of this node's own sessions in one order.
            let is_kept = self.sessions.locked(&mailbox, |has_sessions| {
                if interest.over {
                    self.callers.remove(&caller, &mailbox);
                    if !has_sessions && self.callers.of(&mailbox).is_empty() {
                        self.context.cluster.index.remove(Topic::Subscriptions, mailbox.into());
                    }
                    return true;
                }
                let is_kept = self.callers.add(&caller, mailbox);
                if is_kept {
                    self.context.cluster.index.insert(Topic::Subscriptions, mailbox.into());
                    if !interest.asks {
                        self.find_holders_for(caller, mailbox, interest.fresh);
                    }
                    self.tell_subscribers(mailbox, move |this, runs| this.report_session(runs, &mailbox));
                }
                is_kept
            });
            if !is_kept {
                self.context.metrics.drop_one("mailbox", "interests");
            }
        }
        if !interest.over && !interest.asks && !interest.mailboxes.is_empty() {
            self.lookups.add(Remote::Caller(caller), interest.mailboxes, interest.fresh);
        }
    }

    /// Ends all subscriptions of a caller that has disconnected.
    pub fn caller_left(&self, caller: Caller) {
        self.callers.keep(|other| *other != caller);
        self.windows.close(caller);
        self.has_void_listings.store(true, Ordering::Relaxed);
    }

    /// Notifies the callers that subscribed to a mailbox which key owns its name.
    pub fn announce_owner(&self, principal: &Principal, key: &Bytes) {
        let Some(federation) = self.context.federation() else { return };
        let routing_id = principal.name.strip_prefix("token/").unwrap_or(&principal.name);
        for caller in self.callers.of(&MailboxKey::blobs(routing_id)) {
            let bound = Bound { principal: Some(principal_to_wire(principal)), key: key.clone(), bound_at: 0 };
            // A caller that cannot be reached asks for owners again when its link is back.
            let _ = federation.notify(caller, &self.context.cluster.store, Body::Bound(bound));
        }
    }

    pub fn keep(&self, is_live: impl Fn(&NodeRun) -> bool) {
        self.views.fetch_add(1, Ordering::SeqCst);
        self.pending.keep(is_live);
    }

    /// Removes subscriptions that have ended with their link, here and in the index.
    pub async fn sweep(&self) {
        self.context.metrics.mailbox.subscriptions.set(self.callers.sweep() as i64);
        if !self.has_void_listings.swap(false, Ordering::Relaxed) {
            return;
        }
        let index = &self.context.cluster.index;
        let begun = index.stamp();
        for shard in 0..SHARDS {
            self.sessions.locked_shard(shard, |mut mailboxes| {
                mailboxes.extend(self.callers.in_shard(shard, |_| true));
                mailboxes.into_iter().for_each(|mailbox| index.insert(Topic::Subscriptions, mailbox.into()));
            });
            tokio::task::yield_now().await;
        }
        index.remove_all(Topic::Subscriptions, begun).await;
    }
}

/// Maps a failed request to [`LinkRefused::Full`], so that the resync is retried, unless the link is gone.
pub fn confirmed<T>(reply: Result<T, AskError>) -> Result<(), LinkRefused> {
    match reply {
        Ok(_) => Ok(()),
        Err(AskError::Refused(refused)) => Err(refused),
        Err(AskError::TimedOut | AskError::Broken | AskError::Busy | AskError::Failed(_)) => Err(LinkRefused::Full),
    }
}
