//! A data directory or a database that a released version wrote opens whole, and the directory moves whole into a
//! database: see `tests/stored/README.md`.

mod blocked_hash; // a block by the hash of an address
mod divided_bindings; // three nodes that each have only some key bindings
mod features; // attachments, refusals, released names, erasures, admissions and archives
mod moved_blobs; // two nodes between which blobs have moved, and a refusal and a block of addresses

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::block_in_place;
use waystation::admin::proto::{ListMailboxesRequest, ListProblemsRequest};
use waystation::crypto::ed25519::SigningKey;
use waystation::domain::clock::Millis;
use waystation::domain::mailbox::MailboxKey;
use waystation::platform::time::now;
use waystation::store::{Mailboxes, Moment, RocksStore};

use crate::postgres::database::Database;
use crate::support::admin::admin;
use crate::support::cluster::all_meet;
use crate::support::mailbox::{pose_as_release_0_6, proof_by, with};
use crate::support::postgres::Server;
use crate::support::vault::registration_by;
use crate::support::{LONG_TIMEOUT, TestMailbox, TestNode, TestVault, get, on_disk, until_async};

/// Keeps blobs of any age.
const FOR_EVER: (&str, &str) = ("RELAY_BLOB_TTL_SECS", "3153600000");

/// The cluster secret of `tests/stored/released_node.py`. The samples up to 0.6.0 were written without one.
const SECRET: (&str, &str) = ("RELAY_CLUSTER_SECRET", "the secret of the samples");

const DATA: &str = "data.tar.gz";
const DUMP: &str = "dump.sql.gz";

#[tokio::test]
#[ignore = "slow"]
async fn the_data_of_every_released_format_can_be_read() {
    for folder in folders_with(DATA) {
        open(&folder, &[]).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_data_of_every_released_format_moves_into_a_database() {
    for folder in folders_with(DATA) {
        open(&folder, &Database::new().await.settings()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn the_database_of_every_release_can_be_read() {
    for folder in folders_with(DUMP) {
        let (expected, data) = (expected_in(&folder), TempDir::new().unwrap());
        let server = block_in_place(|| load_dump(&folder.join(DUMP)));
        block_in_place(|| renew(&server, expected["made"].as_u64().unwrap()));
        let url = server.url();
        let backend = [("RELAY_STORAGE_BACKEND", "postgres"), ("RELAY_POSTGRES_URL", &url)];
        let node = start(data.path(), &backend).await;

        usage_is(&node, &expected["usage"]).await;
        let mut sender = TestMailbox::plain(node.public, text(&expected["sender"])).await;
        only_undelivered_blobs_get_a_receipt(&node, &mut sender, &expected["half"]).await;
        for gone in ["done", "purged"] {
            repeats_are_kept_out(&node, &mut sender, &expected[gone]).await;
        }
        assert_eq!(blobs_are_there(&node, &expected["boxes"]).await, expected["sender"]);
        let (owner, token) = (key(&expected["owned"]), &expected["token"]);
        only_the_owner_reads(&node, &owner, json!({})).await;
        only_the_owner_reads(&node, &key(&token[0]), json!({"routing_token": token[1]})).await;
        for (vault, seed) in expected["vaults"].as_object().unwrap() {
            only_the_owner_registers(&node, vault, &key(seed)).await;
        }
        let mut second = second_device(&node, &expected["device"]).await;
        for version in [4, 9] {
            assert_eq!(second.expect_type("DeviceSyncMessage").await["payload"]["version"], version);
        }
        second.settle().await;
        for (hash, proof) in expected["proofs"].as_object().unwrap() {
            assert_eq!(recovery_proof(&node, hash).await.as_deref(), proof.as_str());
        }
        only_the_owner_replaces(&node, &owner, &expected["owned_proof"]).await;
    }
}

async fn open(folder: &Path, backend: &[(&str, &str)]) {
    let expected = expected_in(folder);
    let tombstones_end = expiry_of_tombstones(folder, &expected).await;
    let copy = unpack(&folder.join(DATA));
    let node = start(&copy.path().join("data"), backend).await;

    assert_eq!(get(node.public, "/pubkey").await.text, expected["pubkey"]);
    let sender = blobs_are_there(&node, &expected["boxes"]).await;
    only_the_owner_reads(&node, &key(&expected["owned"]), json!({})).await;
    second_device(&node, &expected["device"]).await.expect_type("DeviceSyncMessage").await;
    only_the_owner_registers(&node, "vault_released", &key(&expected["vault"])).await;
    TestMailbox::plain(node.public, text(&expected["done"][0])).await.settle().await;
    if now().plus(LONG_TIMEOUT) < tombstones_end {
        let mut sender = TestMailbox::plain(node.public, text(&sender)).await;
        repeats_are_kept_out(&node, &mut sender, &expected["done"]).await;
    }
    assert_eq!(admin(&node).await.list_problems(ListProblemsRequest {}).await.unwrap().into_inner().losses, []);
}

/// Returns when the first tombstone expires. The store is asked as of 1970, so it must have all however old they are.
async fn expiry_of_tombstones(folder: &Path, expected: &Value) -> Millis {
    let copy = unpack(&folder.join(DATA));
    let store = RocksStore::open(&copy.path().join("data/store")).unwrap();
    let mut tombstones = store.tombstones(None, 100, Moment { now: Millis(0), horizon: Millis(0) }).await.unwrap();
    tombstones.retain(|(mailbox, ..)| *mailbox == MailboxKey::blobs(text(&expected["done"][0])));
    assert_eq!(tombstones.len(), list(&expected["done"][1]).len());
    tombstones.iter().map(|(.., expires)| *expires).min().unwrap()
}

/// Starts a server with the dump.
fn load_dump(dump: &Path) -> Server {
    let server = Server::start(&[]);
    server.load(&String::from_utf8(unzip(dump)).unwrap());
    server
}

/// Gives tombstones and records the lifetime that they had when the dump was `made`.
fn renew(server: &Server, made: u64) {
    let age = now().since(Millis(made * 1000)).as_millis();
    for table in ["tombstones", "records"] {
        server.sql(&format!("UPDATE waystation.{table} SET expires = expires + {age}"));
    }
}

/// Returns the id of their sender.
async fn blobs_are_there(node: &TestNode, boxes: &Value) -> Value {
    let mut sender = Value::Null;
    for (mailbox, blobs) in boxes.as_object().unwrap() {
        let mut client = TestMailbox::quiet(node.public, mailbox).await;
        for number in 0..blobs[0].as_u64().unwrap() {
            let payload = client.expect_type("EncryptedUpdate").await["payload"].take();
            assert_eq!(payload["ciphertext"], json!(blob(number, blobs[1].as_u64().unwrap())));
            sender = payload["sender_id"].clone();
        }
        client.settle().await;
    }
    sender
}

async fn usage_is(node: &TestNode, expected: &Value) {
    let mut client = admin(node).await;
    let mut usage = Vec::new();
    until_async("the mailboxes are counted", async || {
        let listed = client.list_mailboxes(ListMailboxesRequest::default()).await.unwrap().into_inner();
        usage = listed.mailboxes.iter().map(|mailbox| [mailbox.blobs, mailbox.bytes]).collect();
        listed.counted_ms > 0
    })
    .await;
    usage.sort_unstable();
    assert_eq!(json!(usage), *expected);
}

async fn only_undelivered_blobs_get_a_receipt(node: &TestNode, sender: &mut TestMailbox, half: &Value) {
    let mut recipient = TestMailbox::plain(node.public, text(&half[0])).await;
    let count = list(&half[1]).len() + list(&half[2]).len();
    recipient.expect_blobs(&(0..count as u64).map(|number| blob(number, 20)).collect::<Vec<_>>()).await;
    recipient.settle().await;
    let mut due: BTreeSet<_> = list(&half[2]).iter().map(text).collect();
    while !due.is_empty() {
        let receipt = sender.expect_type("Acknowledgment").await["payload"].take();
        assert!(receipt["status"] == "Delivered" && due.remove(text(&receipt["message_id"])), "{receipt}");
    }
    sender.settle().await;
}

async fn repeats_are_kept_out(node: &TestNode, sender: &mut TestMailbox, gone: &Value) {
    pose_as_release_0_6(node).await;
    for message in list(&gone[1]) {
        sender.store(text(message), text(&gone[0]), b"repeat").await;
    }
    TestMailbox::plain(node.public, text(&gone[0])).await.settle().await;
}

/// `more` has further members of both handshakes.
async fn only_the_owner_reads(node: &TestNode, key: &SigningKey, more: Value) {
    let without_proof = json!({"type": "Handshake", "client_id": hex::encode(key.public_key().0)});
    let mut stranger = TestMailbox::with(node.public, &with(without_proof, more.clone())).await;
    assert_eq!(stranger.purge().await, 0);
    let mut owner = TestMailbox::with(node.public, &with(proof_by(key), more)).await;
    owner.expect_type("EncryptedUpdate").await;
    owner.settle().await;
    stranger.settle().await;
}

async fn only_the_owner_registers(node: &TestNode, vault: &str, key: &SigningKey) {
    let mut stranger = TestVault::connect(node.public).await;
    stranger.send_frame("register", registration_by(vault, &SigningKey::from_seed(&[9; 32]).unwrap())).await;
    stranger.expect("error").await;
    let mut owner = TestVault::connect(node.public).await;
    owner.send_frame("register", registration_by(vault, key)).await;
    assert_eq!(owner.expect("ack").await, json!({"vault_id": vault, "registered": true}));
}

async fn only_the_owner_replaces(node: &TestNode, key: &SigningKey, proof: &Value) {
    assert_eq!(recovery_proof(node, text(&proof[0])).await.as_deref(), proof[1].as_str());
    let replacement = json!({"type": "RecoveryProofStore", "key_hash": proof[0], "proof_data": [1]});
    let mut stranger = TestMailbox::proven(node.public, 9).await;
    stranger.send_message("r", &replacement).await;
    stranger.expect_status("r", "Failed").await;
    let mut owner = TestMailbox::with(node.public, &proof_by(key)).await;
    owner.expect_type("EncryptedUpdate").await;
    owner.send_message("r", &replacement).await;
    owner.expect_status("r", "Stored").await;
}

/// The recovery proof with this hash, in hexadecimal digits.
async fn recovery_proof(node: &TestNode, hash: &str) -> Option<String> {
    let mut client = TestMailbox::proven(node.public, 9).await;
    client.send_message("q", &json!({"type": "RecoveryProofQuery", "key_hashes": [hash]})).await;
    let proof = client.expect_type("RecoveryProofResponse").await["payload"]["proofs"][0]["proof_data"].clone();
    serde_json::from_value::<Vec<u8>>(proof).ok().map(hex::encode)
}

async fn second_device(node: &TestNode, device: &Value) -> TestMailbox {
    TestMailbox::device(node.public, text(&device[0]), text(&device[2])).await
}

async fn start(data: &Path, backend: &[(&str, &str)]) -> TestNode {
    TestNode::named("released-node", "released", "", &[&on_disk(data)[..], &[FOR_EVER], backend].concat()).await
}

/// Unpacks the data directories of the nodes with these ids.
fn unpack_nodes<'a>(folder: &Path, ids: &[&'a str]) -> Vec<(&'a str, TempDir)> {
    ids.iter().map(|id| (*id, unpack(&folder.join(format!("{id}.tar.gz"))))).collect()
}

/// Starts a node on each of these directories, and waits only until they all see each other, as an operator would.
async fn start_cluster(copies: &[(&str, TempDir)]) -> Vec<TestNode> {
    let start = async |(id, copy): &(&str, TempDir), seed: &str| {
        let data = copy.path().join("data");
        TestNode::named(id, "released", seed, &[&on_disk(&data)[..], &[FOR_EVER, SECRET]].concat()).await
    };
    let mut nodes = vec![start(&copies[0], "").await];
    let seed = nodes[0].gossip().to_string();
    nodes.extend(join_all(copies[1..].iter().map(|copy| start(copy, &seed))).await);
    all_meet(&nodes).await;
    nodes
}

/// The folders in `tests/stored` that have this file.
pub fn folders_with(file: &str) -> Vec<PathBuf> {
    let entries = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").read_dir().unwrap();
    let folders: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.join(file).exists()).collect();
    assert!(!folders.is_empty());
    folders
}

fn unzip(file: &Path) -> Vec<u8> {
    let output = Command::new("gzip").arg("-dc").arg(file).output().unwrap();
    assert!(output.status.success());
    output.stdout
}

fn unpack(archive: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(copy.path()).status();
    assert!(unpacked.unwrap().success());
    copy
}

fn expected_in(folder: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap()
}

fn blob(number: u64, size: u64) -> Vec<u8> {
    [&u32::try_from(number).unwrap().to_be_bytes()[..], &vec![b'x'; usize::try_from(size).unwrap()]].concat()
}

fn key(seed: &Value) -> SigningKey {
    SigningKey::from_seed(&hex::decode(text(seed)).unwrap().try_into().unwrap()).unwrap()
}

fn integer<T: TryFrom<u64, Error: std::fmt::Debug>>(value: &Value) -> T {
    value.as_u64().unwrap().try_into().unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}
