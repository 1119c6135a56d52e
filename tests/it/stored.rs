//! A data folder that a released version wrote opens whole, and moves whole into a database: see
//! `tests/stored/README.md`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use waystation::security::ed25519::SigningKey;

use crate::postgres::database::Database;
use crate::support::mailbox::proof_by;
use crate::support::vault::registration_by;
use crate::support::{TestMailbox, TestNode, TestVault, get, on_disk};

/// Keeps blobs of any age.
const FOR_EVER: (&str, &str) = ("RELAY_BLOB_TTL_SECS", "3153600000");

fn key(seed: &Value) -> SigningKey {
    SigningKey::from_seed(&hex::decode(seed.as_str().unwrap()).unwrap().try_into().unwrap()).unwrap()
}

/// The folders of all released formats.
fn formats() -> Vec<PathBuf> {
    let entries = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored").read_dir().unwrap();
    let folders: Vec<_> = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    assert!(!folders.is_empty());
    folders
}

#[tokio::test]
async fn the_data_of_every_released_format_can_be_read() {
    for folder in formats() {
        open(&folder, &[]).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_data_of_every_released_format_moves_into_a_database() {
    for folder in formats() {
        open(&folder, &Database::new().await.settings()).await;
    }
}

async fn open(folder: &Path, backend: &[(&str, &str)]) {
    let expected: Value = serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap();
    let copy = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar").arg("-xzf").arg(folder.join("data.tar.gz")).arg("-C").arg(copy.path()).status();
    assert!(unpacked.unwrap().success());
    let data = copy.path().join("data");
    let settings = [&on_disk(&data)[..], &[FOR_EVER], backend].concat();
    let node = TestNode::named("released-node", "released", "", &settings).await;

    assert_eq!(get(node.public, "/pubkey").await.text, expected["pubkey"]);
    for (mailbox, blobs) in expected["boxes"].as_object().unwrap() {
        let (count, size) = (blobs[0].as_u64().unwrap(), blobs[1].as_u64().unwrap());
        let mut client = TestMailbox::plain(node.public, mailbox).await;
        for number in 0..u32::try_from(count).unwrap() {
            let blob = [&number.to_be_bytes()[..], &vec![b'x'; usize::try_from(size).unwrap()]].concat();
            client.expect_blob(&blob).await;
        }
        client.settle().await;
    }
    let mut owner = TestMailbox::with(node.public, &proof_by(&key(&expected["owned"]))).await;
    owner.expect_type("EncryptedUpdate").await;
    owner.settle().await;

    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let device = &expected["device"];
    let mut second = TestMailbox::device(node.public, &text(&device[0]), &text(&device[2])).await;
    second.expect_type("DeviceSyncMessage").await;
    let mut done = TestMailbox::plain(node.public, &text(&expected["done"][0])).await;
    done.settle().await;

    let mut stranger = TestVault::connect(node.public).await;
    let vault = "vault_released";
    stranger.send_frame("register", registration_by(vault, &SigningKey::from_seed(&[9; 32]).unwrap())).await;
    stranger.expect("error").await;
    let mut vault_of_old = TestVault::connect(node.public).await;
    vault_of_old.send_frame("register", registration_by(vault, &key(&expected["vault"]))).await;
    assert_eq!(vault_of_old.expect("ack").await, json!({"vault_id": vault, "registered": true}));
}
