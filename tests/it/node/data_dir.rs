//! What a node says at its start about the files in its data directory, and what it does if another takes its place.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::support::cluster::SECRET;
use crate::support::p2p::P2P;
use crate::support::{Process, TestMailbox, id, on_disk};

/// Starts a node and stops it, and returns its warnings.
async fn warnings(data: &Path, more: &[(&str, &str)]) -> String {
    let settings = [&on_disk(data)[..], &[("RELAY_LOG_LEVEL", "warn")], more].concat();
    let (mut process, mut lines) = (Process::start_with_log(&settings).await, String::new());
    process.sigterm();
    while let Some(line) = process.log_line().await {
        lines += &format!("{line}\n");
    }
    process.ended().await;
    lines
}

fn write(path: &Path, content: &[u8]) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

#[tokio::test]
async fn files_of_the_replaced_relays_that_are_not_read_are_named() {
    let (data, home) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let key = || libp2p::identity::Keypair::generate_ed25519().to_protobuf_encoding().unwrap();
    write(&data.path().join("p2p_keypair"), &key());
    let names = ["blobs.db", "device_sync.db", "recovery_proofs.db", "federation.db", "dusk-relay/directory.sqlite3"];
    let of_user = ["directory.sqlite3", "keypair"].map(|name| home.path().join("dusk-relay").join(name));
    let files = [&names.map(|name| data.path().join(name))[..], &of_user].concat();
    files.iter().for_each(|file| write(file, &key()));
    let said = warnings(data.path(), &[P2P, &[("XDG_DATA_HOME", home.path().to_str().unwrap())]].concat()).await;
    for file in files {
        assert!(said.contains(file.to_str().unwrap()), "{file:?}: {said}");
    }
}

#[tokio::test]
async fn a_setting_that_changes_the_noise_key_is_named() {
    let data = tempfile::tempdir().unwrap();
    assert!(!warnings(data.path(), &[SECRET]).await.contains("Noise"));
    let said = warnings(data.path(), &[SECRET, ("RELAY_CLUSTER_ID", "eu")]).await;
    assert!(said.contains("the Noise key has changed with RELAY_CLUSTER_ID"), "{said}");
    let said = warnings(data.path(), &[(SECRET.0, "another secret of enough bytes"), ("RELAY_CLUSTER_ID", "eu")]).await;
    assert!(said.contains("RELAY_CLUSTER_SECRET was replaced"), "{said}");
}

#[tokio::test]
async fn a_cloned_volume_is_noticed_by_its_new_node_id() {
    const WARNING: &str = "last used by another node";
    let data = tempfile::tempdir().unwrap();
    let with_id = async |id| warnings(data.path(), &[P2P, &[("RELAY_NODE_ID", id)]].concat()).await;
    for _ in 0..2 {
        assert!(!with_id("original").await.contains(WARNING));
    }
    let said = with_id("clone").await;
    assert!([WARNING, "original", "p2p_keypair"].iter().all(|part| said.contains(part)), "{said}");
}

#[tokio::test]
async fn backups_are_named_only_beside_a_new_store_and_other_stores_always() {
    let data = tempfile::tempdir().unwrap();
    for store in ["backups/monday/store", "store.damaged"] {
        write(&data.path().join(store).join("CURRENT"), b"MANIFEST-000005\n");
    }
    for is_new in [true, false] {
        let said = warnings(data.path(), &[]).await;
        assert!(said.contains("store.damaged") && said.contains("backups/monday") == is_new, "{said}");
    }
}

#[tokio::test]
async fn a_node_on_a_full_disk_says_how_much_only_backups_take() {
    let data = tempfile::tempdir().unwrap();
    write(&data.path().join("backups/monday/store/000011.blob"), &[7; 12_345]);
    let full = [("RELAY_DISK_RESERVE_BYTES", "100TiB"), ("RELAY_LOG_LEVEL", "warn")];
    let mut process = Process::start_with_log(&[&on_disk(data.path())[..], &full].concat()).await;
    loop {
        let line = process.log_line().await.expect("there is a warning");
        if line.contains("delete old backups") {
            break assert!(line.contains("bytes=12345"), "{line}");
        }
    }
}

/// All files below a directory.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => [(path, bytes)].into(),
        Err(_) => contents(&path),
    };
    paths.flat_map(read).collect()
}

#[tokio::test]
async fn a_directory_that_appears_under_the_path_is_left_untouched_and_the_node_stops() {
    for replaced in ["data", "data/store"] {
        let root = tempfile::tempdir().unwrap();
        let [data, replaced, volume, hidden] =
            ["data", replaced, "volume", "hidden"].map(|name| root.path().join(name));
        let mut node = Process::start(&on_disk(&data)).await;
        TestMailbox::plain(node.public, &id('a')).await.store("1", &id('b'), b"on the volume").await;
        node.sigterm();
        assert!(node.ended().await.success());
        let before = contents(&replaced);
        fs::rename(&replaced, &volume).unwrap();

        let mut node = Process::start_with_log(&on_disk(&data)).await;
        TestMailbox::plain(node.public, &id('a')).await.store("2", &id('c'), b"beneath it").await;
        fs::rename(&replaced, &hidden).unwrap();
        fs::rename(&volume, &replaced).unwrap();
        let said = node.logged("is no longer the directory that this node has opened").await;
        assert!(said.contains(data.to_str().unwrap()), "{said}");
        assert_eq!(node.ended().await.code(), Some(1));
        assert!(contents(&replaced) == before);

        let node = Process::start(&on_disk(&data)).await;
        TestMailbox::plain(node.public, &id('b')).await.expect_blob(b"on the volume").await;
    }
}
