//! Other users of the machine cannot read the store, join a lone node, or change anything through the admin port.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::support::admin::printed;
use crate::support::metrics::{metric, metric_is};
use crate::support::release::CURRENT;
use crate::support::{LONG_TIMEOUT, Process, TestNode, free_address, on_disk, within};

const NOBODY: u32 = 65_534;
const ANOTHER_USER: u32 = 65_533;

/// Returns the files below `folder` that somebody other than their owner can open.
fn readable(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let open = paths.filter(|path| path.metadata().is_ok_and(|found| found.permissions().mode() & 0o077 != 0));
    open.flat_map(|path| if path.is_dir() { readable(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn a_start_closes_what_was_open_in_the_data_directory_and_nothing_else() {
    let (folder, admin) = (TempDir::new().unwrap(), free_address());
    let (data, address) = (folder.path(), admin.to_string());
    let settings = [&on_disk(data)[..], &[("RELAY_ADMIN_ADDR", &address)]].concat();
    let mut node = Process::start(&settings).await;
    printed(admin, &["backup", "monday"]).await;
    assert_eq!(readable(data), Vec::<PathBuf>::new());
    node.sigterm();
    node.ended().await;

    fs::write(data.join("notes"), "of the operator").unwrap();
    let opened = "mkdir copy && cp -r backups/monday/store copy && chmod -R a+rX notes store backups copy *key*";
    assert!(Command::new("sh").args(["-c", opened]).current_dir(data).status().await.unwrap().success());
    let _node = Process::start(&settings).await;
    assert_eq!(readable(data), [data.join("notes")]);
}

#[tokio::test]
async fn a_lone_node_admits_no_other_node() {
    let grpc = free_address();
    let lone = Process::start(&[("RELAY_CLUSTER_ID", "lone"), ("RELAY_GRPC_ADDR", &grpc.to_string())]).await;
    let other = TestNode::named("other", "lone", &lone.gossip.to_string(), &[("RELAY_JOIN_TIMEOUT_SECS", "0")]).await;
    metric_is(lone.public, r#"waystation_gossip_rejected_total{reason="seal"}"#, |count| count > 1.0).await;
    assert_eq!(other.node().membership.view().members.len(), 1);

    let mut link = TcpStream::connect(grpc).await.unwrap();
    link.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    metric_is(lone.public, r#"waystation_peer_rejected_total{reason="tls"}"#, |count| count == 1.0).await;
    assert_eq!(metric(lone.public, "waystation_links_up").await, 0.0);
}

#[tokio::test]
#[ignore = "needs root, to run commands as other users"]
async fn without_credentials_only_root_and_the_nodes_own_user_are_operators() {
    // The build may be in a folder that other users cannot enter.
    let folder = TempDir::new().unwrap();
    let [binary, token] = ["waystation", "token"].map(|name| folder.path().join(name));
    assert!(Command::new("install").arg(CURRENT).arg(&binary).status().await.unwrap().success());
    fs::write(&token, "a-token-of-an-operator").unwrap();
    for path in [folder.path(), &token] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    let by = |user| {
        let mut command = Command::new(&binary);
        command.env_clear().current_dir(folder.path()).uid(user).gid(user).kill_on_drop(true);
        command
    };
    let port = free_address().port();
    for (host, has_token) in [("127.0.0.1", false), ("[::1]", false), ("127.0.0.2", true)] {
        let address = format!("{host}:{port}");
        let settings =
            [("RELAY_STORAGE_BACKEND", "memory"), ("RELAY_ADMIN_ADDR", &address), ("RELAY_ADMIN_TOKEN_FILE", "token")];
        let mut node = Process::spawn(by(ANOTHER_USER), &settings[..2 + usize::from(has_token)], Stdio::inherit());
        node.line().await.unwrap();
        // A token that the node does not ask for counts for nothing.
        let error = async |user, line: &str| {
            let mut command = by(user);
            command.args(["admin", "--addr", &address, "--token-file", "token"]).args(line.split(' '));
            let output = within(LONG_TIMEOUT, "the command ends", command.output()).await.unwrap();
            (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
        };
        assert_eq!(error(NOBODY, "status").await, None);
        for user in [0, ANOTHER_USER].into_iter().chain(has_token.then_some(NOBODY)) {
            assert_eq!(error(user, "block 192.0.2.1").await, None, "{user} at {address}");
        }
        for line in ["block 192.0.2.2", "backup -", "blocks --reveal-ids", "drain"].iter().filter(|_| !has_token) {
            assert!(error(NOBODY, line).await.is_some_and(|error| error.contains("sudo")), "{line} at {address}");
        }
    }
}
