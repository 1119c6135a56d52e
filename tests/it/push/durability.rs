//! Push subscriptions and the VAPID key survive restarts, restores from backups, and the evacuation of a node or
//! region.

use tempfile::TempDir;

use super::{Setup, connect, store};
use crate::support::admin::printed;
use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::{SECRET, all_meet, kill};
use crate::support::federation::two_clusters;
use crate::support::mailbox::proof;
use crate::support::offload::{HUGE_STORAGE, STORAGE, ZERO_THRESHOLD, blobs};
use crate::support::process::waystation;
use crate::support::{TestNode, on_disk, postgres, until};

const EVACUATE: &[&str] = &["drain", "--evacuate", "--watch"];

impl Setup {
    /// Starts the one node of a cluster on this data directory.
    async fn start(&self, data: &TempDir, more: &[(&str, &str)]) -> TestNode {
        TestNode::named("node", "pushing", "", &self.with(&[&on_disk(data.path()), more].concat())).await
    }

    /// Checks that the node still offers this VAPID key, and still uses it to push to the subscribed device.
    async fn expect_kept(&mut self, node: &TestNode, key: &str) {
        assert_eq!(self.wake(node, 1).await, key);
        assert_eq!(connect(node, proof(2)).await.1, key);
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn they_outlive_a_restart_with_another_cluster_secret() {
    let (mut setup, data) = (Setup::new().await, TempDir::new().unwrap());
    let node = setup.start(&data, &[SECRET]).await;
    let key = setup.subscribe(&node, 1).await;
    node.stop().await;
    let node = setup.start(&data, &[(SECRET.0, "a secret that has replaced the first")]).await;
    setup.expect_kept(&node, &key).await;
}

#[tokio::test]
async fn they_come_back_with_a_backup() {
    let mut setup = Setup::new().await;
    let [lost, new] = [(); 2].map(|()| TempDir::new().unwrap());
    let node = setup.start(&lost, &[]).await;
    let key = setup.subscribe(&node, 1).await;
    printed(node.node().admin, &["backup", "monday"]).await;
    node.stop().await;
    let mut restore = waystation(&["restore"]);
    restore.arg(lost.path().join("backups/monday")).env("RELAY_DATA_DIR", new.path());
    assert!(restore.output().await.unwrap().status.success());
    let node = setup.start(&new, &[]).await;
    setup.expect_kept(&node, &key).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn they_come_back_with_a_dump() {
    let mut setup = Setup::new().await;
    let [lost, new] = [(); 2].map(|()| (postgres::Server::start(&[]), TempDir::new().unwrap()));
    let start = async |(server, data): &(postgres::Server, TempDir)| {
        setup.start(data, &[("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &server.url())]).await
    };
    let node = start(&lost).await;
    let key = setup.subscribe(&node, 1).await;
    node.stop().await;
    new.0.load(&lost.0.dump());
    let node = start(&new).await;
    setup.expect_kept(&node, &key).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn they_outlive_the_evacuation_of_their_node_whose_last_blob_still_gets_its_push() {
    let mut setup = Setup::new().await;
    let mut nodes = vec![TestNode::start(&setup.with(&[("RELAY_WEB_PUSH_DELAY_MS", "10m")])).await];
    let key = setup.subscribe(&nodes[0], 1).await;
    nodes.push(nodes[0].join(&setup.with(&[])).await);
    all_meet(&nodes).await;
    store(&nodes[0], 1).await;
    tokio::join!(printed(nodes[0].node().admin, EVACUATE), setup.expect_push(1));
    kill(&mut nodes, 0).await;
    setup.expect_kept(&nodes[0], &key).await;
}

#[tokio::test]
async fn a_blob_that_moves_to_another_node_or_region_before_its_push_still_gets_it() {
    let mut setup = Setup::new().await;
    for is_abroad in [false, true] {
        let settings = setup.with(&[("RELAY_WEB_PUSH_DELAY_MS", "10m"), STORAGE, ZERO_THRESHOLD]);
        let nodes = if is_abroad {
            <[_; 2]>::from(two_clusters(&[], [&settings, &[HUGE_STORAGE]]).await).into()
        } else {
            TestNode::start(&settings).await.joined_by(1, &[HUGE_STORAGE]).await
        };
        setup.subscribe(&nodes[0], 1).await;
        store(&nodes[0], 1).await;
        // Without another blob, the target would not stay clearly emptier.
        store(&nodes[0], 2).await;
        until("the first blob has moved", || blobs(&nodes[0]) <= 1 && blobs(&nodes[1]) >= 1).await;
        // A drain ends the delay.
        tokio::join!(printed(nodes[0].node().admin, &["drain", "--watch"]), setup.expect_push(1));
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_subscription_outlasts_its_region_together_with_its_key() {
    let mut setup = Setup::new().await;
    let (closing, staying) = two_clusters(&setup.with(&[]), [&[], &[]]).await;
    let keys = [setup.subscribe(&closing, 1).await, setup.subscribe(&staying, 2).await];
    assert_ne!(keys[0], keys[1]);
    printed(closing.node().admin, EVACUATE).await;
    closing.kill();
    assert_eq!([setup.wake(&staying, 1).await, setup.wake(&staying, 2).await], keys);
}

#[tokio::test]
async fn with_the_operators_key_one_subscription_serves_every_region_that_is_given_it() {
    let mut setup = Setup::new().await;
    let key = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("\u{feff}{key}\r\n")).unwrap();
    let in_file = ("RELAY_WEB_PUSH_KEY_FILE", file.path().to_str().unwrap());
    let (one, other) = two_clusters(&setup.with(&[]), [&[("RELAY_WEB_PUSH_KEY", key)], &[in_file]]).await;
    let offered = setup.subscribe(&one, 1).await;
    assert_eq!(setup.subscribe(&other, 1).await, offered);
    for region in [&one, &other] {
        assert_eq!(setup.wake(region, 1).await, offered);
    }
}
