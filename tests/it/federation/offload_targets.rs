//! Offload of blobs where several clusters or nodes may store them: each blob goes to one, and a target that is slow or
//! refuses delays no other.
//!
//! Tests without `on_both_backends` are about blobs that only one node of a cluster has, which a shared store rules out.

mod room; // the nodes of a cluster that get the blobs

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use waystation::admin::proto::{DrainRequest, OffloadNowRequest};
use waystation::cluster::federation_api::ClusterName;
use waystation::cluster::proto::frame::Body;
use waystation::mailbox::Goal;
use waystation::platform::time::now;

use crate::support::admin::{LONG_DRAIN, admin};
use crate::support::backends::{apply, is_store_shared, on_both_backends};
use crate::support::cluster::all_meet;
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{
    NO_PEERS, federated_clusters_by_proxy, federated_clusters_with, federation_settings, is_federated, other_cluster,
    two_clusters,
};
use crate::support::mailbox::device_message;
use crate::support::metrics::{count, counter_is};
use crate::support::offload::{
    HUGE_STORAGE, NO_REBALANCING, STORAGE, ZERO_THRESHOLD, acknowledge, blobs, fill, fill_for_one_offer, knows_of,
    numbers, read,
};
use crate::support::{TcpProxy, TestMailbox, TestNode, id, in_time, intercept, until, until_async};

/// More than [`STORAGE`].
const ROOMY: (&str, &str) = ("RELAY_MAX_STORAGE_BYTES", "16777216");
/// Limits mailboxes to four blobs.
const FOUR: (&str, &str) = ("RELAY_MAX_BLOBS_PER_USER", "4");

/// A cluster that moves all its blobs away, and two targets, of which the first has more storage.
async fn three(first: Vec<(&str, &str)>) -> (TestNode, TestNode, TestNode) {
    three_with(first, ("RELAY_MAX_STORAGE_BYTES", "1073741824")).await
}

/// The same with this storage of the second target.
async fn three_with(first: Vec<(&str, &str)>, second: (&str, &str)) -> (TestNode, TestNode, TestNode) {
    let each = [vec![ZERO_THRESHOLD], [vec![HUGE_STORAGE, NO_PEERS], first].concat(), vec![NO_PEERS, second]];
    let one_sender = [STORAGE, ("RELAY_MAX_SENDER_SHARE", "1"), ("RELAY_FAIR_SHARING", "false")];
    let mut regions = federated_clusters_with(&[1, 1, 1], &one_sender, &each).await;
    let mut next = || regions.remove(0).remove(0);
    (next(), next(), next())
}

/// How a node calls another.
fn name_of(node: &TestNode) -> ClusterName {
    ClusterName(format!("http://{}", node.node().federated.unwrap()).into())
}

fn refused(node: &TestNode, reason: &'static str) -> u64 {
    count(&node.node().metrics.offload.refused_there, reason)
}

/// Waits until a node knows the storage of `count` federated clusters.
async fn knows_capacities(node: &TestNode, count: usize) {
    let out = node.node().cluster.federation.client.get().unwrap();
    until("it is known who has room", || {
        out.storage_capacities().iter().filter(|(_, room)| room.max > 0).count() == count
    })
    .await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_that_the_emptiest_cluster_refuses_go_to_the_next() {
    let (us, eu, ap) = three(vec![FOUR]).await;
    knows_capacities(&us, 2).await;
    fill(&us, 0, 6).await;
    until("all have moved", || blobs(&us) == 0).await;
    assert_eq!((blobs(&eu), blobs(&ap)), (4, 2));
    counter_is(|| refused(&us, "mailbox_full"), 2).await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    assert_eq!(numbers(&read(&mut recipient, 6).await), [0, 1, 2, 3, 4, 5]);
}

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test]
async fn blobs_that_all_clusters_refuse_are_kept() {
    let (us, eu, ap) = three_with(vec![FOUR], STORAGE).await;
    knows_capacities(&us, 2).await;
    fill(&ap, 100, 90).await;
    knows_of(&us, &ap).await;
    let federation = FakeFederation::losing_offers(&us);
    fill(&us, 0, 12).await;
    federation.repair();
    // The second is fuller than this one.
    until("what fits has moved", || (blobs(&us), blobs(&eu), blobs(&ap)) == (8, 4, 90)).await;
    until("the rest is refused", || refused(&us, "mailbox_full") >= 8).await;
    assert_eq!((blobs(&us), blobs(&ap)), (8, 90));
}

#[tokio::test]
async fn a_blob_that_a_full_node_refuses_moves_to_another_node_of_its_cluster() {
    let eu = federation_settings("eu", "127.0.0.1:0", "");
    let no_room = [STORAGE, ZERO_THRESHOLD, ("RELAY_FEDERATION_OFFLOAD_REFUSE", "0.001")];
    let full = TestNode::start(&[&eu[..], &no_room].concat()).await;
    let nodes = [full.join(&[&eu[..], &[HUGE_STORAGE]].concat()).await, full];
    all_meet(&nodes).await;
    let [roomy, full] = nodes;
    // Otherwise the full node would pass the blob on.
    room::hide(&roomy);
    let proxy = TcpProxy::start(&[full.node().federated.unwrap()]).await;
    let url = proxy.url();
    let us = [&federation_settings("us", "127.0.0.1:0", &url)[..], &[STORAGE, ZERO_THRESHOLD]].concat();
    let us = TestNode::start(&us).await;
    knows_capacities(&us, 1).await;
    fill(&us, 0, 1).await;
    until("the full node refuses it", || refused(&us, "full") > 0).await;
    // Open connections stay.
    proxy.forward_to(&[roomy.node().federated.unwrap()]);
    until("the other node has it", || (blobs(&us), blobs(&roomy)) == (0, 1)).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_cluster_that_does_not_answer_an_offer_delays_no_other() {
    let (us, eu, ap) = three(Vec::new()).await;
    knows_capacities(&us, 2).await;
    let federation = FakeFederation::transparent(&us);
    federation.silence(&name_of(&eu));
    fill(&us, 0, 3).await;
    until("the roomiest is asked", || federation.unanswered() > 0).await;
    fill(&us, 10, 3).await;
    until("what came later is elsewhere", || blobs(&ap) >= 3 && blobs(&us) + blobs(&ap) == 6).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_silent_cluster_does_not_delay_the_recovery_of_offers_to_another() {
    let (us, eu, ap) = three(Vec::new()).await;
    knows_capacities(&us, 2).await;
    let federation = FakeFederation::losing_answers(&us);
    let (eu_name, ap_name) = (name_of(&eu), name_of(&ap));
    federation.seem_full(std::slice::from_ref(&ap_name));
    fill(&us, 0, 1).await;
    until("one is at one, and here", || blobs(&eu) == 1).await;
    federation.seem_full(std::slice::from_ref(&eu_name));
    fill(&us, 1, 1).await;
    until("another is at the other, and here", || blobs(&ap) == 1).await;
    federation.silence(&eu_name);
    // A cluster's offers are recovered one at a time, so no earlier one is left whose answer the repair would let through.
    until("the recovery waits for the silent cluster", || federation.unanswered() > 0).await;
    federation.repair();
    until("the offer to the other cluster is recovered", || blobs(&us) == 1).await;
    assert_eq!((blobs(&eu), blobs(&ap)), (1, 1));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_node_stops_although_a_cluster_never_answers_its_offer() {
    let (us, eu) = two_clusters(&[STORAGE], [&[], &[NO_PEERS]]).await;
    knows_capacities(&us, 1).await;
    fill(&us, 0, 3).await;
    let federation = FakeFederation::transparent(&us);
    federation.silence(&name_of(&eu));
    let request = OffloadNowRequest { dry_run: false, down_to: Some(0.0) };
    let progress = admin(&us).await.offload_now(request).await.unwrap();
    until("it is offered them", || federation.unanswered() > 0).await;
    drop(progress);
    assert_eq!(us.stop().await, Vec::<&str>::new());
}

/// How many batches a silent cluster is offered, although there are more.
async fn offered(goal: Goal) -> usize {
    const MANY: usize = 5 * 256;
    let (many, fast) = (("RELAY_MAX_BLOBS_PER_USER", "0"), ("RELAY_RATE_LIMIT", "1000000"));
    let settings = [ROOMY, many, fast, ("RELAY_MAX_SENDER_SHARE", "1")];
    let (us, eu) = two_clusters(&settings, [&[], &[NO_PEERS]]).await;
    knows_capacities(&us, 1).await;
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    for number in 0..MANY {
        sender.update(&number.to_string(), &id('b'), b"blob").await;
    }
    until("all are stored", || blobs(&us) == MANY as i64).await;
    let federation = FakeFederation::transparent(&us);
    federation.silence(&name_of(&eu));
    let (mailbox, reports) = (us.node().mailbox.clone(), Arc::new(AtomicUsize::new(0)));
    let count = reports.clone();
    let moving = tokio::spawn(async move {
        mailbox
            .offload(goal, |_| {
                count.fetch_add(1, Ordering::Relaxed);
            })
            .await
    });
    // Progress is reported before the first offer, and again when the cluster has been silent for a while.
    until("it is slow", || reports.load(Ordering::Relaxed) > 1).await;
    moving.abort();
    federation.unanswered()
}

#[apply(on_both_backends)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_gets_a_limited_number_of_batches_before_it_answers() {
    let (paced, fast) = tokio::join!(offered(Goal::Below(0.0)), offered(Goal::Fast(0.0)));
    assert_eq!((paced, fast), (2, 4));
}

/// A cluster that moves all its blobs to another one, which has stored the same message already, so many milliseconds
/// before.
async fn repeated_after(millis: u64, settings: &[(&str, &str)]) -> (TestNode, TestNode) {
    let settings = [&[STORAGE], settings].concat();
    let (us, eu) = two_clusters(&settings, [&[ZERO_THRESHOLD], &[NO_PEERS, HUGE_STORAGE]]).await;
    fill(&eu, 0, 1).await;
    let later = now().0 + millis;
    until("it is later", || now().0 > later).await;
    fill(&us, 0, 1).await;
    (us, eu)
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_is_kept_if_its_copy_at_the_target_expires_much_sooner() {
    // A thousandth of this is 200 ms.
    let (us, eu) = repeated_after(200, &[("RELAY_BLOB_TTL_SECS", "200")]).await;
    until("it is refused", || refused(&us, "sooner") >= 1).await;
    assert_eq!((blobs(&us), blobs(&eu)), (1, 1));
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 1).await;
    recipient.settle().await;
    acknowledge(&mut recipient, &seen).await;
    until("both are acknowledged", || blobs(&us) + blobs(&eu) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_is_deleted_if_its_copy_at_the_target_expires_slightly_sooner() {
    let (us, eu) = repeated_after(0, &[]).await;
    until("one is left", || (blobs(&us), blobs(&eu)) == (0, 1)).await;
    counter_is(|| us.node().metrics.offload.blobs_sent.get(), 1).await;
}

#[tokio::test]
async fn a_neighbour_hears_of_an_offloaded_blob_before_its_region_has_deleted_it() {
    let regions = federated_clusters_with(&[1, 2], &[], &[vec![STORAGE, ZERO_THRESHOLD], vec![HUGE_STORAGE]]).await;
    let (us, told) = (&regions[0][0], [(); 2].map(|()| Arc::new(AtomicUsize::default())));
    for (node, told) in regions[1].iter().zip(told.clone()) {
        intercept::watch(node, &node.node().cluster.services.mailbox, move |body, _| {
            told.fetch_add(matches!(body, Body::MailCopies(it) if it.arrival_ms > 0).into(), Ordering::Relaxed);
        });
    }
    fill(us, 0, 1).await;
    until("it has moved", || blobs(us) == 0).await;
    for (node, told) in regions[1].iter().zip(told) {
        assert_eq!(blobs(node) == 0, told.load(Ordering::Relaxed) > 0);
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_offer_that_is_repeated_to_another_node_of_a_cluster_is_not_stored_twice() {
    let (regions, proxies) = federated_clusters_by_proxy(&[1, 2], &[STORAGE]).await;
    let (us, first, second) = (&regions[0][0], &regions[1][0], &regions[1][1]);
    let federation = FakeFederation::losing_answers(us);
    knows_capacities(us, 1).await;
    fill(us, 0, 6).await;
    us.node().mailbox.offload(Goal::Fast(0.0), |_| {}).await.unwrap();
    assert_eq!((blobs(us), blobs(first)), (6, 6), "all are there, and here too");
    let before = other_cluster(us).relay_id;
    proxies[1].move_to(second.node().federated.unwrap());
    until("the other node answers", || other_cluster(us).up && other_cluster(us).relay_id != before).await;
    federation.repair();
    until("they are settled", || blobs(us) == 0).await;
    assert_eq!((blobs(first), blobs(second)), (6, if is_store_shared() { 6 } else { 0 }));
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 6).await;
    recipient.settle().await;
    acknowledge(&mut recipient, &seen).await;
    until("nothing is left", || blobs(first) == 0).await;
}

#[tokio::test]
async fn an_evacuated_node_moves_no_blob_to_another_node_that_another_cluster_may_have() {
    let (us, eu) = two_clusters(&[STORAGE, NO_REBALANCING], [&[ZERO_THRESHOLD], &[NO_PEERS, HUGE_STORAGE]]).await;
    let nodes = [us.join(&[STORAGE, ("RELAY_REGION", "region-0")]).await, us];
    all_meet(&nodes).await;
    let [other, us] = nodes;
    let federation = FakeFederation::losing_answers(&us);
    fill_for_one_offer(&us, &federation).await;
    until("all are there, and here too", || blobs(&us) == 6 && blobs(&eu) == 6).await;
    // A message between devices moves to no other cluster, so it shows when blobs are handed over.
    let mut device = TestMailbox::device(us.public, &id('c'), &id('2')).await;
    device.send_message("d", &device_message(&id('c'), &id('2'), &id('1'), 1)).await;
    device.expect_status("d", "Stored").await;
    drop(device);
    admin(&us).await.drain(DrainRequest { evacuate: true, ..LONG_DRAIN }).await.unwrap();
    until("what may be handed over is", || blobs(&other) > 0).await;
    federation.repair();
    in_time("the node leaves", us.node().has_left()).await;
    assert_eq!((blobs(&us), blobs(&other), blobs(&eu)), (0, 1, 6));
}

#[tokio::test]
async fn an_evacuation_does_not_wait_for_a_cluster_that_is_down() {
    let (us, eu) = two_clusters(&[STORAGE, NO_REBALANCING], [&[ZERO_THRESHOLD], &[NO_PEERS, HUGE_STORAGE]]).await;
    let nodes = [us.join(&[STORAGE, ("RELAY_REGION", "region-0")]).await, us];
    all_meet(&nodes).await;
    let [other, us] = nodes;
    let federation = FakeFederation::losing_offers(&us);
    fill_for_one_offer(&us, &federation).await;
    until("the journal has an offer", || us.node().metrics.offload.journal_entries.get() > 0).await;
    eu.kill();
    is_federated(&us, 0).await;
    let evacuate = async || us.node().mailbox.evacuate(|_| {}).await.unwrap();
    until_async("no blob is left", async || evacuate().await == 0).await;
    assert_eq!(blobs(&other), 6);
}
