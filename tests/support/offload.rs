//! Blobs that fill a node's storage, so that it moves them to federated clusters.

use waystation::cluster::federation_api::ClusterName;
use waystation::mailbox::Goal;

use super::backends::is_store_shared;
use super::fake_federation::FakeFederation;
use super::federation::other_cluster;
use super::{TestMailbox, TestNode, id, until};

/// Storage of a node. A tenth of it holds [`BLOBS_KEPT`] blobs of [`BODY`] bytes.
pub const STORAGE: (&str, &str) = ("RELAY_MAX_STORAGE_BYTES", "1048576");

/// Has a node move blobs away above a tenth of its storage.
pub const THRESHOLD: (&str, &str) = ("RELAY_FEDERATION_OFFLOAD_THRESHOLD", "0.1");

/// See [`STORAGE`].
pub const BLOBS_KEPT: i64 = 9;

/// So much storage that its node is always emptier than others.
pub const HUGE_STORAGE: (&str, &str) = ("RELAY_MAX_STORAGE_BYTES", "1099511627776");

/// Has a node move all blobs to clusters that are emptier.
pub const ZERO_THRESHOLD: (&str, &str) = ("RELAY_FEDERATION_OFFLOAD_THRESHOLD", "0");

/// Keeps a node from moving blobs to the emptier nodes of its own cluster, which come before all other targets.
pub const NO_REBALANCING: (&str, &str) = ("RELAY_REBALANCING", "false");

/// Bytes of a blob.
pub const BODY: usize = 10_000;

/// Stores `count` blobs for `b`, numbered from `first`.
pub async fn fill(node: &TestNode, first: u8, count: u8) {
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    for number in first..first + count {
        sender.update(&number.to_string(), &id('b'), &[number; BODY]).await;
        // Deliveries of earlier blobs may be reported first.
        while sender.expect_type("Acknowledgment").await["payload"]["status"] != "Stored" {}
    }
}

/// Stores six blobs that are offered together to the only federated cluster. One by one, the first offer without an
/// answer would delay the others.
pub async fn fill_for_one_offer(node: &TestNode, federation: &FakeFederation) {
    federation.seem_full(&[ClusterName(other_cluster(node).url.into())]);
    fill(node, 0, 6).await;
    // This moves nothing, and waits for a run that has seen only some of the blobs.
    node.node().mailbox.offload(Goal::Below(0.0), |_| {}).await.unwrap();
    federation.seem_full(&[]);
}

/// How many blobs a node stores.
pub fn blobs(node: &TestNode) -> i64 {
    if is_store_shared() { node.count_blobs().try_into().unwrap() } else { node.node().metrics.mailbox.blobs.get() }
}

/// The next `count` blobs: the first byte of each, and its id.
pub async fn read(recipient: &mut TestMailbox, count: usize) -> Vec<(u8, String)> {
    let mut blobs = Vec::new();
    for _ in 0..count {
        let blob = recipient.expect_type("EncryptedUpdate").await;
        let first = u8::try_from(blob["payload"]["ciphertext"][0].as_u64().unwrap()).unwrap();
        blobs.push((first, blob["message_id"].as_str().unwrap().to_owned()));
    }
    blobs
}

/// The first bytes of these blobs, sorted.
pub fn numbers(blobs: &[(u8, String)]) -> Vec<u8> {
    let mut numbers: Vec<_> = blobs.iter().map(|(number, _)| *number).collect();
    numbers.sort_unstable();
    numbers
}

/// Acknowledges these blobs.
pub async fn acknowledge(recipient: &mut TestMailbox, blobs: &[(u8, String)]) {
    for (_, blob) in blobs {
        recipient.acknowledge(blob, "ReceivedByRecipient").await;
    }
    recipient.settle().await;
}

/// Waits until `node` knows how much the federated cluster `other` stores.
pub async fn knows_of(node: &TestNode, other: &TestNode) {
    let stored = u64::try_from(blobs(other)).unwrap() * (BODY as u64 + 512);
    let federation = node.node().cluster.federation.client.get().unwrap();
    let knows = || federation.storage_capacities().iter().any(|(_, room)| room.max > 0 && room.used == stored);
    until("it is known how much is stored there", knows).await;
}
