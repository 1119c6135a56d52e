//! Backups: a node makes and verifies them while it serves, and another one starts from them.

use std::path::{Path, PathBuf};
use std::process::Command;

use tonic::{Code, Status, Streaming};
use waystation::admin::proto::{
    BackupProgress, BackupRequest, ListBackupsRequest, VerifyBackupRequest, VerifyProgress, VerifyReport,
};
use waystation::admin_client::AdminClient;

use crate::support::admin::{admin, channel, printed, run};
use crate::support::release::CURRENT;
use crate::support::small_disk::SmallDisk;
use crate::support::{
    LONG_TIMEOUT, Process, TestMailbox, TestNode, TestVault, VAULT, free_address, get, http, id, in_time, on_disk,
    within,
};

/// Makes a backup, and returns the last message about it.
async fn back_up(node: &TestNode, name: &str) -> Result<BackupProgress, Status> {
    let request = BackupRequest { name: name.to_owned() };
    let mut progress: Streaming<BackupProgress> = admin(node).await.backup(request).await?.into_inner();
    let mut last = BackupProgress::default();
    while let Some(update) = in_time("progress", progress.message()).await? {
        assert!(last.done.is_none(), "nothing comes after the end");
        last = update;
    }
    Ok(last)
}

async fn verify(node: &TestNode, name: &str) -> Result<VerifyReport, Status> {
    let request = VerifyBackupRequest { name: name.to_owned() };
    let mut progress: Streaming<VerifyProgress> = admin(node).await.verify_backup(request).await?.into_inner();
    let mut last = VerifyProgress::default();
    while let Some(update) = in_time("progress", progress.message()).await? {
        assert!(update.entries >= last.entries && update.report.is_none() <= last.report.is_none());
        last = update;
    }
    Ok(last.report.unwrap())
}

/// The files in a backup's store with this suffix.
fn files(backup: &Path, suffix: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(backup.join("store")).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect()
}

/// Changes a byte of a file in a backup, but not in the store, which has a hard link to the same file.
fn damage(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    let middle = bytes.len() / 3;
    bytes[middle] ^= 0xff;
    std::fs::remove_file(path).unwrap();
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_node_that_starts_from_a_backup_has_the_data_of_that_time() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("small", &id('b'), b"small").await;
    sender.store("large", &id('b'), &[7; 100_000]).await;
    let vault = TestVault::registered(node.public, VAULT, 7).await;
    let made = back_up(&node, "first").await.unwrap();
    let done = made.done.unwrap();
    assert_eq!((done.name.as_str(), made.bytes), ("first", done.bytes));
    assert!(done.bytes > 100_000 && done.files > 3 && done.made_ms > 0, "{done:?}");
    sender.store("later", &id('b'), b"later").await;

    let report = verify(&node, "first").await.unwrap();
    assert!(report.sound && report.damage.is_empty(), "{report:?}");
    assert_eq!((report.blobs, report.mailboxes), (2, 1));
    assert!(report.records > 0 && report.bytes > 100_000, "{report:?}");

    let backup = folder.path().join("backups/first");
    assert_eq!(made.path, backup.to_str().unwrap());
    let key = get(node.public, "/pubkey").await.text;
    let restored = TestNode::start(&on_disk(&backup)).await;
    let mut reader = TestMailbox::plain(restored.public, &id('b')).await;
    reader.expect_blob(b"small").await;
    reader.expect_blob(&[7; 100_000]).await;
    reader.settle().await;
    assert_eq!(get(restored.public, "/pubkey").await.text, key, "clients know it by its key");
    // The restored node knows the owner of the name.
    let mut stranger = TestVault::connect(restored.public).await;
    stranger.send_frame("register", crate::support::registration(VAULT, 8)).await;
    assert_eq!(stranger.expect("error").await["code"], "RELAY_UNAUTHORIZED");
    drop((vault, node));
}

#[tokio::test]
async fn damage_is_reported_and_the_backup_stays_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    for n in 0..20 {
        sender.store(&n.to_string(), &id('b'), &[7; 3000]).await;
    }
    for (name, suffix, expected) in [("sorted", ".sst", ".sst"), ("bodies", ".blob", "blobs, behind")] {
        back_up(&node, name).await.unwrap();
        let backup = folder.path().join("backups").join(name);
        let damaged = files(&backup, suffix);
        damaged.iter().for_each(|file| damage(file));
        let before: Vec<_> = damaged.iter().map(|file| std::fs::read(file).unwrap()).collect();
        let report = verify(&node, name).await.unwrap();
        assert!(!report.sound, "{name}");
        assert!(report.damage.iter().any(|line| line.contains(expected)), "{:?}", report.damage);
        let after: Vec<_> = damaged.iter().map(|file| std::fs::read(file).unwrap()).collect();
        assert_eq!(before, after);

        let output = run(node.node().admin, &["verify", name]).await;
        let shown = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1));
        assert!(shown.contains("is damaged") && shown.contains(expected), "{shown}");
    }
    sender.store("after", &id('b'), b"the store itself is well").await;
}

#[tokio::test]
async fn invalid_backup_names_and_missing_backups_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    for bad in ["", "..", "../outside", "a/b", "/tmp/outside", ".hidden", "two words"] {
        assert_eq!(back_up(&node, bad).await.unwrap_err().code(), Code::InvalidArgument, "{bad}");
        assert_eq!(verify(&node, bad).await.unwrap_err().code(), Code::InvalidArgument, "{bad}");
    }
    back_up(&node, "once").await.unwrap();
    assert_eq!(back_up(&node, "once").await.unwrap_err().code(), Code::AlreadyExists);
    assert_eq!(verify(&node, "missing").await.unwrap_err().code(), Code::NotFound);
    let listed = admin(&node).await.list_backups(ListBackupsRequest {}).await.unwrap().into_inner().backups;
    assert_eq!(listed.iter().map(|backup| backup.name.as_str()).collect::<Vec<_>>(), ["once"]);
    let hidden = std::fs::read_dir(folder.path().join("backups")).unwrap();
    assert_eq!(hidden.count(), 1, "nothing is left of what was refused");

    let forgetful = TestNode::start(&[("RELAY_STORAGE_BACKEND", "memory")]).await;
    assert_eq!(back_up(&forgetful, "x").await.unwrap_err().code(), Code::FailedPrecondition);
}

/// Volumes of a container are often folders of one disk, and each is a mount of its own.
#[tokio::test]
#[ignore = "needs root, to mount a small disk"]
async fn a_backup_that_cannot_have_links_to_the_store_must_leave_the_reserve_free() {
    let disk = SmallDisk::mount(1);
    let (folder, mounted) = (tempfile::tempdir().unwrap(), disk.path().join("backups"));
    std::fs::create_dir(&mounted).unwrap();
    // Unmounting the small disk ends this mount too.
    let bound = Command::new("mount").args(["-o", "bind"]).arg(folder.path()).arg(&mounted).status().unwrap();
    assert!(bound.success(), "{bound}");
    let outcome = async |backups: &Path, name: &str| {
        let data = tempfile::tempdir().unwrap();
        let more = [("RELAY_BACKUP_DIR", backups.to_str().unwrap()), ("RELAY_DISK_RESERVE_BYTES", "100TiB")];
        let node = TestNode::start(&[&on_disk(data.path())[..], &more].concat()).await;
        back_up(&node, name).await
    };
    outcome(folder.path(), "linked").await.unwrap();
    assert_eq!(outcome(&mounted, "copied").await.unwrap_err().code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn the_command_makes_lists_and_verifies_backups_in_the_configured_folder() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let backups = ("RELAY_BACKUP_DIR", elsewhere.path().to_str().unwrap());
    let node = TestNode::start(&[&on_disk(folder.path())[..], &[backups]].concat()).await;
    let address = node.node().admin;
    let made = printed(address, &["backup", "monday"]).await;
    assert!(made.starts_with(&format!("{}: ", elsewhere.path().join("monday").display())), "{made}");
    assert!(elsewhere.path().join("monday/store/CURRENT").exists());
    let listed = printed(address, &["backups"]).await;
    assert!(listed.lines().nth(1).unwrap().starts_with("monday "), "{listed}");
    let sound = printed(address, &["verify", "monday"]).await;
    assert!(sound.starts_with("monday is sound: ") && sound.contains("0 blobs in 0 mailboxes"), "{sound}");
    let json = printed(address, &["verify", "monday", "--json"]).await;
    let last: serde_json::Value = serde_json::from_str(json.lines().last().unwrap()).unwrap();
    assert_eq!(last["report"]["sound"], true);
}

#[tokio::test]
async fn what_a_restore_has_set_aside_is_listed_verified_and_deleted_like_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    let address = node.node().admin;
    for name in ["tuesday", "former"] {
        back_up(&node, name).await.unwrap();
    }
    let replaced = "replaced-20270104T190136Z";
    std::fs::rename(folder.path().join("backups/former"), folder.path().join(replaced)).unwrap();
    let names = async || {
        let listed = printed(address, &["backups"]).await;
        listed.lines().skip(1).map(|line| line.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names().await, ["tuesday", replaced]);
    assert!(verify(&node, replaced).await.unwrap().sound);
    printed(address, &["backups", "delete", replaced]).await;
    assert_eq!(names().await, ["tuesday"]);
}

#[tokio::test]
async fn a_backup_that_cannot_be_written_names_the_setting_that_helps() {
    let folder = tempfile::tempdir().unwrap();
    let node = TestNode::start(&on_disk(folder.path())).await;
    let address = node.node().admin;
    // No directory can be made where a file is.
    let backups = folder.path().join("backups");
    for blocked in [&backups, &folder.path().join("store/.outgoing")] {
        std::fs::write(blocked, "").unwrap();
    }
    for name in ["monday", "-"] {
        let output = run(address, &["backup", name]).await;
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains("RELAY_BACKUP_DIR") && said.contains(backups.to_str().unwrap()), "{said}");
    }
    std::fs::remove_file(&backups).unwrap();
    assert!(run(address, &["backup", "-"]).await.status.success());
    assert_eq!(std::fs::read_dir(&backups).unwrap().count(), 0, "the snapshot is deleted");
}

/// Each backup begins as a burst ends, when RocksDB may just have begun a flush of its own, and no further write comes
/// to its rescue. `BACKUP_ROUNDS` sets the number of backups, and `BACKUP_BINARY` another binary.
#[tokio::test]
async fn backups_beside_bursts_of_uploads_all_end() {
    let rounds = std::env::var("BACKUP_ROUNDS").map_or(5, |rounds| rounds.parse().unwrap());
    let binary = std::env::var("BACKUP_BINARY").unwrap_or_else(|_| CURRENT.to_owned());
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
    let more = [
        ("RELAY_ADMIN_ADDR", &*address.to_string()),
        ("RELAY_ROCKSDB_WRITE_BUFFER_BYTES", "4MiB"),
        ("RELAY_RATE_LIMIT", "1000000"),
        ("RELAY_BLOB_TTL_SECS", "10"),
        ("RELAY_CLEANUP_INTERVAL", "1"),
    ];
    let mut node = Process::start_binary(&binary, &[&on_disk(folder.path())[..], &more].concat()).await;
    let mut client = AdminClient::new(channel(address).await);
    for round in 0..rounds {
        // The bursts end before, with and after the blob that fills a write buffer.
        for blob in 0..4 + round % 5 {
            let post = http(node.public, "POST", &format!("/v1/mailboxes/{round:064x}"));
            let reply = post.body(blob.to_string().repeat(250_000)).send().await;
            assert!(reply.text.contains("Stored"), "{}", reply.text);
        }
        let request = BackupRequest { name: "night".to_owned() };
        let mut progress = client.backup(request).await.unwrap().into_inner();
        let ended = async { while progress.message().await.unwrap().unwrap().done.is_none() {} };
        within(LONG_TIMEOUT, &format!("backup {round} ends"), ended).await;
        std::fs::remove_dir_all(folder.path().join("backups/night")).unwrap();
    }
    node.sigterm();
    assert!(node.ended().await.success());
}
