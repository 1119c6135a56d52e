//! A restore only adds: the node keeps what the replaced store has, and the cluster misses what was left out.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::TempDir;
use waystation::domain::clock::Millis;
use waystation::observe::problems::Kind;
use waystation::platform::time::now;
use waystation::store::{Mailboxes, Moment, RocksStore};

use crate::support::admin::{printed, run};
use crate::support::application::{Application, handshake};
use crate::support::cluster::all_meet;
use crate::support::problems::{ends, listed};
use crate::support::release::{CURRENT, released};
use crate::support::{Process, RestartableNode, TestMailbox, TestNode, free_address, id, on_disk, until, until_async};

async fn start(data: &Path) -> TestNode {
    TestNode::named("node", "restored", "", &on_disk(data)).await
}

/// Starts a further node of the cluster of `seed`.
async fn join(name: &str, data: &Path, seed: &TestNode) -> TestNode {
    TestNode::named(name, "restored", &seed.gossip().to_string(), &on_disk(data)).await
}

/// Stores a blob for `b`. Each has its own sender, who therefore gets no receipt for an earlier one.
async fn store(node: SocketAddr, text: &str) {
    TestMailbox::plain(node, &hex::encode(format!("{text:32}"))).await.store(text, &id('b'), text.as_bytes()).await;
}

/// Acknowledges the first blob of `b`, which must have this text.
async fn acknowledge(node: SocketAddr, text: &str) {
    let mut reader = Application::open(node, handshake(&id('b'))).await;
    let blob = reader.expect_blob(text.as_bytes()).await;
    reader.backlog().await;
    let ack = json!({"type": "Acknowledgment", "message_id": blob.id, "status": "ReceivedByRecipient"});
    reader.send("a", &ack, b"").await;
    reader.ping().await;
}

/// The texts of the backlog of `b`, and then whether it is complete.
async fn backlog(node: SocketAddr) -> Vec<String> {
    let (blobs, end) = Application::open(node, handshake(&id('b'))).await.backlog().await;
    blobs.into_iter().map(|blob| String::from_utf8(blob).unwrap()).chain([end]).collect()
}

async fn backlog_becomes(node: SocketAddr, expected: &[&str]) {
    until_async(&format!("the backlog is {expected:?}"), async || backlog(node).await == expected).await;
}

/// An archive of a node.
struct Archive(TempDir);

impl Archive {
    async fn of(admin: SocketAddr) -> Self {
        let archive = Self(TempDir::new().unwrap());
        fs::write(archive.0.path().join("tar"), run(admin, &["backup", "-"]).await.stdout).unwrap();
        archive
    }

    /// Restores it, and returns what the command has printed.
    fn restore(&self, data: &Path) -> String {
        self.restore_with(CURRENT, data)
    }

    fn restore_with(&self, binary: &str, data: &Path) -> String {
        let mut command = std::process::Command::new(binary);
        let output = command.env_clear().env("RELAY_DATA_DIR", data).arg("restore").arg(self.0.path().join("tar"));
        let output = output.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

async fn ledger_has(data: &Path, text: &str) {
    let has_it = || fs::read_to_string(data.join("known_stores")).is_ok_and(|ledger| ledger.contains(text));
    until(&format!("the ledger has {text:?}"), has_it).await;
}

#[tokio::test]
async fn mail_and_acknowledgments_since_the_backup_are_kept_whatever_the_quota() {
    let [data, empty] = [(); 2].map(|()| TempDir::new().unwrap());
    let node = start(data.path()).await;
    store(node.public, "handled").await;
    store(node.public, "monday").await;
    let monday = Archive::of(node.node().admin).await;
    acknowledge(node.public, "handled").await;
    store(node.public, "tuesday").await;
    store(node.public, "wednesday").await;
    node.stop().await;

    assert!(monday.restore(data.path()).contains("it adds that store's mail"));
    let settings = [&on_disk(data.path())[..], &[("RELAY_MAX_BLOBS_PER_USER", "1")]].concat();
    let node = TestNode::named("node", "restored", "", &settings).await;
    assert_eq!(backlog(node.public).await, ["monday", "tuesday", "wednesday", "complete"]);

    assert!(!monday.restore(empty.path()).contains("former"));
    assert_eq!(backlog(start(empty.path()).await.public).await, ["handled", "monday", "complete"]);
}

#[tokio::test]
async fn a_store_is_merged_again_only_if_the_one_that_includes_it_is_lost() {
    let data = TempDir::new().unwrap();
    let node = start(data.path()).await;
    let empty = Archive::of(node.node().admin).await;
    store(node.public, "handled").await;
    store(node.public, "waiting").await;
    node.stop().await;
    empty.restore(data.path());
    let node = start(data.path()).await;
    acknowledge(node.public, "handled").await;
    node.stop().await;
    // A day later, the store has forgotten the acknowledgment.
    let later = Moment { now: now().plus(std::time::Duration::from_hours(25)), horizon: Millis(0) };
    assert_eq!(RocksStore::open(&data.path().join("store")).unwrap().sweep(later, 9).await.unwrap().tombstones, 1);

    empty.restore(data.path());
    let node = start(data.path()).await;
    assert_eq!(backlog(node.public).await, ["waiting", "complete"]);
    node.stop().await;

    fs::write(data.path().join("store/CURRENT"), "damaged").unwrap();
    assert!(empty.restore(data.path()).contains("warning: that store does not open"));
    assert_eq!(backlog(start(data.path()).await.public).await, ["waiting", "complete"]);
}

#[tokio::test]
async fn a_damaged_blob_comes_from_the_backup_and_the_later_ones_from_the_replaced_store() {
    const TEXT: &str = "q7Zp0xLm3vKc9RtY";
    let data = TempDir::new().unwrap();
    let node = start(data.path()).await;
    store(node.public, TEXT).await;
    let monday = Archive::of(node.node().admin).await;
    store(node.public, "tuesday").await;
    node.stop().await;
    let mut damaged = 0;
    for file in files(&data.path().join("store")).filter(|path| path.extension().is_some_and(|end| end == "sst")) {
        let mut bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(TEXT.len()).position(|window| window == TEXT.as_bytes()) {
            bytes[at] ^= 1;
            fs::write(file, bytes).unwrap();
            damaged += 1;
        }
    }
    assert!(damaged > 0);
    monday.restore(data.path());
    assert_eq!(backlog(start(data.path()).await.public).await, [TEXT, "tuesday", "complete"]);
}

#[tokio::test]
async fn an_unfinished_merge_is_not_read_by_other_nodes_and_goes_on_after_a_crash() {
    let nodes = RestartableNode::cluster_of(2, &[]);
    let admin = free_address();
    let address = admin.to_string();
    let with_admin = [("RELAY_ADMIN_ADDR", &*address)];
    let data = PathBuf::from(nodes[1].setting("RELAY_DATA_DIR"));
    let (other, mut node) = tokio::join!(nodes[0].start(), nodes[1].start_with(&with_admin));
    store(node.public, "first").await;
    let monday = Archive::of(admin).await;
    store(node.public, "second").await;
    node.sigkill();
    node.ended().await;
    monday.restore(&data);

    let no_room = [("RELAY_DISK_RESERVE_BYTES", "1000000000000000")];
    let mut node = Process::launch_with_log(&[&nodes[1].settings()[..], &with_admin, &no_room].concat());
    node.logged("could not store what the node had before the restore").await;
    store(other.public, "third").await;
    assert_eq!(backlog(other.public).await, ["third", "unavailable"]);
    let replaced = files(&data).find(|path| path.to_str().unwrap().contains("/replaced-")).unwrap();
    let deletion = ["backups", "delete", replaced.file_name().unwrap().to_str().unwrap()];
    assert_eq!(run(admin, &deletion).await.status.code(), Some(1));
    node.sigkill();
    node.ended().await;

    let _node = nodes[1].start_with(&with_admin).await;
    printed(admin, &deletion).await;
    backlog_becomes(other.public, &["first", "second", "third", "complete"]).await;
}

#[tokio::test]
async fn blobs_that_have_moved_here_since_the_backup_are_kept_and_are_no_loss() {
    let [data, other_data] = [(); 2].map(|()| TempDir::new().unwrap());
    let other = start(other_data.path()).await;
    let mut nodes = vec![join("restored", data.path(), &other).await, other];
    all_meet(&nodes).await;
    let monday = Archive::of(nodes[0].node().admin).await;
    store(nodes[1].public, "moved").await;
    assert_eq!(nodes[1].node().mailbox.evacuate(|_| {}).await, Ok(0));
    // This waits until the node has noted the arrival.
    printed(nodes[0].node().admin, &["backup", "later"]).await;
    nodes.remove(0).stop().await;
    monday.restore(data.path());
    let node = join("restored", data.path(), &nodes[0]).await;
    ledger_has(data.path(), " resolved ").await;
    let refused = run(node.node().admin, &["dismiss", "restored"]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has lost no data"), "{refused:?}");
    backlog_becomes(nodes[0].public, &["moved", "complete"]).await;
}

#[tokio::test]
async fn a_backup_from_before_tokens_does_not_open_the_later_mail_to_strangers() {
    let data = TempDir::new().unwrap();
    let node = start(data.path()).await;
    let monday = Archive::of(node.node().admin).await;
    node.stop().await;
    let secret = [("RELAY_AUTH_SECRET", "the secret with which this test signs its tokens")];
    TestNode::named("node", "restored", "", &[&on_disk(data.path())[..], &secret].concat()).await.stop().await;
    monday.restore(data.path());
    let mut node = Process::launch_with_log(&on_disk(data.path()));
    node.logged("the store that a restore has replaced has required them").await;
    assert_eq!(node.ended().await.code(), Some(64));
}

/// Backs up two nodes with a blob each, and loses their disks.
async fn lost_cluster() -> [Archive; 2] {
    let [first, second] = [(); 2].map(|()| TempDir::new().unwrap());
    let node = start(first.path()).await;
    let other = join("other", second.path(), &node).await;
    store(node.public, "first").await;
    store(other.public, "second").await;
    ledger_has(first.path(), "\nother run ").await;
    let archives = [Archive::of(node.node().admin).await, Archive::of(other.node().admin).await];
    tokio::join!(node.stop(), other.stop());
    archives
}

#[tokio::test]
async fn a_cluster_that_is_rebuilt_from_backups_misses_a_store_until_it_is_restored_too() {
    let [first, second] = lost_cluster().await;
    let [data, other_data] = [(); 2].map(|()| TempDir::new().unwrap());
    first.restore(data.path());
    let node = start(data.path()).await;
    assert_eq!(backlog(node.public).await, ["first", "unavailable"]);

    let other = join("other", other_data.path(), &node).await;
    assert_eq!(listed(&node, Kind::DataLost).await.subject, "other");
    assert_eq!(backlog(node.public).await, ["first", "unavailable"]);

    other.stop().await;
    second.restore(other_data.path());
    let _other = join("other", other_data.path(), &node).await;
    ends(&node, Kind::DataLost).await;
    backlog_becomes(node.public, &["first", "second", "complete"]).await;
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn the_last_release_restores_the_archive_of_a_node_in_a_cluster() {
    let [first, _] = lost_cluster().await;
    let data = TempDir::new().unwrap();
    first.restore_with(&released(), data.path());
    let node = Process::start_binary(&released(), &on_disk(data.path())).await;
    assert_eq!(backlog(node.public).await, ["first", "complete"]);
}
