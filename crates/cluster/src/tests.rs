//! Clusters whose views the test decides, with real links between them.

mod bindings;
mod missed_binding;
mod pause;
mod reconnect;
mod slow_disk;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, pending, ready};
use parking_lot::Mutex;

use super::claims::Proof;
use super::claims::bindings::{Binding, Bindings};
use super::index::Topic;
use super::links::{LinkRefused, QUEUE_BYTES};
use super::proto::{IndexUpdate, SharedRecord, Withdraw, frame::Body};
use super::replicated_records::SharedKind;
use super::testing::nodes::*;
use super::view::Member;
use super::*;
use waystation_domain::clock::{Epoch, Millis};
use waystation_domain::principal::{Liveness, Principal};
use waystation_observe::metrics::Dropped;
use waystation_store::MemoryRecords;
use waystation_store::testing::Outcome;

fn show_each_other(nodes: &[&Node]) {
    for node in nodes {
        let others: Vec<_> = nodes.iter().copied().filter(|other| other.member != node.member).collect();
        node.views.send_replace(node.view(&others));
    }
}

async fn settles(node: &Node) {
    until("the node has caught up", || node.cluster.index.is_settled(Topic::Bindings, &node.member.run)).await;
}

const KIND: SharedKind = SharedKind::Subscription;

fn record(id: &str) -> SharedRecord {
    SharedRecord { kind: KIND.into(), id: id.into(), expires_ms: u64::MAX, ..SharedRecord::default() }
}

/// Waits until `node` has this record.
async fn receives(node: &Node, id: &str) {
    let received = async {
        while !node.cluster.records.is_here(KIND, id).await.unwrap() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, received).await.is_ok(), "the node lacks the record {id}");
}

/// Waits until `bindings` has this key for the vault.
async fn has_binding(bindings: &Bindings, vault: &Principal, key: &Bytes) {
    let bound = async {
        while bindings.get(vault).await.unwrap().is_none_or(|binding| binding.key != *key) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, bound).await.is_ok(), "the node lacks the binding");
}

/// A service that changes the view while it handles a change, once.
struct Joining {
    views: Arc<watch::Sender<Arc<View>>>,
    next: Mutex<Option<Arc<View>>>,
}

impl FrameHandler for Joining {
    fn frame(&self, _: &NodeRun, _: u64, _: Body) {}

    fn link_up(&self, _: &NodeRun) {}

    fn view_changed(&self, _: &View, _: &View) {
        if let Some(next) = self.next.lock().take() {
            self.views.send_replace(next);
        }
    }
}

#[tokio::test]
async fn a_node_that_joins_during_a_comparison_gets_its_link_at_once() {
    let (b, c) = (Node::start("b", Arc::new(memory()), &[]).await, Node::start("c", Arc::new(memory()), &[]).await);
    // The comparisons do not end.
    let stuck = (memory(), |_: &[u8]| -> Outcome { pending().boxed() });
    let a = Node::start("a", Arc::new(stuck), &[&b]).await;
    until("a link to the first node", || a.has_link_to(&b)).await;
    let joining = Joining { views: a.views.clone(), next: Mutex::new(Some(a.view(&[&c]))) };
    a.cluster.services.vault.fill(Arc::new(joining));
    a.views.send_replace(a.view(&[]));
    until("a link to the node that joined", || a.has_link_to(&c)).await;
}

#[tokio::test]
async fn a_former_owner_with_an_older_view_gets_the_withdrawal_of_a_vault() {
    let b = Node::start("b", Arc::new(memory()), &[]).await;
    let (a, c) = (Node::start("a", Arc::new(memory()), &[&b]).await, Node::start("c", Arc::new(memory()), &[]).await);
    b.views.send_replace(b.view(&[&a]));
    let all = a.view(&[&b, &c]);
    let is_of_others = |vault: &Principal| all.owners(vault.hash()).all(|owner| owner.run != b.member.run);
    let vault = (0..100).map(|n| Principal::vault(&format!("vault_{n}"))).find(is_of_others).unwrap();
    let is_known = || b.cluster.presence.newest_epoch(&vault) > Epoch::default();
    a.cluster.presence.announce(&vault, Epoch(1), Liveness::Live);
    until("the owner has an entry for the vault", is_known).await;
    a.views.send_replace(all);
    a.cluster.presence.withdraw(&vault, Epoch(1));
    until("the former owner removes the entry", || !is_known()).await;
}

/// Counts the announcements that pass through to a node's handler.
struct Announcements {
    handler: Cluster,
    count: AtomicUsize,
}

impl FrameHandler for Announcements {
    fn frame(&self, from: &NodeRun, ask: u64, body: Body) {
        self.count.fetch_add(matches!(body, Body::Announce(_)).into(), Ordering::Relaxed);
        self.handler.frame(from, ask, body);
    }

    fn link_up(&self, node: &NodeRun) {
        self.handler.link_up(node);
    }
}

#[tokio::test]
async fn peers_that_a_full_link_refused_are_announced_later_and_the_others_once() {
    let b = Node::start("b", Arc::new(memory()), &[]).await;
    let a = Node::start("a", Arc::new(memory()), &[&b]).await;
    a.partition.block(b.member.gossip);
    b.views.send_replace(b.view(&[&a]));
    until("a link from the owner", || b.cluster.metrics.cluster.links_up.get() == 1).await;
    let queue = || a.cluster.links.queue_if_room(&b.member.run, Body::Withdraw(Withdraw::default()));
    until("the link to the owner is down", || queue() == Err(LinkRefused::Gone)).await;
    let announce = |vault: &Principal| a.cluster.presence.announce(vault, Epoch(1), Liveness::Live);
    let is_known = |vault: &Principal| b.cluster.presence.newest_epoch(vault) > Epoch::default();
    let first = Principal::vault("first");
    announce(&first);
    a.partition.unblock(b.member.gossip);
    until("the vault is announced when the link is up", || is_known(&first)).await;
    let has_caught_up = |node: &&Node| node.cluster.index.is_settled(Topic::Bindings, &node.member.run);
    until("the nodes have compared their bindings", || [&a, &b].iter().all(has_caught_up)).await;

    // A link keeps its order, so the reply means that all earlier frames have been handled.
    let flush = || a.cluster.links.ask(&b.member.run, IndexUpdate::barrier(), TIMEOUT);
    flush().await.unwrap();
    let announcements = Arc::new(Announcements { handler: b.cluster.clone(), count: AtomicUsize::new(0) });
    b.cluster.services.cluster.replace(announcements.clone());
    let dropped = || a.cluster.metrics.dropped.get_or_create(&Dropped { queue: "link", reason: "full" }).get();
    let dropped_before = dropped();
    // Nothing leaves the queue before the next await.
    let name = |n: usize| format!("{n}{}", "x".repeat(QUEUE_BYTES / 32));
    let peers: Vec<_> = (0..40).map(|n| Principal::peer(&name(n))).collect();
    peers.iter().for_each(announce);
    let refused = dropped();
    assert!(refused > dropped_before, "all have room");
    until("all peers are announced", || peers.iter().all(is_known)).await;
    flush().await.unwrap();
    assert_eq!(announcements.count.load(Ordering::Relaxed), peers.len());
    assert_eq!(dropped(), refused);
}

#[tokio::test]
async fn records_reach_their_new_owner_after_the_store_has_failed() {
    let (fails, failed) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let before_scan = {
        let (fails, failed) = (fails.clone(), failed.clone());
        move |_: &[u8]| -> Outcome {
            if !fails.load(Ordering::Relaxed) {
                return ready(Ok(())).boxed();
            }
            failed.fetch_add(1, Ordering::Relaxed);
            ready(Err(StoreError::Stopped)).boxed()
        }
    };
    let records = Arc::new((memory(), before_scan));
    let c = Node::start("c", Arc::new(memory()), &[]).await;
    let (a, theirs) = (Node::start("a", records.clone(), &[&c]).await, Arc::new(memory()));
    until("a link, after which changes of the view are seen", || a.has_link_to(&c)).await;
    let b = Node::start("b", theirs.clone(), &[&a]).await;
    let (vault, binding) = (Principal::vault("v"), Binding { key: Bytes::from_static(b"k"), bound_at: Epoch(1) });
    Bindings::new(records).merge(&vault, binding.clone()).await.unwrap();
    a.cluster.records.store(record("id")).await.unwrap();

    fails.store(true, Ordering::Relaxed);
    a.views.send_replace(a.view(&[&b]));
    until("the scans fail", || failed.load(Ordering::Relaxed) >= 2).await;
    until("a link in each direction", || [&a, &b].iter().all(|node| node.cluster.metrics.cluster.links_up.get() == 1))
        .await;
    fails.store(false, Ordering::Relaxed);
    let bindings = Bindings::new(theirs);
    let arrived = async {
        while bindings.get(&vault).await.unwrap().as_ref() != Some(&binding)
            || !b.cluster.records.is_here(KIND, "id").await.unwrap()
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, arrived).await.is_ok(), "the new owner lacks records");
}

#[tokio::test]
async fn records_reach_a_new_owner_whose_link_comes_up_late() {
    let b = Node::start("b", Arc::new(memory()), &[]).await;
    let a = Node::start("a", Arc::new(memory()), &[]).await;
    a.cluster.records.store(record("id")).await.unwrap();
    a.partition.block(b.member.gossip);
    show_each_other(&[&a, &b]);
    until("the link has failed", || a.cluster.links.is_silent(&b.member.run)).await;
    a.partition.unblock(b.member.gossip);
    receives(&b, "id").await;
}

/// Starts three nodes that see one another. The first two have these stores, and links to all.
async fn three(first: Arc<dyn Records>, second: Arc<dyn Records>) -> [Node; 3] {
    let c = Node::start("c", Arc::new(memory()), &[]).await;
    let b = Node::start("b", second, &[&c]).await;
    let a = Node::start("a", first, &[&b, &c]).await;
    b.views.send_replace(b.view(&[&a, &c]));
    let has_links = |node: &&Node| node.cluster.metrics.cluster.links_up.get() == 2;
    until("links in each direction", || [&a, &b].iter().all(has_links)).await;
    [a, b, c]
}

#[tokio::test]
async fn a_node_that_returns_gets_the_records_that_were_made_meanwhile() {
    let [a, b, c] = three(Arc::new(memory()), Arc::new(memory())).await;
    let is_owner = |id: &String| {
        let owners = a.view(&[&b, &c]);
        owners.owners(replicated_records::hash(KIND.name(), id)).any(|owner| owner.run == b.member.run)
    };
    let id = (0..1000).map(|n| n.to_string()).find(is_owner).unwrap();
    a.views.send_replace(a.view(&[&c]));
    until("the node has gone", || !a.has_link_to(&b)).await;
    a.cluster.records.merge(&record(&id)).await.unwrap();
    a.views.send_replace(a.view(&[&b, &c]));
    receives(&b, &id).await;
}
