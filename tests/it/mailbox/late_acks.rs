//! Acknowledgments on a later connection than the one that delivered a message, while the node that stores it is away.
//! The others write tombstones for them, up to a quota.
//!
//! Tests without `on_both_backends` are about blobs that only one node of a cluster has, which a shared store rules out.

use tempfile::TempDir;
use waystation::cluster::replicated_records::SharedKind;
use waystation::domain::mailbox::{BlobId, MessageKey, Stamp};
use waystation::platform::time::now;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{SECRET, all_meet, heal, split};
use crate::support::federation::{federated_clusters_by_proxy, is_federated};
use crate::support::mailbox::{deliver_from_second, expect_only_new};
use crate::support::metrics::{count, counter_is};
use crate::support::{Process, TestMailbox, TestNode, id, on_disk, until, until_async};

/// Most tombstones of one mailbox that a node writes for messages which it has not delivered.
const TOMBSTONE_QUOTA: u64 = 4096;

/// Id of a message that was never stored, at that time.
fn made_up(number: u64, millis: u64) -> String {
    let stamp = Stamp::new(millis << 12).unwrap();
    BlobId::new(stamp, MessageKey::of("nobody", "nobody", &number.to_string())).to_string()
}

/// Acknowledges a blob on a new connection.
async fn acknowledge_later(node: &TestNode, blob: &str) {
    let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
    recipient.acknowledge(blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
}

/// How many tombstones a node has written, and how many it has refused to write.
fn tombstones(node: &TestNode) -> (u64, u64) {
    let metrics = &node.node().metrics.mailbox;
    let refused = ["mailbox", "address", "cluster", "all"].map(|reason| count(&metrics.tombstones_refused, reason));
    (metrics.tombstones_written.get(), refused.iter().sum())
}

#[tokio::test]
async fn a_blob_acknowledged_at_another_node_while_its_holder_is_unreachable_is_not_delivered_again() {
    let nodes = TestNode::cluster(3, &[]).await;
    let (recipient, blob) = deliver_from_second(&nodes).await;
    recipient.close().await;
    for other in [&nodes[0], &nodes[2]] {
        other.block(&nodes[1]);
    }
    for other in [&nodes[0], &nodes[2]] {
        other.view_is(2).await;
    }
    acknowledge_later(&nodes[2], &blob).await;
    // The other node finds that tombstone, and writes none.
    acknowledge_later(&nodes[0], &blob).await;
    assert_eq!((tombstones(&nodes[2]), tombstones(&nodes[0])), ((1, 0), (0, 0)));
    for other in [&nodes[0], &nodes[2]] {
        other.unblock(&nodes[1]);
    }
    all_meet(&nodes).await;
    expect_only_new(&nodes).await;
    until("only the other is left", || nodes[1].node().metrics.mailbox.blobs.get() == 1).await;
}

#[tokio::test]
async fn a_restarted_node_writes_tombstones_for_a_holder_that_was_killed_before() {
    let (folders, cluster) = ([TempDir::new().unwrap(), TempDir::new().unwrap()], "a-killed-holder");
    let sealed = [&on_disk(folders[0].path())[..], &[SECRET]].concat();
    let start_first = async || TestNode::named("first", cluster, "", &sealed).await;
    let start_second = async |first: &TestNode| {
        let seed = first.gossip().to_string();
        let names = [("RELAY_NODE_ID", "second"), ("RELAY_CLUSTER_ID", cluster), ("RELAY_CLUSTER_SEEDS", &seed)];
        let second = Process::start(&[names.as_slice(), &on_disk(folders[1].path())].concat()).await;
        first.view_is(2).await;
        first.links_are(1).await;
        second
    };
    let first = start_first().await;
    let mut second = start_second(&first).await;
    let mut sender = TestMailbox::plain(second.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(first.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    recipient.close().await;
    second.sigkill();
    second.ended().await;
    first.stop().await;
    let first = start_first().await;
    acknowledge_later(&first, &blob).await;
    assert_eq!(tombstones(&first), (1, 0));
    let second = start_second(&first).await;
    let mut sender = TestMailbox::plain(second.public, &id('d')).await;
    sender.store("new", &id('b'), b"new").await;
    let mut recipient = TestMailbox::plain(first.public, &id('b')).await;
    recipient.expect_blob(b"new").await;
    recipient.settle().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn forged_acknowledgments_write_few_tombstones_and_none_while_all_nodes_are_live() {
    let nodes = TestNode::cluster(2, &[]).await;
    let forge = async |name: char, count: u64, millis: u64| {
        let mut client = TestMailbox::plain(nodes[0].public, &id(name)).await;
        for number in 0..count {
            client.acknowledge(&made_up(number, millis), "Delivered").await;
            // A busy machine may take longer for all of them than an answer may take.
            if number % 256 == 255 {
                client.settle().await;
            }
        }
        client.settle().await;
    };
    forge('f', 10, now().0).await;
    assert_eq!(tombstones(&nodes[0]), (0, 0));
    let (recipient, blob) = deliver_from_second(&nodes).await;
    recipient.close().await;
    split(&nodes).await;
    // No node can store a message of such an age.
    forge('f', 10, now().0 - 91 * 86_400_000).await;
    forge('f', 10, now().0 + 120_000).await;
    assert_eq!(tombstones(&nodes[0]), (0, 0));
    forge('f', TOMBSTONE_QUOTA + 50, now().0).await;
    assert_eq!(tombstones(&nodes[0]), (TOMBSTONE_QUOTA, 50));
    // These have tombstones already.
    forge('f', 10, now().0).await;
    assert_eq!(tombstones(&nodes[0]), (TOMBSTONE_QUOTA, 50));
    // Other mailboxes have quotas of their own.
    acknowledge_later(&nodes[0], &blob).await;
    assert_eq!(tombstones(&nodes[0]), (TOMBSTONE_QUOTA + 1, 50));
    heal(&nodes).await;
    expect_only_new(&nodes).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_acknowledged_on_a_later_connection_while_its_cluster_is_down_is_not_delivered_again() {
    let (regions, proxies) = federated_clusters_by_proxy(&[1, 1], &[]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    let mut sender = TestMailbox::plain(eu.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    recipient.close().await;
    proxies[1].disconnect();
    is_federated(us, 0).await;
    acknowledge_later(us, &blob).await;
    assert_eq!(tombstones(us), (1, 0));
    proxies[1].move_to(eu.node().federated.unwrap());
    is_federated(us, 1).await;
    sender.store("new", &id('b'), b"new").await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    recipient.expect_blob(b"new").await;
    recipient.settle().await;
}

#[tokio::test]
async fn a_federated_cluster_writes_tombstones_for_its_own_unreachable_node() {
    let (regions, _proxies) = federated_clusters_by_proxy(&[1, 2], &[]).await;
    let (us, eu) = (&regions[0][0], &regions[1]);
    let mut sender = TestMailbox::plain(eu[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    recipient.close().await;
    split(eu).await;
    acknowledge_later(us, &blob).await;
    until("the tombstone is written", || tombstones(&eu[0]) == (1, 0)).await;
    heal(eu).await;
    expect_only_new(eu).await;
}

#[tokio::test]
async fn a_long_backlog_that_is_acknowledged_while_its_holder_is_unreachable_goes_without_a_reconnect() {
    let nodes = TestNode::cluster(2, &[("RELAY_RATE_LIMIT", "1000")]).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    let mut recipient = TestMailbox::quiet(nodes[0].public, &id('b')).await;
    for number in 0..300 {
        sender.update(&number.to_string(), &id('b'), b"x").await;
    }
    let blobs = recipient.expect_blobs(&vec![b"x".to_vec(); 300]).await;
    split(&nodes).await;
    for blob in &blobs {
        recipient.acknowledge(blob, "Delivered").await;
    }
    recipient.settle().await;
    heal(&nodes).await;
    counter_is(|| nodes[1].count_blobs(), 0).await;
}

#[tokio::test]
async fn an_acknowledgment_outlives_its_session_and_a_restart_of_its_node() {
    let folder = TempDir::new().unwrap();
    let cluster = "an-owed-acknowledgment";
    let holder = TestNode::named("holder", cluster, "", &[]).await;
    let seed = holder.gossip().to_string();
    let start = async || TestNode::named("first", cluster, &seed, &on_disk(folder.path())).await;
    let mut nodes = vec![start().await, holder];
    all_meet(&nodes).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    recipient.acknowledge(&blob, "ReceivedByRecipient").await;
    recipient.settle().await;
    recipient.close().await;
    nodes.remove(0).stop().await;
    let first = start().await;
    sender.expect_status("m", "ReceivedByRecipient").await;
    assert_eq!(nodes[0].count_blobs(), 0);
    until_async("nothing is owed", async || owed(&first).await + owed(&nodes[0]).await == 0).await;
}

async fn owed(node: &TestNode) -> usize {
    node.node().cluster.records.ids_here(SharedKind::Tombstone, "owed/", 9).await.unwrap().len()
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_cluster_that_was_down_gets_the_acknowledgment_of_a_recipient_that_has_left() {
    let (regions, proxies) = federated_clusters_by_proxy(&[1, 1], &[]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    TestMailbox::plain(eu.public, &id('a')).await.store("m", &id('b'), b"x").await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    proxies[1].disconnect();
    is_federated(us, 0).await;
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
    assert_eq!(owed(us).await, 1);
    proxies[1].move_to(eu.node().federated.unwrap());
    counter_is(|| eu.count_blobs(), 0).await;
    until_async("nothing is owed", async || owed(us).await == 0).await;
}
