//! The public key of the relay for Noise.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use waystation::crypto::noise::StaticKey;

use crate::support::cluster::SECRET;
use crate::support::{TestNode, get, on_disk};

fn key() -> (StaticKey, String) {
    let key = StaticKey::from_private([7; 32]).unwrap();
    let text = URL_SAFE_NO_PAD.encode(key.to_bytes());
    (key, text)
}

#[tokio::test]
async fn clients_get_the_configured_key() {
    let (key, text) = key();
    let node = TestNode::start(&[("RELAY_NOISE_STATIC_KEY", &text)]).await;
    let reply = get(node.public, "/pubkey").await;
    assert_eq!((reply.status.as_u16(), reply.header("content-type")), (200, "text/plain; charset=utf-8"));
    assert_eq!((reply.text.len(), reply.text), (43, key.public_text()));
}

#[tokio::test]
async fn the_key_is_shared_by_the_cluster_or_kept_on_disk() {
    let nodes = TestNode::cluster(2, &[SECRET]).await;
    assert_eq!(get(nodes[0].public, "/pubkey").await.text, get(nodes[1].public, "/pubkey").await.text);

    let dir = tempfile::tempdir().unwrap();
    let mut keys = Vec::new();
    for _ in 0..2 {
        let node = TestNode::start(&on_disk(dir.path())).await;
        keys.push(get(node.public, "/pubkey").await.text);
        node.stop().await;
    }
    assert_eq!((keys[0].len(), &keys[0]), (43, &keys[1]));
    assert!(dir.path().join("relay_noise_key.bin").exists());
}
