//! Where the relay's key comes from, and when its peer id changes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use libp2p::PeerId;
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use prost::Message;
use waystation::config::Config;

use crate::support::admin::printed;
use crate::support::cluster::SECRET;
use crate::support::p2p::{relay, relay_by, relay_id, reserved, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, on_disk};

/// libp2p's message `PrivateKey`. Its type 0 is RSA.
#[derive(Message)]
struct PrivateKey {
    #[prost(int32, required, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// An RSA key as go-libp2p stores it.
fn rsa_key() -> Vec<u8> {
    let pkcs8 = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_der();
    // PKCS #8 has 26 bytes before a PKCS #1 key of this size.
    PrivateKey { kind: 0, data: pkcs8[26..].to_vec() }.encode_to_vec()
}

fn id_of(key: &[u8]) -> PeerId {
    Keypair::from_protobuf_encoding(key).unwrap().public().to_peer_id()
}

/// The peer id of a node that is started with these settings.
async fn id_with(settings: &[(&str, &str)]) -> PeerId {
    let node = TestNode::start(&with(settings)).await;
    let id = relay_id(&node);
    node.stop().await;
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_keeps_its_id_with_any_kind_of_key() {
    let [secp256k1, ecdsa] =
        [Keypair::generate_secp256k1(), Keypair::generate_ecdsa()].map(|key| key.to_protobuf_encoding().unwrap());
    // A file named `keypair` is the Dusk relay's key, which the node copies to `p2p_keypair`.
    for (key, file) in
        [(rsa_key(), "p2p_keypair"), (rsa_key(), "keypair"), (secp256k1, "p2p_keypair"), (ecdsa, "keypair")]
    {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(file), &key).unwrap();
        let node = TestNode::start(&with(&on_disk(dir.path()))).await;
        assert_eq!(relay_id(&node), id_of(&key));
        assert_eq!(std::fs::read(dir.path().join("p2p_keypair")).unwrap(), key);
        let (target, source) = (reserved(&node).await, TestPeer::start());
        source.dial_through(&relay_by(&node, |part| *part == Protocol::QuicV1), target.id).await.unwrap();
        assert!(source.echoed(target.id, 1000).await, "{}", relay(&node));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_takes_the_id_of_an_existing_relay_whatever_the_cluster_secret() {
    let (first, kubo) = (tempfile::tempdir().unwrap(), rsa_key());
    let known = id_with(&on_disk(first.path())).await;
    let file = first.path().join("p2p_keypair");
    let key = ("RELAY_P2P_KEY_FILE", file.to_str().unwrap());
    assert_eq!(id_with(&[key, SECRET]).await, known);
    assert_eq!(id_with(&[key, ("RELAY_CLUSTER_SECRET", "the secret that replaces the first")]).await, known);
    assert_eq!(id_with(&[("RELAY_P2P_KEY", &STANDARD.encode(&kubo))]).await, id_of(&kubo));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_given_key_is_in_the_backup_and_the_nodes_own_key_stays() {
    let (dir, key) = (tempfile::tempdir().unwrap(), "07".repeat(32));
    let disk = on_disk(dir.path());
    let own = id_with(&disk).await;
    let node = TestNode::start(&with(&[disk[0], disk[1], ("RELAY_P2P_KEY", &key)])).await;
    let given = Keypair::ed25519_from_bytes([7; 32]).unwrap().public().to_peer_id();
    assert_eq!(relay_id(&node), given);
    printed(node.node().admin, &["backup", "one"]).await;
    node.stop().await;
    let backup = dir.path().join("backups/one");
    assert_eq!(id_with(&on_disk(&backup)).await, given, "the setting was left behind");
    std::fs::remove_file(dir.path().join("given_p2p_keypair")).unwrap();
    assert_eq!(id_with(&disk).await, own);
}

#[test]
fn a_key_is_checked_with_the_configuration_and_never_shown() {
    let (key, file) = ("07".repeat(32), tempfile::NamedTempFile::new().unwrap());
    let config = Config::from_pairs([("RELAY_P2P_KEY", key.as_str())]).unwrap();
    assert!(config.shown["RELAY_P2P_KEY"].hidden);
    let from_file = [("RELAY_P2P_KEY_FILE", file.path().to_str().unwrap())];
    std::fs::write(file.path(), format!("\u{feff}\"{key}\"\r\n")).unwrap();
    assert_eq!(Config::from_pairs(from_file).unwrap().p2p_key.unwrap().id(), config.p2p_key.unwrap().id());
    std::fs::write(file.path(), &key[2..]).unwrap();
    for pairs in [from_file, [("RELAY_P2P_KEY", &key[2..])]] {
        let error = Config::from_pairs(pairs).unwrap_err().to_string();
        assert!(error.contains("32 random bytes") && !error.contains("070707"), "{error}");
    }
}
