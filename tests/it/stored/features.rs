//! An attachment, a refusal, a released name, an erasure and a peer's admission that a release wrote still hold.
//! `tests/stored/features.py` makes these samples.

use std::fs;
use std::path::Path;

use libp2p::identity::Keypair;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::task::block_in_place;
use waystation::domain::principal::Principal;

use super::{FOR_EVER, expected_in, folders_with, load_dump, only_the_owner_registers, start, text, unpack, unzip};
use crate::admission::SECRET;
use crate::postgres::database::Database;
use crate::support::p2p::{self, relay};
use crate::support::peer::TestPeer;
use crate::support::release::CURRENT;
use crate::support::vault::{key, registration};
use crate::support::{LONG_TIMEOUT, TestNode, TestVault, on_disk, until, within};

const DIRECTORY: &str = "directory.tar.gz";
const DATABASE: &str = "database.sql.gz";
const BACKUP: &str = "backup.tar.gz";
const STALE_BACKUP: &str = "stale.tar.gz";

const NAME: &str = "vault_released";
const OLD_KEY: u8 = 1;
const NEW_KEY: u8 = 2;
const PEER_KEY: u8 = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_released_data_directory_opens_whole() {
    for folder in folders_with(DIRECTORY) {
        everything_holds(&folder, &unpack(&folder.join(DIRECTORY)), &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_released_data_directory_moves_whole_into_a_database() {
    for folder in folders_with(DIRECTORY) {
        everything_holds(&folder, &unpack(&folder.join(DIRECTORY)), &Database::new().await.settings()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_released_database_opens_whole() {
    for folder in folders_with(DATABASE) {
        let server = block_in_place(|| load_dump(&folder.join(DATABASE)));
        let url = server.url();
        let backend = [("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &url)];
        everything_holds(&folder, &TempDir::new().unwrap(), &backend).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_released_backup_archive_is_sound_and_restores_whole() {
    for folder in folders_with(BACKUP) {
        everything_holds(&folder, &restore(&folder.join(BACKUP)).await, &[]).await;
    }
}

/// Starts a node on the directory `data` in `work`, where the users also keep their files.
async fn everything_holds(folder: &Path, work: &TempDir, backend: &[(&str, &str)]) {
    let settings = p2p::with(&[&[SECRET, ("RELAY_AUTH_SERVICES", "p2p")], backend].concat());
    let node = start(&work.path().join("data"), &settings).await;
    let users = Users { node: &node, work: work.path(), keys: expected_in(folder) };

    assert_eq!(users.run("erased", "receive").await, b"");
    the_last_reader_gets_the_attachment(&users).await;
    only_the_refused_sender_is_dropped(&users).await;
    only_the_admitted_peer_reserves(&node).await;
    the_erasure_and_the_release_reach_a_stale_node(folder, &node).await;
}

async fn the_last_reader_gets_the_attachment(users: &Users<'_>) {
    assert_eq!(users.run("early_reader", "receive").await, b"");
    assert_eq!(users.run("reader", "receive").await, Vec::from_iter((0..251_u8).cycle().take(5000)));
    until("the file that both have read is deleted", || users.node.count_blobs() == 0).await;
}

async fn only_the_refused_sender_is_dropped(users: &Users<'_>) {
    for sender in ["pest", "friend"] {
        fs::write(users.work.join("letter"), sender).unwrap();
        users.run(sender, &format!("send --file letter {}", text(&users.keys["refuser"]["id"]))).await;
    }
    assert_eq!(users.run("refuser", "receive").await, b"friend");
}

async fn only_the_admitted_peer_reserves(node: &TestNode) {
    TestPeer::with_key(Keypair::ed25519_from_bytes([PEER_KEY; 32]).unwrap()).reserve(&relay(node)).await.unwrap();
    TestPeer::start().reserve(&relay(node)).await.unwrap_err();
}

async fn the_erasure_and_the_release_reach_a_stale_node(folder: &Path, node: &TestNode) {
    let work = restore(&folder.join(STALE_BACKUP)).await;
    let data = work.path().join("data");
    let settings = [&on_disk(&data)[..], &[FOR_EVER, ("RELAY_AUTH_SERVICES", "none")]].concat();
    let alone = TestNode::named("stale-node", "released", "", &settings).await;
    assert_eq!(alone.count_blobs(), 3, "the erased user has a chunk, a manifest and a pointer");
    only_the_owner_registers(&alone, NAME, &key(OLD_KEY)).await;
    alone.stop().await;

    let stale = TestNode::named("stale-node", "released", &node.gossip().to_string(), &settings).await;
    until("the erased user's blobs are deleted", || stale.count_blobs() == 0).await;
    let name = Principal::vault(NAME);
    until("the release arrives", || stale.node().cluster.records.blocks.release(&name).is_some()).await;
    for address in [node.public, stale.public] {
        let mut former = TestVault::connect(address).await;
        former.send_frame("register", registration(NAME, OLD_KEY)).await;
        former.expect("error").await;
    }
    only_the_owner_registers(node, NAME, &key(NEW_KEY)).await;
}

/// The users of a sample, who type commands.
struct Users<'a> {
    node: &'a TestNode,
    work: &'a Path,
    keys: Value,
}

impl Users<'_> {
    async fn run(&self, user: &str, line: &str) -> Vec<u8> {
        fs::write(self.work.join(user), text(&self.keys[user]["secret"])).unwrap();
        waystation(self.work, &format!("{line} --key {user} --url ws://{}", self.node.public)).await
    }
}

/// Verifies an archive, and restores it as `data` in a new folder.
async fn restore(archive: &Path) -> TempDir {
    let work = TempDir::new().unwrap();
    fs::write(work.path().join("backup.tar"), unzip(archive)).unwrap();
    waystation(work.path(), "verify backup.tar").await;
    waystation(work.path(), "restore backup.tar --data-dir data").await;
    work
}

/// Runs a command that must succeed, and returns its output.
async fn waystation(directory: &Path, line: &str) -> Vec<u8> {
    let mut command = Command::new(CURRENT);
    command.args(line.split(' ')).env_clear().current_dir(directory).kill_on_drop(true);
    let output = within(LONG_TIMEOUT, "the command ends", command.output()).await.unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    output.stdout
}
