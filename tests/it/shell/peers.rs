//! Messages from and to a libp2p peer.

use libp2p::identity::Keypair;
use waystation::crypto::identity::Identity;
use waystation::wire::blob::{self, Chunk, Sealer};

use super::Shell;
use crate::p2p::mailbox::open;
use crate::support::p2p::{P2P, relay, relay_id};
use crate::support::peer::TestPeer;

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_id_is_enough_to_write_to_an_offline_peer_and_to_get_its_answer() {
    let (node, shell) = Shell::at_new_node(P2P).await;
    let peer = TestPeer::with_key(Keypair::ed25519_from_bytes([7; 32]).unwrap());
    shell.succeeds(&format!("echo ping | waystation send --key bob.key {}", peer.id)).await;

    peer.dial(&relay(&node), relay_id(&node)).await.unwrap();
    let (mut mailbox, identity) = (open(&peer, &node).await, Identity::from_seed([7; 32]).unwrap());
    let (bob, question) = blob::open(&identity, &mailbox.backlog().await.0[0]).unwrap();
    assert_eq!(question.data, "ping\n");
    let answer = Sealer::new(&identity, bob).unwrap().seal(&Chunk { data: "pong\n".into(), ..question });
    mailbox.store("answer", &bob.to_string(), &answer).await;
    assert_eq!(shell.succeeds(&format!("waystation receive --key bob.key --from {}", peer.id)).await, "pong\n");

    let other = Keypair::generate_secp256k1().public().to_peer_id();
    shell.fails(&format!("echo ping | waystation send --key bob.key {other}"), 64, "begins with 12D3KooW").await;
}
