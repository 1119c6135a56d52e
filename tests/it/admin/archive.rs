//! Backups that leave a node as archives, and come back. The store's own tests cut and change every byte of one.

use std::fs;
use std::path::Path;

use tempfile::TempDir;
use tokio::process::Command;
use tonic::Code;
use tonic::transport::Endpoint;
use waystation::admin::proto::StreamBackupRequest;
use waystation::admin_client::AdminClient;

use crate::support::admin::admin;
use crate::support::{LONG_TIMEOUT, TestMailbox, TestNode, id, in_time, on_disk, until, within};

const OUTGOING: &str = "store/.outgoing";

/// Runs lines of a shell, in which `$W` is the relay. Each must end with its exit code, and print its text.
async fn expect(node: &TestNode, directory: &Path, lines: &[(&str, i32, &str)]) {
    for (line, code, text) in lines {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(directory).kill_on_drop(true).env("TMPDIR", "/nonexistent");
        shell.env("W", env!("CARGO_BIN_EXE_waystation")).env("RELAY_ADMIN_ADDR", node.node().admin.to_string());
        let output = within(LONG_TIMEOUT, "the command ends", shell.output()).await.unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(*code) && said.contains(text), "{line}: {}: {said}", output.status);
    }
}

#[tokio::test]
async fn an_archive_is_restored_for_another_node_and_a_cut_one_changes_nothing() {
    let root = TempDir::new().unwrap();
    let (old, new) = (root.path().join("old"), root.path().join("new"));
    let node = TestNode::start(&[&on_disk(&old)[..], &[("RELAY_BACKUP_DIR", "/dev/null/none")]].concat()).await;
    TestMailbox::plain(node.public, &id('a')).await.store("m", &id('b'), &[7; 2000]).await;
    let lines = [
        ("$W admin backup - >a.tar && test ! -e old/store/.outgoing && $W verify a.tar", 0, "is sound"),
        ("mkdir x && tar -C x -xf a.tar && $W verify x && tar -C x -cf - . | $W verify -", 0, "1 blob in"),
        ("head -c 9000 a.tar >cut.tar && $W verify --json - <cut.tar", 1, r#""sound":false"#),
        ("$W restore a.tar --data-dir old", 1, "is in use"),
        ("mkdir -p new/lost+found && $W restore cut.tar --data-dir new", 1, "cut short"),
        ("test \"$(ls -A new)\" = lost+found && cat a.tar | $W restore - --data-dir new", 0, "1 blob in"),
        ("$W restore cut.tar --data-dir new", 1, "cut short"),
        ("$W verify - </dev/ptmx", 1, "terminal"),
        ("$W admin backup - >/dev/ptmx", 1, "terminal"),
        ("$W admin backup - >/dev/full", 1, "incomplete"),
    ];
    expect(&node, root.path(), &lines).await;
    node.stop().await;
    // A crash during a stream leaves this.
    fs::create_dir_all(new.join(OUTGOING).join("store")).unwrap();
    let node = TestNode::named("another", "release", "", &on_disk(&new)).await;
    TestMailbox::plain(node.public, &id('b')).await.expect_blob(&[7; 2000]).await;
    assert!(!new.join(OUTGOING).exists());
}

#[tokio::test]
async fn a_named_backup_is_fetched_and_deleted_but_a_data_directory_is_not() {
    let root = TempDir::new().unwrap();
    let (data, backups) = (root.path().join("data"), [("RELAY_BACKUP_DIR", root.path().to_str().unwrap())]);
    let node = TestNode::start(&[&on_disk(&data)[..], &backups].concat()).await;
    let lines = [
        ("$W admin backup b && $W admin backups fetch b | $W verify -", 0, "is sound"),
        ("rm b/BACKUP_LIST && $W admin backups fetch b", 1, "BACKUP_LIST is missing"),
        // Earlier releases wrote no list.
        ("rm b/store/BACKUP_LIST && $W admin backups fetch b | $W verify -", 0, "is sound"),
        ("$W admin backups delete b && test ! -e b && $W admin backups fetch b", 1, "no backup of that name"),
        ("mkdir data/replaced-1 && $W admin backups delete replaced-1 && test ! -e data/replaced-1", 0, "deleted"),
        ("$W admin backups fetch data", 1, "not a backup"),
        ("$W admin backups delete data", 1, "not a backup"),
        ("$W admin backups delete data/store", 1, "a backup's name"),
    ];
    expect(&node, root.path(), &lines).await;
}

#[tokio::test]
async fn the_snapshot_is_deleted_when_the_caller_leaves_or_the_node_stops() {
    for stops in [false, true] {
        let data = TempDir::new().unwrap();
        let node = TestNode::start(&on_disk(data.path())).await;
        // The archive must be larger than all buffers on its way.
        fs::write(data.path().join("relay_id"), vec![b'a'; 4 << 20]).unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", node.node().admin)).unwrap();
        let mut client = AdminClient::new(endpoint.initial_stream_window_size(65_535).connect_lazy());
        let mut chunks = client.stream_backup(StreamBackupRequest::default()).await.unwrap().into_inner();
        in_time("the first chunk", chunks.message()).await.unwrap();
        let second = admin(&node).await.stream_backup(StreamBackupRequest::default()).await.unwrap_err();
        assert!(second.code() == Code::ResourceExhausted && data.path().join(OUTGOING).exists());
        if stops {
            node.stop().await;
        } else {
            drop(chunks);
        }
        until("the snapshot is deleted", || !data.path().join(OUTGOING).exists()).await;
    }
}
