//! Messages that arrive out of order, behind the recipient's cursor, from a node that cannot be reached at that moment.
//!
//! Tests without `on_both_backends` are about blobs that only one node of a cluster has, which a shared store rules out.

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{heal, split};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{NO_PEERS, federated_clusters_with};
use crate::support::mailbox::device_message;
use crate::support::offload::{HUGE_STORAGE, STORAGE, ZERO_THRESHOLD, blobs, fill, read};
use crate::support::{TestMailbox, TestNode, id, until};

/// Two devices of one client, each at its node.
struct Devices {
    phone: TestMailbox,
    laptop: TestMailbox,
}

impl Devices {
    async fn connect(nodes: &[TestNode]) -> Self {
        let mut laptop = TestMailbox::device(nodes[0].public, &id('c'), &id('2')).await;
        laptop.settle().await;
        Self { phone: TestMailbox::device(nodes[1].public, &id('c'), &id('1')).await, laptop }
    }

    async fn send(&mut self, version: u64) {
        self.phone.send_message(&version.to_string(), &device_message(&id('c'), &id('1'), &id('2'), version)).await;
        self.phone.expect_status(&version.to_string(), "Stored").await;
    }

    async fn receive(&mut self, version: u64) {
        assert_eq!(self.laptop.expect_type("DeviceSyncMessage").await["payload"]["version"], version);
    }
}

#[tokio::test]
async fn out_of_order_messages_are_fetched_again_from_a_node_that_did_not_answer() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut devices = Devices::connect(&nodes).await;
    devices.send(5).await;
    devices.receive(5).await;
    let (partition, address) = (&nodes[0].node().cut, nodes[1].gossip());
    let left_out = &nodes[0].node().metrics.mailbox.failed_pulls;
    // Mostly too short for the link to break, so the node does not announce its messages again.
    for version in [4, 3, 2] {
        let before = left_out.get();
        partition.block(address);
        devices.send(version).await;
        until("the node is left out", || left_out.get() > before).await;
        partition.unblock(address);
        devices.receive(version).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn out_of_order_messages_are_announced_again_on_a_new_link() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut devices = Devices::connect(&nodes).await;
    devices.send(5).await;
    devices.receive(5).await;
    split(&nodes).await;
    devices.send(3).await;
    heal(&nodes).await;
    devices.receive(3).await;
    devices.laptop.settle().await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_that_move_to_a_node_while_its_link_is_down_reach_a_connected_recipient() {
    let each = [vec![ZERO_THRESHOLD], vec![NO_PEERS, HUGE_STORAGE]];
    let regions = federated_clusters_with(&[1, 2], &[STORAGE], &each).await;
    let (us, eu) = (&regions[0][0], &regions[1]);
    let federation = FakeFederation::losing_offers(us);
    fill(us, 0, 3).await;
    let mut recipient = TestMailbox::plain(eu[1].public, &id('b')).await;
    fill(&eu[0], 10, 1).await;
    assert_eq!(read(&mut recipient, 1).await[0].0, 10);
    split(eu).await;
    federation.repair();
    until("they have moved", || blobs(us) == 0).await;
    heal(eu).await;
    let numbers: Vec<_> = read(&mut recipient, 3).await.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, [0, 1, 2]);
    recipient.settle().await;
}
