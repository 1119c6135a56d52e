//! Implements the admin calls that list the cluster's heaviest senders and delete the blobs of one sender.
//!
//! The list adds up the answers of all nodes. The deletion runs on one node of each store of each region, in *steps*
//! that each cover one page and return a cursor, so that no request between nodes takes long.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use futures::future::join_all;
use futures::{Stream, StreamExt};
use prost::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::proto::{ListSendersRequest, ListSendersResponse, NodeFailure, PurgeSenderProgress, Sender};
use super::regions::{describe, failure};
use super::service::Service;
use waystation_cluster::federation_api::ClusterName;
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

/// Most stores of a federated cluster, and the longest time for each, so that it cannot keep a purge going for ever.
const MAX_STORES: usize = 1024;
const MAX_TIME: Duration = Duration::from_secs(3600);

/// A store to purge, given by one of its nodes.
enum Store<'a> {
    Own(&'a Member),
    Federated(&'a ClusterName, String),
}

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
            answer.senders.into_iter().for_each(|sender| senders.add(&node.store, self.with_own_hash(sender)));
            answer.addresses.into_iter().for_each(|address| addresses.add(&node.store, self.with_own_hash(address)));
        }
        let [senders, mut addresses] =
            [senders, addresses].map(|all| heaviest(all.sums.into_values().collect(), request));
        // Whoever asks for the one heaviest sender, to block it, must not get a second line with a shared address.
        addresses.truncate(limit(request) / 2);
        ListSendersResponse { senders, addresses, failures }
    }

    /// Another node has another hash for an address while the secret is replaced.
    fn with_own_hash(&self, sender: Sender) -> Sender {
        let Some(digest) = DigestKey::from_hex(&sender.hash).filter(|_| sender.kind == "address") else {
            return sender;
        };
        Sender { hash: hex::encode(self.parts.cluster.addresses().conceal(digest).0), ..sender }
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
            let query = PurgeSenderStep { finds_others: true, ..first.clone() };
            let regions = this.regions();
            let asked = join_all(regions.iter().map(|region| this.ask_region(region, Request::PurgeSender, &query)));
            let ((here, failures), answers) = tokio::join!(this.senders_at(&query), asked);
            failures.into_iter().for_each(|failure| report(&progress, failure));
            let mut stores: Vec<_> = view.mine().into_iter().chain(view.other_stores()).map(Store::Own).collect();
            let mut lists = vec![here];
            for (region, answer) in regions.iter().zip(answers) {
                let mut found: PurgeSenderStep = answer.map_err(|why| report(&progress, why)).unwrap_or_default();
                if found.nodes.len() > MAX_STORES {
                    (found.nodes, found.missing) = (Vec::new(), "it lists too many stores".to_owned());
                }
                if !found.missing.is_empty() {
                    report(&progress, failure(region, &found.missing));
                }
                stores.extend(found.nodes.into_iter().map(|node| Store::Federated(region, node)));
                lists.push(found.others);
            }
            first.others = union(&lists);
            join_all(stores.iter().map(|store| this.purge_at(store, first.clone(), &progress))).await;
            progress.send_modify(|progress| progress.done = true);
        });
        WatchStream::from_changes(reports).map(Ok)
    }

    /// Asks all nodes which senders they have last seen at the address that a query names, if it names one.
    async fn senders_at(&self, query: &PurgeSenderStep) -> (Bytes, Vec<NodeFailure>) {
        let (answers, failures) = self.ask_all::<PurgeSenderStep>(Request::PurgeSender, query).await;
        (union(&Vec::from_iter(answers.into_iter().map(|(_, answer)| answer.others))), failures)
    }

    /// Runs steps at one store until it is done, and adds each result to `progress`.
    async fn purge_at(&self, at: &Store<'_>, mut step: PurgeSenderStep, progress: &watch::Sender<PurgeSenderProgress>) {
        let begun = Instant::now();
        while step.cursor.is_some() {
            let answer = match at {
                Store::Own(node) => self.ask(node, Request::PurgeSender, &step).await,
                Store::Federated(region, _) if begun.elapsed() > MAX_TIME => Err(failure(region, "it takes too long")),
                Store::Federated(region, node) => {
                    step.nodes = vec![node.clone()];
                    self.ask_region(region, Request::PurgeSender, &step).await
                }
            };
            let done: PurgeSenderStep = answer.map_err(|failure| report(progress, failure)).unwrap_or_default();
            progress.send_modify(|progress| {
                progress.blobs = progress.blobs.saturating_add(done.blobs);
                progress.bytes = progress.bytes.saturating_add(done.bytes);
            });
            step.cursor = done.cursor;
        }
    }

    /// Handles a step of a federated cluster: lists this cluster's stores, or passes the step to one of them.
    pub(super) async fn purge_for_region(&self, step: PurgeSenderStep) -> anyhow::Result<Vec<u8>> {
        let view = self.parts.cluster.nodes();
        if step.finds_others {
            let (others, failures) = self.senders_at(&step).await;
            let nodes = view.stores().map(|node| node.run.node.to_string()).collect();
            let missing = describe(&[failures, self.absent_nodes()].concat());
            return Ok(PurgeSenderStep { others, nodes, missing, ..step }.encode_to_vec());
        }
        let node = view.members.values().find(|node| step.nodes == [node.run.node.as_str()]);
        let done = self.ask::<PurgeSenderStep>(node.context("a node has left")?, Request::PurgeSender, &step).await;
        Ok(done.map_err(|failure| anyhow!(describe(&[failure])))?.encode_to_vec())
    }

    /// Handles one step on this node. The reply has the cursor for the next step, or none at the end.
    pub(super) async fn purge_step(&self, step: PurgeSenderStep) -> anyhow::Result<PurgeSenderStep> {
        let (mailbox, sender) = (&self.parts.mailbox, SenderKey(step.sender[..].try_into()?));
        if step.finds_others {
            let others = mailbox.senders_at(sender).into_iter().flat_map(|sender| sender.0).collect();
            return Ok(PurgeSenderStep { others, ..step });
        }
        let spellings = self.parts.cluster.addresses().respellings(DigestKey(sender.0));
        let senders = senders_in(&step.others).chain(spellings.map(|digest| SenderKey(digest.0))).collect();
        let from = UsageCursor(step.cursor.unwrap_or_default());
        let (Usage { blobs, bytes }, next) = mailbox.purge_sender(&senders, from, step.dry_run).await?;
        Ok(PurgeSenderStep { cursor: next.map(|next| next.0), blobs, bytes, others: Bytes::new(), ..step })
    }
}

fn senders_in(list: &[u8]) -> impl Iterator<Item = SenderKey> {
    list.as_chunks().0.iter().copied().map(SenderKey).take(MAX_SENDERS_AT_ADDRESS)
}

fn union(lists: &[Bytes]) -> Bytes {
    let senders: BTreeSet<_> = lists.iter().flat_map(|list| senders_in(list)).collect();
    senders.into_iter().take(MAX_SENDERS_AT_ADDRESS).flat_map(|sender| sender.0).collect()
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
