//! The claim `waystation_limits` replaces the limits of its subject, on every way in.

use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::peers::guarded;
use super::{SECRET, call, check, expect_close, mailbox, signed_with, socket, token, verdict};
use crate::support::admin::printed;
use crate::support::application::{Application, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::proof;
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{relay, relay_id};
use crate::support::peer::TestPeer;
use crate::support::process::waystation;
use crate::support::turn::{TurnClient, TurnPorts};
use crate::support::{TestNode, VAULT, envelope, id};

fn plan(subject: &str, limits: Value) -> String {
    signed_with(SECRET.1, json!({"sub": subject, "waystation_limits": limits}))
}

#[tokio::test]
async fn a_backend_posts_to_a_thousand_users_while_an_ordinary_user_is_limited() {
    let node = TestNode::start(&[SECRET, ("RELAY_SUBJECT_RATE_LIMIT", "2"), ("RELAY_RATE_LIMIT", "2")]).await;
    let limits = "requests_per_minute=1000,messages_per_minute=1_000";
    let signed = waystation(&["token", "--subject", "backend", "--limits", limits]).envs([SECRET]).output().await;
    let backend = String::from_utf8(signed.unwrap().stdout).unwrap();
    check(&[SECRET], &backend, &["admitted", "requests_per_minute=1000,messages_per_minute=1000"]).await;
    let (address, backend) = (node.public, backend.trim());
    let post = |user: u32| async move { call(address, "POST", &format!("/v1/mailboxes/{user:064x}"), backend).await };
    let replies: Vec<_> = stream::iter(0..1000).map(post).buffered(8).collect().await;
    assert_eq!(replies.iter().filter(|reply| reply.status == 201).count(), 1000);
    for expected in ["Stored", "Stored", "subject_rate"] {
        assert_eq!(verdict(address, &token("ordinary")).await, expected);
    }
}

#[tokio::test]
async fn lower_limits_hold_for_requests_polls_messages_vaults_and_connections() {
    let node = TestNode::start(&[SECRET]).await;
    let poller = plan("poller", json!({"requests_per_minute": 1}));
    assert_eq!(verdict(node.public, &poller).await, "Stored");
    assert_eq!(call(node.public, "POST", "/relay/poll", &poller).await.expect(429)["reason"], "subject_rate");

    let free = plan("free", json!({"messages_per_minute": 1, "connections": 2}));
    let mut client = mailbox(node.public, &free, 1).await;
    client.store("1", &id('b'), b"x").await;
    client.is_refused(&update(&id('b')), b"x", "rate_limited").await;
    assert_eq!(verdict(node.public, &free).await, "rate_limited");
    let mut agent = socket(node.public, "/ws-client", &free).await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    assert_eq!(agent.expect("error").await["code"], "RELAY_RATE_LIMITED");
    expect_close(&mut socket(node.public, "/", &free).await, 4429, "subject_connections").await;
}

#[tokio::test]
async fn higher_limits_replace_those_of_the_subject_the_key_and_the_connection() {
    let low = ["RELAY_SUBJECT_MESSAGE_RATE_LIMIT", "RELAY_RATE_LIMIT", "RELAY_CONNECTION_RATE_LIMIT"];
    let more = [SECRET, ("RELAY_SUBJECT_MAX_CONNECTIONS", "1"), ("RELAY_SUBJECT_MAX_STORAGE_BYTES", "1000")];
    let node = TestNode::start(&[&low.map(|name| (name, "2"))[..], &more].concat()).await;
    let paid = plan("paid", json!({"messages_per_minute": 50, "connections": 2, "storage_bytes": "1MB"}));
    let _first = mailbox(node.public, &paid, 1).await;
    let mut client = Application::attempt_on(socket(node.public, "/", &paid).await, proof(2)).await;
    let told = client.expect("HandshakeAck").await.payload["limits"].take();
    assert_eq!([&told["messages_per_minute"], &told["attachment_bytes"]], [50, 1_000_000]);
    client.expect("CaughtUp").await;
    for number in 0..50 {
        client.store(&number.to_string(), &id('b'), &[0; 1000]).await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_renewed_token_changes_the_limits_of_its_connection() {
    let node = TestNode::start(&[SECRET]).await;
    let free = plan("ann", json!({"storage_bytes": 2000, "messages_per_minute": 2}));
    let mut client = mailbox(node.public, &free, 1).await;
    client.store("1", &id('b'), &[0; 1000]).await;
    client.is_refused(&update(&id('b')), &[0; 1000], "subject_quota").await;
    client.is_refused(&update(&id('b')), b"x", "rate_limited").await;
    client.socket.send_raw(format!("Bearer {}", plan("ann", json!({"messages_per_minute": 100_000_000})))).await;
    client.store("2", &id('b'), &[0; 1000]).await;

    let mut second = mailbox(node.public, &token("ann"), 2).await;
    second.socket.send_raw(format!("Bearer {}", plan("ann", json!({"connections": 1})))).await;
    expect_close(&mut second.socket, 4429, "subject_connections").await;
    client.socket.send_raw(format!("Bearer {}", plan("ann", json!({"connections": 0})))).await;
    expect_close(&mut client.socket, 4401, "token_limits").await;
}

#[tokio::test]
async fn a_large_quota_leaves_the_end_of_the_store_to_others() {
    let node = TestNode::start(&[SECRET, ("RELAY_MAX_STORAGE_BYTES", "1MiB")]).await;
    let mut client = mailbox(node.public, &plan("paid", json!({"storage_bytes": "1TB"})), 1).await;
    client.store("1", &id('b'), &[0; 900_000]).await;
    client.is_refused(&update(&id('b')), &[0; 100_000], "node_full").await;
    mailbox(node.public, &token("other"), 2).await.store("1", &id('b'), &[0; 100_000]).await;
}

#[tokio::test]
async fn an_invalid_claim_is_refused_with_its_cause() {
    let node = TestNode::start(&[SECRET]).await;
    for (claim, cause) in [
        (json!(5), "5 is not an object"),
        (json!("gold"), "\"gold\" is not NAME=VALUE"),
        (json!({"storage": 5}), "there is no limit \"storage\""),
        (json!({"storage_bytes": 0}), "storage_bytes is 0"),
        (json!({"connections": -1}), "connections is -1"),
        (json!({"connections": 1.5}), "connections is 1.5"),
        (json!({"messages_per_minute": 1_u64 << 32}), "from 1 to 100000000"),
    ] {
        let token = plan("ann", claim);
        assert_eq!(verdict(node.public, &token).await, "token_limits");
        check(&[SECRET], &token, &["token_limits", cause]).await;
    }
    for claim in [json!({}), json!({"connections": null, "storage_bytes": 1e9}), json!("connections=5")] {
        assert_eq!(verdict(node.public, &plan("ann", claim)).await, "Stored");
    }
    let refused = waystation(&["token", "--subject", "ann", "--limits", "connections=0"]).envs([SECRET]).output().await;
    assert!(String::from_utf8_lossy(&refused.unwrap().stderr).contains("connections is 0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_has_the_limits_of_the_posted_token_at_every_node() {
    let nodes = TestNode::cluster(2, &guarded(&[("RELAY_SUBJECT_MAX_CONNECTIONS", "1")])).await;
    let (node, peers) = (&nodes[1], [(); 3].map(|()| TestPeer::start()));
    let paid = plan("ann", json!({"connections": 2, "storage_bytes": 2000, "turn_allocations": 3}));
    for peer in &peers {
        call(nodes[0].public, "POST", &format!("/v1/peers/{}", peer.id), &paid).await.expect(200);
    }
    for peer in &peers[..2] {
        peer.reserve(&relay(node)).await.unwrap();
    }
    let _ = peers[2].dial(&relay(node), relay_id(node)).await;
    counter_is(|| count(&node.node().metrics.p2p.connections_refused, "subject_connections"), 1).await;
    let credentials = peers[0].turn_credentials(relay_id(node), "x").await.unwrap();
    assert!(credentials.username.ends_with(";turn_allocations=3"));
    let mut client = crate::p2p::mailbox::open(&peers[0], node).await;
    client.backlog().await;
    client.is_refused(&update(&id('b')), &[0; 2000], "subject_quota").await;
}

#[tokio::test]
async fn turn_credentials_carry_the_limits_of_their_token_and_end_with_a_block() {
    let ports = TurnPorts::new();
    let node = TestNode::start(&ports.with(&[SECRET, ("RELAY_TURN_USER_MAX_ALLOCATIONS", "1")])).await;
    let mut clients = Vec::new();
    let mut allocate = async |token: &str| {
        let server = call(node.public, "GET", "/v1/turn-credentials", token).await.expect(200)["iceServers"][0].take();
        let [username, password] = ["username", "credential"].map(|name| server[name].as_str().unwrap());
        let mut client = TurnClient::with(ports.clients, username, password).await;
        let refusal = client.allocate().await.err();
        clients.push(client);
        refusal
    };
    let paid = plan("ann", json!({"turn_allocations": 2}));
    for (token, refusal) in [(&token("ann"), None), (&token("ann"), Some(486)), (&paid, None), (&paid, Some(486))] {
        assert_eq!(allocate(token).await, refusal);
    }
    printed(node.node().admin, &["block", "--subject", "ann"]).await;
    assert_eq!(clients[3].allocate().await, Err(403));
}
