//! A node that was away, or did not answer, brings back its blobs, except for those that were deleted meanwhile.
//!
//! Tests without `on_both_backends` are about data that only one node of a cluster has, which a shared store rules out.

use std::sync::Arc;
use std::time::Duration;

use waystation::cluster::FrameHandler;
use waystation::cluster::replicated_records::SharedKind;
use waystation::domain::mailbox::MailboxKey;
use waystation::platform::time::monotonic;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{SECRET, heal, kill, split};
use crate::support::mailbox::{deliver_from_second, expect_only_new, proven_id, store_backlog};
use crate::support::metrics::counter_is;
use crate::support::{Process, TestMailbox, TestNode, free_address, id, until, until_async};

/// Puts a node into the state of one that starts: it is linked, and has no services yet. Returns its mailbox and vault services.
fn stop_services(node: &TestNode) -> [Arc<dyn FrameHandler>; 2] {
    let services = &node.node().cluster.services;
    let handlers = [&services.mailbox, &services.vault].map(|service| service.get().unwrap());
    services.clear();
    handlers
}

/// Undoes [`stop_services`].
fn start_services(node: &TestNode, [mailbox, vault]: [Arc<dyn FrameHandler>; 2]) {
    let services = &node.node().cluster.services;
    services.mailbox.fill(mailbox);
    services.vault.fill(vault);
}

/// Two nodes, after the first has delivered a blob that the second stores. The second was starting when the recipient
/// acknowledged it, and has started since.
async fn acknowledged_at_first_only() -> Vec<TestNode> {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut recipient, blob) = deliver_from_second(&nodes).await;
    let handlers = stop_services(&nodes[1]);
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
    start_services(&nodes[1], handlers);
    nodes
}

/// Has a node find that its process was paused until now. It still sees the others, as after a real pause.
async fn pause(node: &TestNode) {
    let pauses = &node.node().cluster.pauses;
    let before = pauses.count(monotonic());
    until("the pause is noticed", || pauses.count(monotonic().plus(Duration::from_secs(1))) > before).await;
}

/// How many tombstones a node has for the recipient of [`deliver_from_second`].
async fn tombstones(node: &TestNode) -> usize {
    let mailbox = hex::encode(MailboxKey::blobs(&id('b')).0);
    node.node().cluster.records.count_tagged_here(SharedKind::Tombstone, &mailbox).await.unwrap()
}

#[tokio::test]
async fn a_node_that_briefly_does_not_answer_is_read_again_without_a_notification() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    recipient.settle().await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    let (partition, address) = (&nodes[0].node().cut, nodes[1].gossip());
    let left_out = &nodes[0].node().metrics.mailbox.failed_pulls;
    // Mostly too short for the link to break, so the node does not announce its blobs again.
    for number in 0..5_u8 {
        let before = left_out.get();
        partition.block(address);
        sender.store(&number.to_string(), &id('b'), &[number]).await;
        until("the node is left out", || left_out.get() > before).await;
        partition.unblock(address);
        recipient.expect_blob(&[number]).await;
        sender.expect_status(&number.to_string(), "Delivered").await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_sender_gets_receipts_for_blobs_delivered_while_its_node_did_not_answer() {
    let sizes = [("RELAY_MAX_MESSAGE_SIZE", "8388608"), ("RELAY_SEND_QUEUE_BYTES", "16777216")];
    let nodes = TestNode::cluster(2, &sizes).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    // As JSON it does not fit into the buffers of a connection that nobody reads.
    let body = vec![200; 2_000_000];
    sender.store("m", &id('b'), &body).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let metrics = &nodes[0].node().metrics.mailbox;
    until("the blob is fetched", || metrics.pulled.get() > 0).await;
    nodes[0].block(&nodes[1]);
    nodes[0].links_are(0).await;
    let before = metrics.failed_pulls.get();
    recipient.expect_blob(&body).await;
    until("the node is left out", || metrics.failed_pulls.get() > before).await;
    nodes[0].unblock(&nodes[1]);
    sender.expect_status("m", "Delivered").await;
}

#[tokio::test]
async fn a_client_gets_blobs_and_receipts_once_the_owner_of_its_name_is_known() {
    // The node has no data and its seed is down, so it cannot tell whether a key owns a name.
    let seed = free_address().to_string();
    let node = TestNode::named("new", "seed-comes-late", &seed, &[("RELAY_JOIN_TIMEOUT_SECS", "0")]).await;
    let mut sender = TestMailbox::proven(node.public, 1).await;
    sender.store("m", &id('b'), b"x").await;
    let mut unproven = TestMailbox::plain(node.public, &id('b')).await;
    unproven.store("n", &proven_id(1), b"y").await;
    let blob = sender.expect_blob(b"y").await;
    sender.acknowledge(&blob, "ReceivedByRecipient").await;
    counter_is(|| node.node().metrics.mailbox.access_unknown.get(), 1).await;
    // Meanwhile it is sent nothing.
    unproven.settle().await;
    let _seed = TestNode::named("seed", "seed-comes-late", "", &[("RELAY_GOSSIP_ADDR", &seed)]).await;
    unproven.expect_status("n", "Delivered").await;
    unproven.expect_status("n", "ReceivedByRecipient").await;
    let blob = unproven.expect_blob(b"x").await;
    sender.expect_status("m", "Delivered").await;
    unproven.acknowledge(&blob, "ReceivedByRecipient").await;
    sender.expect_status("m", "ReceivedByRecipient").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledgment_is_repeated_until_a_starting_node_has_confirmed_it() {
    let nodes = acknowledged_at_first_only().await;
    expect_only_new(&nodes).await;
}

#[tokio::test]
async fn a_starting_node_gets_purges_and_subscriptions_once_its_services_run() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut recipient, _) = deliver_from_second(&nodes).await;
    split(&nodes).await;
    assert_eq!(recipient.purge().await, 0);
    let handlers = stop_services(&nodes[1]);
    heal(&nodes).await;
    start_services(&nodes[1], handlers);
    until("the purge is obeyed", || nodes[1].node().metrics.mailbox.blobs.get() == 0).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('d')).await;
    sender.store("new", &id('b'), b"new").await;
    recipient.expect_blob(b"new").await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_acknowledged_blob_of_a_briefly_unreachable_node_is_not_delivered_again() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut recipient, blob) = deliver_from_second(&nodes).await;
    nodes[0].block(&nodes[1]);
    nodes[0].links_are(0).await;
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
    nodes[0].unblock(&nodes[1]);
    for node in &nodes {
        node.links_are(1).await;
    }
    // Within a second, before new blobs are checked against the tombstones of other nodes.
    expect_only_new(&nodes).await;
}

#[tokio::test]
async fn two_nodes_have_a_tombstone_besides_the_one_that_stored_the_message() {
    let nodes = TestNode::cluster(3, &[]).await;
    let (mut recipient, blob) = deliver_from_second(&nodes).await;
    nodes[0].block(&nodes[1]);
    nodes[2].block(&nodes[1]);
    for node in [&nodes[0], &nodes[2]] {
        node.links_are(1).await;
    }
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    for (node, expected) in [(0, 1), (1, 0), (2, 1)] {
        assert_eq!(tombstones(&nodes[node]).await, expected, "node {node}");
    }
}

#[tokio::test]
async fn a_node_keeps_the_tombstones_of_nodes_that_have_died() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    let (mut recipient, blob) = deliver_from_second(&nodes).await;
    split(&nodes).await;
    recipient.acknowledge(&blob, "Delivered").await;
    recipient.settle().await;
    recipient.close().await;
    heal(&nodes).await;
    until_async("the node that stores the blob has the tombstone", async || tombstones(&nodes[1]).await == 1).await;
    kill(&mut nodes, 0).await;
    expect_only_new(&nodes).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_paused_node_asks_the_others_for_acknowledgments_before_it_delivers() {
    let nodes = acknowledged_at_first_only().await;
    pause(&nodes[1]).await;
    nodes[0].block(&nodes[1]);
    nodes[1].view_is(1).await;
    let mut recipient = TestMailbox::plain(nodes[1].public, &id('b')).await;
    heal(&nodes).await;
    let mut sender = TestMailbox::plain(nodes[1].public, &id('d')).await;
    sender.store("new", &id('b'), b"new").await;
    recipient.expect_blob(b"new").await;
    recipient.settle().await;
}

#[tokio::test]
async fn a_paused_node_answers_once_the_holder_of_a_blob_knows_its_acknowledgment() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut recipient, blob) = deliver_from_second(&nodes).await;
    pause(&nodes[0]).await;
    split(&nodes).await;
    recipient.acknowledge(&blob, "Delivered").await;
    heal(&nodes).await;
    recipient.settle().await;
    assert_eq!(nodes[1].node().metrics.mailbox.blobs.get(), 0);
    assert_eq!(nodes[0].node().metrics.mailbox.tombstones_written.get(), 0, "no tombstone was needed");
}

#[tokio::test]
async fn a_message_is_not_delivered_again_if_its_node_returns_during_its_acknowledgment() {
    let first = TestNode::named("first", "a-slow-third", "", &[SECRET]).await;
    let seed = first.gossip().to_string();
    let second = TestNode::named("second", "a-slow-third", &seed, &[SECRET]).await;
    let third = [("RELAY_NODE_ID", "third"), ("RELAY_CLUSTER_ID", "a-slow-third"), ("RELAY_CLUSTER_SEEDS", &seed)];
    let third = Process::start(&third).await;
    let nodes = [first, second];
    for node in &nodes {
        node.view_is(3).await;
        node.links_are(2).await;
    }
    let mut sender = TestMailbox::plain(nodes[1].public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    let bodies = store_backlog(&nodes[0], &id('b')).await;
    let mut recipient = TestMailbox::plain(nodes[0].public, &id('b')).await;
    let blob = recipient.expect_blob(b"x").await;
    let others = recipient.expect_blobs(&bodies).await;
    recipient.settle().await;
    nodes[1].node().cut.block(third.gossip);
    nodes[0].block(&nodes[1]);
    nodes[0].view_is(2).await;
    // The third gets a request, and does not answer before the second is back.
    third.sigstop();
    recipient.acknowledge(&blob, "Delivered").await;
    nodes[0].unblock(&nodes[1]);
    until("the node is back", || {
        nodes[0].node().cluster.nodes().members.contains_key(&nodes[1].node().cluster.me.node)
    })
    .await;
    third.sigcont();
    recipient.settle().await;
    for other in others {
        recipient.acknowledge(&other, "Delivered").await;
    }
    recipient.settle().await;
    recipient.close().await;
    expect_only_new(&nodes).await;
}
