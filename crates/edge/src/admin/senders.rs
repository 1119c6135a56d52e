//! Implements the admin calls that list the cluster's heaviest senders and delete the blobs of one sender.
//!
//! The list adds up the answers of all nodes. The deletion runs on one node of each store, in *steps* that each cover
//! one page and return a cursor, so that no request between nodes takes long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use futures::future::join_all;
use futures::{Stream, StreamExt};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::proto::{ListSendersRequest, ListSendersResponse, NodeFailure, PurgeSenderProgress, Sender};
use super::service::Service;
use waystation_cluster::proto::PurgeSenderStep;
use waystation_cluster::proto::admin_query::Request;
use waystation_cluster::view::Member;
use waystation_domain::ids::StoreId;
use waystation_domain::mailbox::{SenderKey, Usage};
use waystation_mailbox::{AddressInfo, SenderInfo};
use waystation_security::limiter::DigestKey;
use waystation_store::UsageCursor;

/// The default and the maximum length of the list.
const DEFAULT_SENDERS: u32 = 20;
const MAX_SENDERS: u32 = 1000;

/// Most senders that one purge finds at an address, so that a step stays small.
const MAX_SENDERS_AT_ADDRESS: usize = 32_768;

/// Adds up what the nodes report about each sender.
#[derive(Default)]
struct Sums {
    sums: BTreeMap<String, Sender>,
    /// The stored blobs that each sum includes for each store.
    counted: HashMap<(StoreId, String), Usage>,
}

impl Sums {
    fn add(&mut self, store: &StoreId, sender: Sender) {
        let sum = self.sums.entry(sender.hash.clone()).or_default();
        // The nodes of a database report the same blobs, so the one that knows of most counts.
        let counted = self.counted.entry((store.clone(), sender.hash.clone())).or_default();
        let further = Usage { blobs: sender.stored_blobs, bytes: sender.stored_bytes } - *counted;
        *counted = *counted + further;
        sum.stored_blobs += further.blobs;
        sum.stored_bytes += further.bytes;
        sum.sent_blobs += sender.sent_blobs;
        sum.sent_bytes += sender.sent_bytes;
        sum.senders += sender.senders;
        sum.blocked |= sender.blocked;
        if sum.kind.is_empty() {
            (sum.hash, sum.kind, sum.name, sum.address) = (sender.hash, sender.kind, sender.name, sender.address);
        }
    }
}

impl Service {
    /// Asks all nodes for their senders, and returns the heaviest by the cluster's totals.
    pub(super) async fn senders_of_all(&self, request: &ListSendersRequest) -> ListSendersResponse {
        // Ask for as many as possible, because a sender may be light on each node and yet heavy in total.
        let query = ListSendersRequest { limit: MAX_SENDERS, ..*request };
        let (answers, mut failures) = self.ask_all::<ListSendersResponse>(Request::ListSenders, &query).await;
        failures.extend(self.absent_nodes());
        let (mut senders, mut addresses) = (Sums::default(), Sums::default());
        for (node, answer) in answers {
            failures.extend(answer.failures);
            answer.senders.into_iter().for_each(|sender| senders.add(&node.store, sender));
            answer.addresses.into_iter().for_each(|address| addresses.add(&node.store, address));
        }
        let [senders, mut addresses] =
            [senders, addresses].map(|all| heaviest(all.sums.into_values().collect(), request));
        // Whoever asks for the one heaviest sender, to block it, must not get a second line with a shared address.
        addresses.truncate(limit(request) / 2);
        ListSendersResponse { senders, addresses, failures }
    }

    /// Returns the heaviest senders of this node, with a failure if its count of the store is missing or has failed.
    pub(super) async fn own_senders(&self, request: &ListSendersRequest) -> ListSendersResponse {
        let (senders, addresses, census) = self.parts.mailbox.senders(limit(request)).await;
        let error = census.map_or_else(|| Some("it is still counting".to_owned()), |census| census.error);
        let failure = error.map(|error| NodeFailure { node_id: self.parts.cluster.me.node.to_string(), error });
        let senders = senders.into_iter().map(|info| self.sender(info, request.reveal_ids)).collect();
        let address = |AddressInfo { total, senders, .. }| Sender { senders, ..self.sender(total, request.reveal_ids) };
        let addresses = heaviest(addresses.into_iter().map(address).collect(), request);
        ListSendersResponse { senders: heaviest(senders, request), addresses, failures: Vec::from_iter(failure) }
    }

    fn sender(&self, SenderInfo { key, origin, stored, sent }: SenderInfo, reveal: bool) -> Sender {
        let address = origin.as_ref().map(|origin| origin.address.to_string()).unwrap_or_default();
        let (kind, name) = match origin.map(|origin| (origin.subject, origin.key)) {
            Some((Some(subject), _)) => ("subject", subject.reveal().to_owned()),
            Some((None, Some(key))) => ("key", hex::encode(key.0)),
            Some((None, None)) => ("address", address.clone()),
            None => Default::default(),
        };
        let blocks = self.parts.cluster.blocklist();
        let blocked = blocks.has(DigestKey(key.0)) || address.parse().is_ok_and(|address| blocks.has_address(address));
        let (name, address) = if reveal { (name, address) } else { Default::default() };
        Sender {
            hash: hex::encode(key.0),
            kind: kind.to_owned(),
            name,
            address,
            stored_blobs: stored.blobs,
            stored_bytes: stored.bytes,
            sent_blobs: sent.blobs,
            sent_bytes: sent.bytes,
            blocked,
            senders: 0,
        }
    }

    /// Deletes a sender's blobs in all stores, and streams the running totals. An address includes the keys that any
    /// node has last seen there. The deletion continues if the operator disconnects.
    pub(super) fn purge_at_all(
        &self,
        sender: SenderKey,
        dry_run: bool,
    ) -> impl Stream<Item = Result<PurgeSenderProgress, Status>> + use<> {
        let (progress, reports) =
            watch::channel(PurgeSenderProgress { failures: self.absent_nodes(), ..Default::default() });
        let sender = sender.0.to_vec().into();
        let mut first = PurgeSenderStep { sender, dry_run, cursor: Some(Bytes::new()), ..PurgeSenderStep::default() };
        let (this, view) = (self.this.clone(), self.parts.cluster.nodes());
        self.parts.supervisor.spawn_quiet_until_stopped(async move {
            let Some(this) = this.upgrade() else { return };
            first.others = this.senders_at(&first, &progress).await;
            let nodes = view.mine().into_iter().chain(view.other_stores());
            join_all(nodes.map(|node| this.purge_at(node, first.clone(), &progress))).await;
            progress.send_modify(|progress| progress.done = true);
        });
        WatchStream::from_changes(reports).map(Ok)
    }

    /// Asks all nodes which senders they have last seen at the address that a step names, if it names one.
    async fn senders_at(&self, step: &PurgeSenderStep, progress: &watch::Sender<PurgeSenderProgress>) -> Bytes {
        let query = PurgeSenderStep { finds_others: true, dry_run: true, ..step.clone() };
        let (answers, failures) = self.ask_all::<PurgeSenderStep>(Request::PurgeSender, &query).await;
        failures.into_iter().for_each(|failure| report(progress, failure));
        let senders: BTreeSet<_> = answers.iter().flat_map(|(_, answer)| senders_in(&answer.others)).collect();
        senders.into_iter().take(MAX_SENDERS_AT_ADDRESS).flat_map(|sender| sender.0).collect()
    }

    /// Runs steps at one node until its store is done, and adds each result to `progress`.
    async fn purge_at(&self, node: &Member, mut step: PurgeSenderStep, progress: &watch::Sender<PurgeSenderProgress>) {
        while step.cursor.is_some() {
            let done: PurgeSenderStep = match self.ask(node, Request::PurgeSender, &step).await {
                Ok(done) => done,
                Err(failure) => return report(progress, failure),
            };
            progress.send_modify(|progress| {
                progress.blobs += done.blobs;
                progress.bytes += done.bytes;
            });
            step.cursor = done.cursor;
        }
    }

    /// Handles one step on this node. The reply has the cursor for the next step, or none at the end.
    pub(super) async fn purge_step(&self, step: PurgeSenderStep) -> anyhow::Result<PurgeSenderStep> {
        let (mailbox, sender) = (&self.parts.mailbox, SenderKey(step.sender[..].try_into()?));
        if step.finds_others {
            let others = mailbox.senders_at(sender).into_iter().flat_map(|sender| sender.0).collect();
            return Ok(PurgeSenderStep { others, ..step });
        }
        let senders = senders_in(&step.others).chain([sender]).collect();
        let from = UsageCursor(step.cursor.unwrap_or_default());
        let (Usage { blobs, bytes }, next) = mailbox.purge_sender(&senders, from, step.dry_run).await?;
        Ok(PurgeSenderStep { cursor: next.map(|next| next.0), blobs, bytes, others: Bytes::new(), ..step })
    }
}

fn senders_in(list: &[u8]) -> impl Iterator<Item = SenderKey> {
    list.as_chunks().0.iter().copied().map(SenderKey)
}

/// Lists a node that has failed, unless it is listed already.
fn report(progress: &watch::Sender<PurgeSenderProgress>, failure: NodeFailure) {
    progress.send_modify(|progress| {
        if progress.failures.iter().all(|known| known.node_id != failure.node_id) {
            progress.failures.push(failure);
        }
    });
}

fn limit(request: &ListSendersRequest) -> usize {
    (if request.limit == 0 { DEFAULT_SENDERS } else { request.limit.min(MAX_SENDERS) }) as usize
}

/// Sorts senders by the larger of their stored and sent bytes, and keeps as many as the request asks for.
fn heaviest(mut senders: Vec<Sender>, request: &ListSendersRequest) -> Vec<Sender> {
    senders.sort_by_key(|sender| Reverse(sender.stored_bytes.max(sender.sent_bytes)));
    senders.truncate(limit(request));
    senders
}
