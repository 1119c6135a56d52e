//! A backup is whole, or refused: by `waystation verify`, by `waystation restore`, and by the first start.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::json;
use tempfile::TempDir;
use tokio::process::Command;
use waystation::domain::principal::Principal;

use crate::stored::folders_with;
use crate::support::admin::{printed, run};
use crate::support::application::Application;
use crate::support::mailbox::{proof, proven_id};
use crate::support::p2p::{P2P, relay_id};
use crate::support::regions::is_bound;
use crate::support::{LONG_TIMEOUT, Process, TestMailbox, TestNode, TestVault, VAULT, get, id, on_disk, within};

const LISTS: [&str; 2] = ["BACKUP_LIST", "store/BACKUP_LIST"];

const BLOB: [u8; 2000] = [7; 2000];

/// Runs `waystation COMMAND BACKUP` for this data directory. Returns its exit code and all its output.
async fn waystation(command: &str, backup: &Path, data: &Path) -> (i32, String) {
    let mut process = Command::new(env!("CARGO_BIN_EXE_waystation"));
    process.env_clear().env("RELAY_DATA_DIR", data).arg(command).arg(backup).stdin(Stdio::null()).kill_on_drop(true);
    // The file of a secret may exist only while the node runs.
    process.env("RELAY_CLUSTER_SECRET_FILE", "/nonexistent");
    let output = within(LONG_TIMEOUT, "the command ends", process.output()).await.unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Starts a node that must not start, and returns what it says.
async fn refused_start(data: &Path) -> String {
    let (mut process, mut said) = (Process::launch_with_log(&on_disk(data)), String::new());
    while let Some(line) = process.log_line().await {
        said += &line;
    }
    assert_eq!(process.ended().await.code(), Some(1), "{said}");
    said
}

/// The contents of all files below a directory, by their paths within it.
fn read_all(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            files.extend(read_all(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes)));
        } else {
            files.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    files
}

/// Writes the files over those that are there, as `cp -R` does.
fn write_all(root: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) {
    for (name, bytes) in files {
        fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
        fs::write(root.join(name), bytes).unwrap();
    }
}

fn copy_of(files: &BTreeMap<PathBuf, Vec<u8>>) -> TempDir {
    let copy = TempDir::new().unwrap();
    write_all(copy.path(), files);
    copy
}

/// A stopped node that has a backup `monday` with one blob, and was started again and stored another since.
struct Stopped {
    data: TempDir,
    monday: BTreeMap<PathBuf, Vec<u8>>,
    keys: (String, String),
}

impl Stopped {
    async fn new() -> Self {
        let data = TempDir::new().unwrap();
        let node = start(data.path()).await;
        TestMailbox::plain(node.public, &id('a')).await.store("early", &id('b'), &BLOB).await;
        printed(node.node().admin, &["backup", "monday"]).await;
        let keys = keys(&node).await;
        node.stop().await;
        let node = start(data.path()).await;
        TestMailbox::plain(node.public, &id('a')).await.store("late", &id('b'), b"late").await;
        node.stop().await;
        Self { monday: read_all(&data.path().join("backups/monday")), data, keys }
    }

    /// The backup as earlier releases made it.
    fn monday_without_list(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = self.monday.clone();
        files.retain(|name, _| !name.ends_with(LISTS[0]));
        files
    }

    /// Starts a node on `data`, which must have the blobs and keys of the backup.
    async fn expect_monday(&self, data: &Path) {
        self.expect(data, &[BLOB.to_vec()]).await;
    }

    /// The same, with the blob that the replaced store has besides.
    async fn expect_all(&self, data: &Path) {
        self.expect(data, &[BLOB.to_vec(), b"late".to_vec()]).await;
    }

    async fn expect(&self, data: &Path, blobs: &[Vec<u8>]) {
        let node = start(data).await;
        let mut reader = TestMailbox::plain(node.public, &id('b')).await;
        reader.expect_blobs(blobs).await;
        reader.settle().await;
        assert_eq!(keys(&node).await, self.keys);
        node.stop().await;
    }
}

async fn start(data: &Path) -> TestNode {
    TestNode::named("node", "restored", "", &[&on_disk(data)[..], P2P].concat()).await
}

/// The keys by which clients know the node.
async fn keys(node: &TestNode) -> (String, String) {
    (get(node.public, "/pubkey").await.text, relay_id(node).to_string())
}

#[tokio::test]
#[ignore = "slow"]
async fn each_file_that_is_cut_short_changed_or_removed_is_named() {
    let stopped = Stopped::new().await;
    let (data, before) = (stopped.data.path(), read_all(stopped.data.path()));
    let names: Vec<_> = stopped.monday.keys().map(|name| name.to_str().unwrap()).collect();
    for part in [".sst", ".blob", ".log", "MANIFEST", "CURRENT", "p2p_keypair", "relay_noise_key.bin", LISTS[1]] {
        assert!(names.iter().any(|name| name.contains(part)), "{part}: {names:?}");
    }
    for (name, whole) in names.iter().zip(stopped.monday.values()) {
        let mut changed = whole.clone();
        match changed.get_mut(whole.len() / 2) {
            Some(byte) => *byte ^= 1,
            None => changed.push(1),
        }
        let cut = (!whole.is_empty()).then(|| ("cut short", Some(whole[..whole.len() / 2].to_vec())));
        for (how, content) in cut.into_iter().chain([("changed", Some(changed)), ("removed", None)]) {
            let copy = copy_of(&stopped.monday);
            let path = copy.path().join(name);
            content.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            for command in ["verify", "restore"] {
                let (code, said) = waystation(command, copy.path(), data).await;
                assert!(code == 1 && said.contains(&format!("\n  {name} ")), "{command}, {name} {how}: {said}");
            }
            // A first start that was interrupted leaves the list in the store only.
            if (*name, how) != (LISTS[0], "removed") {
                let said = refused_start(copy.path()).await;
                assert!(said.contains(name), "start, {name} {how}: {said}");
            }
        }
    }
    assert!(read_all(data) == before, "a refused restore has changed the data directory");
}

#[tokio::test]
async fn a_restore_replaces_the_store_and_all_keys_and_keeps_the_former_ones() {
    let stopped = Stopped::new().await;
    let data = stopped.data.path();
    fs::write(data.join("relay_id"), "of-a-later-day").unwrap();
    // An earlier restore was killed.
    write_all(data, &[("RESTORING".into(), vec![]), (".restore.partial/store/000099.log".into(), vec![1])].into());
    let store = read_all(&data.join("store"));
    let (code, said) = waystation("restore", Path::new("monday"), data).await;
    assert!(code == 0 && said.contains("1 blob in 1 mailbox,") && !said.contains("warning"), "{said}");
    let mut directories = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let replaced = directories.find(|path| path.to_str().unwrap().contains("/replaced-")).unwrap();
    assert!(said.contains(replaced.to_str().unwrap()), "{said}");
    assert!(read_all(&replaced.join("store")) == store);
    assert!(replaced.join("relay_id").exists() && !data.join("relay_id").exists());
    for _ in 0..2 {
        stopped.expect_all(data).await;
    }
    assert!(read_all(&replaced.join("store")) == store, "the restore can be undone");
    assert!(read_all(&data.join("backups/monday")) == stopped.monday, "the backup can be restored again");
}

#[tokio::test]
async fn what_was_decided_since_the_backup_stays_in_force() {
    let [erased, purger, refuser, pest, blocked, old, new] = [1, 2, 3, 4, 5, 6, 7];
    let data = TempDir::new().unwrap();
    let node = start(data.path()).await;
    let mut sender = Application::idle(node.public, proof(pest)).await;
    for recipient in [proven_id(erased), proven_id(purger), proven_id(refuser), id('b')] {
        sender.store(&recipient, &recipient, b"x").await;
    }
    TestVault::registered(node.public, VAULT, old).await.close().await;
    printed(node.node().admin, &["backup", "monday"]).await;

    for command in [["erase", &proven_id(erased)], ["block", &proven_id(blocked)], ["release", VAULT]] {
        printed(node.node().admin, &command).await;
    }
    for name in [VAULT, "vault_later"] {
        TestVault::registered(node.public, name, new).await.close().await;
    }
    let mut client = TestMailbox::proven(node.public, purger).await;
    client.expect_blob(b"x").await;
    client.purge().await;
    let mut client = Application::open(node.public, proof(refuser)).await;
    let blob = client.expect_blob(b"x").await.id;
    client.expect("CaughtUp").await;
    client.send("r", &json!({"type": "RefuseSender", "blob_id": blob}), b"").await;
    client.expect_stored("r").await;
    node.stop().await;

    // The second restore replaces a store that knows nothing of all this.
    for _ in 0..2 {
        assert_eq!(waystation("restore", Path::new("monday"), data.path()).await.0, 0);
    }
    let node = start(data.path()).await;
    Application::idle(node.public, proof(pest)).await.store("again", &proven_id(refuser), b"x").await;
    assert_eq!(node.node().mailbox.blobs().await, Ok(1));
    assert_eq!(node.node().cluster.records.blocks.all().len(), 1);
    for name in [VAULT, "vault_later"] {
        is_bound([&node], &Principal::vault(name), new).await;
    }

    let empty = TempDir::new().unwrap();
    assert_eq!(waystation("restore", &data.path().join("backups/monday"), empty.path()).await.0, 0);
    assert_eq!(start(empty.path()).await.node().mailbox.blobs().await, Ok(4));
}

#[tokio::test]
async fn a_replaced_store_that_cannot_be_read_stops_no_start_and_is_merged_once_it_can() {
    let stopped = Stopped::new().await;
    let data = stopped.data.path();
    let node = start(data).await;
    printed(node.node().admin, &["erase", &id('b')]).await;
    node.stop().await;
    // This is the restore by hand that the manual describes.
    let replaced = data.join("replaced-old/store");
    fs::create_dir(data.join("replaced-old")).unwrap();
    fs::rename(data.join("store"), &replaced).unwrap();
    write_all(data, &stopped.monday);
    let current = fs::read(replaced.join("CURRENT")).unwrap();
    fs::write(replaced.join("CURRENT"), "damaged").unwrap();
    stopped.expect_monday(data).await;
    fs::write(replaced.join("CURRENT"), current).unwrap();
    assert_eq!(start(data).await.node().mailbox.blobs().await, Ok(0));
}

#[tokio::test]
#[ignore = "needs root, to give files to another user"]
async fn a_restore_by_root_gives_the_files_to_the_owner_of_the_data_directory() {
    const USER: u32 = 65_532;
    let volume = TempDir::new().unwrap();
    chown(volume.path(), Some(USER), Some(USER)).expect("only root can give a file away");
    let (stopped, data) = (Stopped::new().await, volume.path().join("data"));
    assert_eq!(waystation("restore", copy_of(&stopped.monday).path(), &data).await.0, 0);
    for name in read_all(&data).keys().flat_map(|name| name.ancestors()) {
        let file = data.join(name).metadata().unwrap();
        assert_eq!((file.uid(), file.mode() & 0o077), (USER, 0), "{name:?}");
    }
}

#[tokio::test]
async fn the_directory_of_a_running_node_is_neither_restored_nor_read() {
    let stopped = Stopped::new().await;
    let (data, elsewhere) = (stopped.data.path(), TempDir::new().unwrap());
    let _node = Process::start(&on_disk(data)).await;
    let monday = Path::new("monday");
    for (command, backup, target) in
        [("restore", monday, data), ("restore", data, elsewhere.path()), ("verify", data, data)]
    {
        let (code, said) = waystation(command, backup, target).await;
        assert!(code == 1 && said.contains("is in use"), "{said}");
    }
    assert_eq!(waystation("verify", monday, data).await.0, 0);
}

#[tokio::test]
async fn no_node_starts_on_a_backup_that_was_copied_over_old_files() {
    for has_list in [true, false] {
        let stopped = Stopped::new().await;
        let data = stopped.data.path();
        let monday = if has_list { stopped.monday.clone() } else { stopped.monday_without_list() };
        write_all(data, &monday);
        let said = refused_start(data).await;
        assert!(said.contains("is mixed with the files of another store") && said.contains("MANIFEST-"), "{said}");
        assert_eq!(waystation("restore", copy_of(&monday).path(), data).await.0, 0);
        stopped.expect_all(data).await;
    }
}

#[tokio::test]
async fn no_node_starts_empty_beside_a_backup_that_lies_one_level_down() {
    let (stopped, volume) = (Stopped::new().await, TempDir::new().unwrap());
    let (data, monday) = (volume.path(), volume.path().join("monday"));
    write_all(&monday, &stopped.monday);
    assert!(refused_start(data).await.contains(monday.to_str().unwrap()));
    assert_eq!(fs::read_dir(data).unwrap().count(), 1, "the node has made ids");
    let (code, said) = waystation("verify", data, data).await;
    assert!(code == 1 && said.contains(&format!("did you mean {}?", monday.display())), "{said}");
    assert_eq!(waystation("restore", &monday, data).await.0, 0);
    stopped.expect_monday(data).await;
}

#[tokio::test]
async fn a_backup_without_a_list_is_verified_as_far_as_it_can_be_and_restored() {
    let (stopped, data) = (Stopped::new().await, TempDir::new().unwrap());
    let mut monday = stopped.monday_without_list();
    for command in ["verify", "restore"] {
        let (code, said) = waystation(command, copy_of(&monday).path(), data.path()).await;
        assert!(code == 0 && said.contains("not compared with a list"), "{said}");
    }
    stopped.expect_monday(data.path()).await;
    stopped.expect_monday(copy_of(&monday).path()).await;

    let (_, manifest) = monday.iter_mut().find(|(name, _)| name.to_str().unwrap().contains("MANIFEST")).unwrap();
    manifest.truncate(manifest.len() / 2);
    let cut = copy_of(&monday);
    let (code, said) = waystation("verify", cut.path(), data.path()).await;
    assert!(code == 1 && said.contains("MANIFEST"), "{said}");
    assert!(refused_start(cut.path()).await.contains("MANIFEST"));
}

#[tokio::test]
async fn the_data_of_every_released_version_is_restored() {
    for folder in folders_with("data.tar.gz") {
        let (unpacked, data) = (TempDir::new().unwrap(), TempDir::new().unwrap());
        let archive = folder.join("data.tar.gz");
        assert!(
            Command::new("tar")
                .arg("-xzf")
                .arg(archive)
                .arg("-C")
                .arg(unpacked.path())
                .status()
                .await
                .unwrap()
                .success()
        );
        let (code, restored) = waystation("restore", &unpacked.path().join("data"), data.path()).await;
        assert_eq!(code, 0, "{restored}");
        let expected: serde_json::Value =
            serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
        // The blobs may be older than their usual lifetime.
        let node =
            TestNode::start(&[&on_disk(data.path())[..], &[("RELAY_BLOB_TTL_SECS", "3153600000")]].concat()).await;
        assert_eq!(get(node.public, "/pubkey").await.text, expected["pubkey"]);
        let blobs = node.count_blobs();
        assert!(blobs > 0 && restored.contains(&format!(" {blobs} blob")), "{blobs}: {restored}");
    }
}

/// An earlier release leaves the list where it is, and the upgrade after it must not take the store for a bad copy.
#[tokio::test]
async fn a_list_is_ignored_once_a_node_has_run_on_the_backup() {
    let stopped = Stopped::new().await;
    let data = copy_of(&stopped.monday_without_list());
    stopped.expect_monday(data.path()).await;
    for list in LISTS {
        fs::write(data.path().join(list), &stopped.monday[Path::new(list)]).unwrap();
    }
    stopped.expect_monday(data.path()).await;
}

#[tokio::test]
async fn a_node_that_verifies_compares_the_files_too() {
    let data = TempDir::new().unwrap();
    let node = start(data.path()).await;
    printed(node.node().admin, &["backup", "monday"]).await;
    fs::remove_file(data.path().join("backups/monday/p2p_keypair")).unwrap();
    let output = run(node.node().admin, &["verify", "monday"]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("p2p_keypair is missing"), "{output:?}");
}

#[tokio::test]
async fn a_backup_has_the_keys_that_came_from_settings_and_from_dusk() {
    let (data, restored) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let dusk = libp2p::identity::Keypair::generate_ed25519();
    write_all(data.path(), &[("dusk-relay/keypair".into(), dusk.to_protobuf_encoding().unwrap())].into());
    let node = TestNode::start(&[&on_disk(data.path())[..], P2P, &[crate::support::cluster::SECRET]].concat()).await;
    assert_eq!(relay_id(&node), dusk.public().to_peer_id());
    printed(node.node().admin, &["backup", "monday"]).await;
    assert_eq!(waystation("restore", &data.path().join("backups/monday"), restored.path()).await.0, 0);
    assert_eq!(keys(&start(restored.path()).await).await, keys(&node).await);
}
