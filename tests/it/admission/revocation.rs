//! Sessions end with the key that admitted them, and no others do.

use std::fs;

use serde_json::json;

use super::keys::{AUDIENCE, jwk_set, node_with_key_server, token_of};
use super::{SECRET, call, expect_close, mailbox, signed_with, socket, token, verdict};
use crate::p2p::mailbox::open;
use crate::support::metrics::counter_is;
use crate::support::p2p::{relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::{SEED, TestNode, VAULT, http, id, registration};

const NEW: &str = "the next secret of the application, as long";

/// Starts a node that accepts both secrets, of which the old one is the secondary. Dropping the second file deletes it.
async fn rotating(more: &[(&str, &str)]) -> (TestNode, [tempfile::NamedTempFile; 2]) {
    let files = [NEW, SECRET.1].map(|secret| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, secret).unwrap();
        file
    });
    let [first, second] = files.each_ref().map(|file| file.path().to_str().unwrap());
    let settings = [("RELAY_AUTH_SECRET_FILE", first), ("RELAY_AUTH_SECONDARY_SECRET_FILE", second)];
    let node = TestNode::start(&[&settings, more].concat()).await;
    (node, files)
}

async fn post(node: &TestNode, peer: &TestPeer, token: &str) {
    call(node.public, "POST", &format!("/v1/peers/{}", peer.id), token).await.expect(200);
}

#[tokio::test]
async fn sockets_and_polls_end_with_a_deleted_secret_unless_they_have_a_newer_token() {
    let (node, [_first, second]) = rotating(&[]).await;
    let (old, new) = (token("first"), signed_with(NEW, json!({})));
    let (mut idle, mut agent) = (mailbox(node.public, &old, 1).await, socket(node.public, "/ws-client", &old).await);
    let mut staying = [mailbox(node.public, &new, 2).await, mailbox(node.public, &old, 3).await];
    staying[1].socket.send_raw(format!("Bearer {new}")).await;
    let online = http(node.public, "POST", &format!("/v1/mobile/vaults/{VAULT}/online?access_token={old}"));
    online.json(&registration(VAULT, SEED)).send().await.expect(200);
    let mut body = registration(VAULT, SEED);
    body["timeout_ms"] = json!(60_000);
    let poll = http(node.public, "POST", &format!("/relay/poll?access_token={old}")).json(&body).send();
    let delete = async {
        // These are four sockets, a renewal and two requests.
        counter_is(|| node.node().metrics.edge.admitted.get(), 7).await;
        drop(second);
    };
    assert_eq!(tokio::join!(poll, delete).0.expect(401)["reason"], "token_expired");
    expect_close(&mut idle.socket, 4401, "token_expired").await;
    expect_close(&mut agent, 4401, "token_expired").await;
    assert_eq!(verdict(node.public, &old).await, "token_signature");
    for (number, client) in staying.iter_mut().enumerate() {
        client.store(&number.to_string(), &id('b'), b"x").await;
    }
}

#[tokio::test]
async fn a_node_whose_only_secret_is_deleted_admits_nobody() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, SECRET.1).unwrap();
    let node = TestNode::start(&[("RELAY_AUTH_SECRET_FILE", file.path().to_str().unwrap())]).await;
    let mut client = mailbox(node.public, &token("first"), 1).await;
    drop(file);
    expect_close(&mut client.socket, 4401, "token_expired").await;
    // HMAC pads its key with zeros, so this token is signed with the empty secret.
    assert_eq!(verdict(node.public, &signed_with("\0", json!({}))).await, "token_signature");
    assert_eq!(verdict(node.public, "").await, "token_missing");
}

#[tokio::test]
async fn a_socket_ends_with_its_public_key_in_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, jwk_set(&[1, 2])).unwrap();
    let node = TestNode::start(&[("RELAY_AUTH_JWKS", file.path().to_str().unwrap()), AUDIENCE]).await;
    let (mut first, mut second) =
        (mailbox(node.public, &token_of(1), 1).await, mailbox(node.public, &token_of(2), 2).await);
    fs::write(&file, jwk_set(&[3, 2])).unwrap();
    expect_close(&mut first.socket, 4401, "token_expired").await;
    second.store("m", &id('b'), b"x").await;
}

#[tokio::test]
async fn a_socket_ends_with_its_public_key_at_a_provider() {
    let (node, mut server) = node_with_key_server().await;
    server.next().await.answer(200, &[], jwk_set(&[1, 2]));
    let (mut first, mut second) =
        (mailbox(node.public, &token_of(1), 1).await, mailbox(node.public, &token_of(2), 2).await);
    let (new, rotate) = (token_of(3), async { server.next().await.answer(200, &[], jwk_set(&[2, 3])) });
    assert_eq!(tokio::join!(verdict(node.public, &new), rotate).0, "Stored");
    expect_close(&mut first.socket, 4401, "token_expired").await;
    second.store("m", &id('b'), b"x").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_is_disconnected_with_its_key_and_its_pass_admits_it_no_more() {
    let (node, [_first, second]) = rotating(&with(&[("RELAY_AUTH_SERVICES", "all")])).await;
    let [ended, renewed] = [(); 2].map(|()| TestPeer::start());
    for peer in [&ended, &renewed] {
        post(&node, peer, &token("first")).await;
        peer.reserve(&relay(&node)).await.unwrap();
    }
    post(&node, &renewed, &signed_with(NEW, json!({}))).await;
    drop(second);
    let metrics = &node.node().metrics.p2p;
    counter_is(|| (metrics.connections.get(), metrics.reservations.get()), (1, 1)).await;
    ended.start_again().reserve(&relay(&node)).await.unwrap_err();
    renewed.register(relay_id(&node), "room", None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_mailbox_stream_of_a_peer_ends_with_its_key_where_libp2p_is_open() {
    let (node, [_first, second]) = rotating(&with(&[("RELAY_AUTH_SERVICES", "mailbox")])).await;
    let peer = TestPeer::start();
    post(&node, &peer, &token("first")).await;
    peer.dial(&relay(&node), relay_id(&node)).await.unwrap();
    let mut client = open(&peer, &node).await;
    client.backlog().await;
    drop(second);
    assert_eq!(client.next().await.payload["reason"], "token_expired");
}
