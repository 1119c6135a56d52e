//! Spreads new bindings to all stores. Each node forwards the bindings that are new to it to its
//! [neighbours](super::neighbours), in batches.
//!
//! In a healthy cluster all nodes have the same upstream, so a binding reaches every node in two hops. A batch costs
//! one request per node however many bindings it has, and an idle cluster sends nothing.

use std::time::Duration;

use futures::future::try_join_all;

use super::bindings::{Binding, Merged, bound, bound_from};
use super::neighbours::Batch;
use super::{Claims, PAGE, PAGE_TIMEOUT};
use crate::federation_api::ClusterName;
use crate::links::AskError;
use crate::proto::{BindingsSpread, BindingsTaken, Bound, frame::Body, reply, row::Row};
use waystation_domain::clock::Epoch;
use waystation_domain::ids::NodeRun;
use waystation_domain::principal::Principal;
use waystation_platform::time;
use waystation_store::StoreError;

/// How long a node collects bindings before it sends a batch that is not full.
const BATCH_DELAY: Duration = Duration::from_millis(300);

/// Timeout for an empty batch, which is used as a ping.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Backoff (first and longest delay) for a neighbour that has not confirmed a batch.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// Where a binding comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// This node has created the binding, or has looked it up.
    Here,
    /// Another node of this cluster has sent the binding.
    Node(&'a NodeRun),
    /// A federated cluster has sent the binding. The epoch is that cluster's watermark: only a local binding that is
    /// later can lose its name to this one. Without a watermark, no local binding can.
    Cluster(&'a ClusterName, Option<Epoch>),
}

impl Claims {
    /// Merges a binding into the store. If the store changes, this ends the sessions of other keys and forwards the
    /// binding. Every binding that this node has not created itself passes through here.
    pub(crate) async fn learn(
        &self,
        principal: &Principal,
        binding: Binding,
        from: Source<'_>,
    ) -> Result<Merged, StoreError> {
        let is_spared = |own: &Binding| match from {
            Source::Cluster(_, watermark) => watermark.is_none_or(|known| own.bound_at <= known),
            Source::Here | Source::Node(_) => false,
        };
        self.inner.clock.lock().observe(time::now(), binding.bound_at);
        let merging = async {
            self.inner.catch_up_state.before_write().await?;
            self.inner.bindings.merge_sparing(principal, binding, is_spared).await
        };
        let merged = merging.await.inspect_err(|error| {
            self.log_store(error);
            // Either the write failed, or it succeeded and the binding is not forwarded. Comparisons repair both.
            self.fall_behind();
            self.inner.context.copy_queues.add_gap();
        })?;
        if merged.binding.key.is_empty() {
            return Ok(merged);
        }
        if merged.is_news() {
            self.inner.context.metrics.cluster.bindings_received.inc();
            self.pass_on(principal, &merged.binding, from);
        } else if matches!(from, Source::Node(node) if self.relaying_siblings().contains(node)) {
            self.tell_neighbours(principal, &merged.binding, None);
        }
        self.announce_merged(principal, &merged, matches!(from, Source::Node(_))).await;
        Ok(merged)
    }

    /// Merges the bindings that a neighbour has sent. Names of an unknown kind come from a later release, and are
    /// skipped.
    pub(super) async fn learn_all(&self, bindings: Vec<Bound>, from: &NodeRun) -> Result<(), StoreError> {
        let learn = async |(principal, binding)| self.learn(&principal, binding, Source::Node(from)).await.map(drop);
        try_join_all(bindings.into_iter().filter_map(bound_from).map(learn)).await.map(drop)
    }

    /// Queues a binding for all neighbours and federated clusters, except for the source of the binding.
    pub(super) fn pass_on(&self, principal: &Principal, binding: &Binding, from: Source<'_>) {
        let (node, cluster) = match from {
            Source::Here => (None, None),
            Source::Node(node) => (Some(node), None),
            Source::Cluster(cluster, _) => (None, Some(cluster)),
        };
        self.inner.context.copy_queues.add(|| Row::Binding(bound(principal, binding)), cluster, time::now());
        self.tell_neighbours(principal, binding, node);
    }

    fn tell_neighbours(&self, principal: &Principal, binding: &Binding, except: Option<&NodeRun>) {
        self.note_new_binding();
        let woken = self.inner.neighbours.lock().add(bound(principal, binding), except);
        woken.into_iter().for_each(|node| self.inner.batches.request(node));
    }

    /// Returns the other nodes on this node's database if there are at least two other stores, and no nodes otherwise.
    ///
    /// With three stores or more, a binding may have to travel through this database from one store to another. Each
    /// node on the database has its own neighbours, but the binding is new only to the node that writes it. That node
    /// therefore tells these siblings, which forward the binding too.
    pub(super) fn relaying_siblings(&self) -> Vec<NodeRun> {
        let view = self.view();
        let is_between = self.inner.is_store_shared && view.other_stores().nth(1).is_some();
        view.siblings().filter(|_| is_between).map(|node| node.run.clone()).collect()
    }

    /// Sends the queued batches to the neighbours. It never returns.
    pub(super) async fn send_batches(&self) {
        self.inner.batches.run(BACKOFF, |to| async move { self.send_waiting(&to).await }).await;
    }

    /// Sends batches to a neighbour until its queue is empty. Returns false if the neighbour has not confirmed a batch.
    async fn send_waiting(&self, to: &NodeRun) -> bool {
        loop {
            if self.inner.neighbours.lock().waiting(to) < PAGE {
                tokio::time::sleep(BATCH_DELAY).await;
            }
            let Some(Batch { message, follows_since }) = self.inner.neighbours.lock().take(to, PAGE) else {
                return true;
            };
            if message.has_gap {
                self.may_have_missed(to);
            }
            let reply = self.send_bindings(to, message).await;
            let mut neighbours = self.inner.neighbours.lock();
            match reply {
                Ok(taken) if taken.is_follower => {}
                Ok(_) => neighbours.remove_follower(to, follows_since),
                Err(error) => {
                    tracing::debug!(
                        node = %to.node, %error,
                        "could not pass key bindings on; the stores will be compared"
                    );
                    neighbours.lost(to);
                    drop(neighbours);
                    self.may_have_missed(to);
                    return false;
                }
            }
            if neighbours.waiting(to) == 0 {
                return true;
            }
        }
    }

    /// Sends bindings to a node, and waits until they are durable there.
    pub(super) async fn send_bindings(&self, to: &NodeRun, batch: BindingsSpread) -> Result<BindingsTaken, AskError> {
        let timeout = if batch.bindings.is_empty() { PROBE_TIMEOUT } else { PAGE_TIMEOUT };
        match self.inner.context.links.ask(to, Body::BindingsSpread(batch), timeout).await? {
            reply::Body::BindingsTaken(taken) => Ok(taken),
            _ => Err(AskError::Failed("unexpected reply".to_owned())),
        }
    }

    /// Stores a batch that another node has forwarded. The reply says whether this store is new, and whether this node
    /// still follows the sender.
    pub async fn answer_spread(self, from: NodeRun, batch: BindingsSpread) -> Result<reply::Body, StoreError> {
        if batch.has_gap {
            self.may_have_missed(&from);
        }
        self.learn_all(batch.bindings, &from).await?;
        let is_new = self.inner.catch_up_state.is_new().await?;
        let is_follower = self.inner.neighbours.lock().follows(&from);
        Ok(reply::Body::BindingsTaken(BindingsTaken { is_new, is_follower }))
    }
}
