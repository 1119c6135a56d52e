//! Session mode, for vaults and agents without signatures.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use waystation::observe::metrics::EdgeMetrics;

use crate::admission::{SECRET, token};
use crate::support::metrics::count;
use crate::support::{LONG_TIMEOUT, Socket, TestAgent, TestNode, TestVault, get, http, until, within};

/// A vault that registers `name` on `path` without a key.
async fn vault_at(address: SocketAddr, path: &str, name: &str) -> Socket {
    let mut vault = Socket::open(address, path, None).await.unwrap();
    vault.send(&json!({"type": "register", "vault_id": name})).await;
    assert_eq!(vault.next().await, json!({"type": "registered", "vault_id": name}));
    vault
}

/// An agent on `path` that has asked to pair with `name`.
async fn agent_at(address: SocketAddr, path: &str, name: &str) -> Socket {
    let mut agent = Socket::open(address, path, None).await.unwrap();
    pair(&mut agent, name).await;
    agent
}

async fn pair(agent: &mut Socket, name: &str) {
    agent.send(&json!({"type": "pair", "vault_id": name, "token": "tök\"en"})).await;
}

/// The vault accepts the next pair; returns the session's id.
async fn accept(vault: &mut Socket, name: &str) -> Value {
    let mut shown = vault.next().await;
    let session = shown["session_id"].take();
    assert_eq!(shown, json!({"type": "pair", "session_id": null, "vault_id": name, "token": "tök\"en"}));
    assert_eq!(session.as_str().unwrap().len(), 32);
    vault.send(&json!({"type": "pair_accept", "session_id": session})).await;
    session
}

/// A vault at the first address and an agent at the second, paired.
async fn paired(vault_at_node: SocketAddr, agent_at_node: SocketAddr, name: &str) -> (Socket, Socket, Value) {
    let mut vault = vault_at(vault_at_node, "/ws", name).await;
    let mut agent = agent_at(agent_at_node, "/ws-client", name).await;
    let session = accept(&mut vault, name).await;
    assert_eq!(agent.next().await, json!({"type": "paired", "session_id": session, "vault_id": name}));
    (vault, agent, session)
}

async fn exchange_messages(vault: &mut Socket, agent: &mut Socket, session: &Value) {
    for payload in [json!("sealed"), json!({"a": [1.5, null]}), json!(0)] {
        let message = json!({"type": "message", "session_id": session, "payload": payload});
        agent.send(&json!({"type": "message", "payload": payload})).await;
        assert_eq!(vault.next().await, message);
        vault.send(&message).await;
        assert_eq!(agent.next().await, message);
    }
}

async fn expect_error(socket: &mut Socket, code: &str) -> Value {
    let error = socket.next().await;
    assert_eq!((&error["type"], &error["code"]), (&json!("error"), &json!(code)), "{error}");
    error
}

async fn expect_closed(socket: &mut Socket, session: &Value, reason: &str) {
    assert_eq!(socket.next().await, json!({"type": "closed", "session_id": session, "reason": reason}));
}

#[tokio::test]
async fn paired_sides_exchange_messages_on_all_paths_and_nodes() {
    let nodes = TestNode::cluster(2, &[]).await;
    for (at, (vault_node, agent_node, vault_path, agent_path)) in
        [(0, 0, "/ws", "/ws-client"), (0, 1, "/ws", "/"), (1, 0, "/", "/ws-client"), (1, 1, "/", "/")]
            .iter()
            .enumerate()
    {
        let name = format!("vault \"{at}\"");
        let mut vault = vault_at(nodes[*vault_node].public, vault_path, &name).await;
        let mut agent = agent_at(nodes[*agent_node].public, agent_path, &name).await;
        let session = accept(&mut vault, &name).await;
        assert_eq!(agent.next().await, json!({"type": "paired", "session_id": session, "vault_id": name}));
        exchange_messages(&mut vault, &mut agent, &session).await;
    }
}

#[tokio::test]
async fn payloads_are_forwarded_unchanged_and_in_order() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (mut vault, mut agent, session) = paired(nodes[0].public, nodes[1].public, "v").await;
    let session = session.as_str().unwrap();
    for number in 0..500 {
        let payload = format!(r#"{{ "n" : {number}.0, "u": "\u00e9" }}"#);
        agent.send_raw(format!(r#"{{"type":"message","payload":{payload},"session_id":"{session}"}}"#)).await;
    }
    for number in 0..500 {
        assert_eq!(vault.next().await["payload"]["n"], f64::from(number));
    }
    agent.send_raw(r#"{"type":"message","payload": 1.50 }"#.to_owned()).await;
    let spelled = format!(r#"{{"type":"message","session_id":"{session}","payload":1.50}}"#);
    assert_eq!(vault.next_text().await, spelled);
}

#[tokio::test]
async fn either_side_ends_a_session_by_a_close_message_or_by_disconnecting() {
    let nodes = TestNode::cluster(2, &[]).await;
    let (a, b) = (nodes[0].public, nodes[1].public);
    let (mut vault, mut agent, session) = paired(a, b, "v").await;
    agent.send(&json!({"type": "close"})).await;
    expect_closed(&mut vault, &session, "closed by the agent").await;

    pair(&mut agent, "v").await;
    let session = accept(&mut vault, "v").await;
    assert_eq!(agent.next().await["type"], "paired");
    vault.send(&json!({"type": "close", "session_id": session})).await;
    expect_closed(&mut agent, &session, "closed by the vault").await;

    pair(&mut agent, "v").await;
    let session = accept(&mut vault, "v").await;
    assert_eq!(agent.next().await["type"], "paired");
    drop(agent);
    expect_closed(&mut vault, &session, "the agent has disconnected").await;

    let mut agent = agent_at(b, "/", "v").await;
    let session = accept(&mut vault, "v").await;
    assert_eq!(agent.next().await["type"], "paired");
    drop(vault);
    expect_closed(&mut agent, &session, "the vault has disconnected").await;
    until("no session is left", || nodes[1].node().metrics.vault.sessions.get() == 0).await;
    pair(&mut agent, "v").await;
    expect_error(&mut agent, "RELAY_VAULT_NOT_CONNECTED").await;
}

#[tokio::test]
async fn a_vault_may_refuse_a_pair_with_or_without_a_reason() {
    let node = TestNode::start(&[]).await;
    let mut vault = vault_at(node.public, "/ws", "v").await;
    let mut agent = agent_at(node.public, "/ws-client", "v").await;
    for (reason, message) in [(json!("bad token"), "bad token"), (json!(null), "The vault refused the pair")] {
        let session = vault.next().await["session_id"].take();
        vault.send(&json!({"type": "pair_refuse", "session_id": session, "reason": reason})).await;
        let error = expect_error(&mut agent, "RELAY_PAIR_REFUSED").await;
        assert_eq!((&error["message"], &error["vault_id"]), (&json!(message), &json!("v")));
        pair(&mut agent, "v").await;
    }
}

#[tokio::test]
async fn a_session_accepts_messages_of_its_two_sides_only() {
    let node = TestNode::start(&[]).await;
    let (mut vault, mut agent, session) = paired(node.public, node.public, "v").await;
    let mut other_vault = vault_at(node.public, "/ws", "w").await;
    let mut other_agent = agent_at(node.public, "/ws-client", "w").await;
    accept(&mut other_vault, "w").await;
    assert_eq!(other_agent.next().await["type"], "paired");
    for kind in ["message", "close", "pair_accept", "pair_refuse"] {
        other_vault.send(&json!({"type": kind, "session_id": session, "payload": "forged"})).await;
        expect_error(&mut other_vault, "RELAY_SESSION_NOT_FOUND").await;
    }
    for kind in ["message", "close"] {
        other_agent.send(&json!({"type": kind, "session_id": session, "payload": "forged"})).await;
        expect_error(&mut other_agent, "RELAY_SESSION_NOT_FOUND").await;
    }
    exchange_messages(&mut vault, &mut agent, &session).await;
}

#[tokio::test]
async fn a_name_that_a_key_owns_is_refused_on_all_nodes() {
    let nodes = TestNode::cluster(3, &[]).await;
    let mut owner = TestVault::registered(nodes[0].public, "v", 7).await;
    for node in &nodes {
        let mut stranger = Socket::open(node.public, "/ws", None).await.unwrap();
        stranger.send(&json!({"type": "register", "vault_id": "v"})).await;
        expect_error(&mut stranger, "RELAY_UNAUTHORIZED").await;
        let mut agent = agent_at(node.public, "/ws-client", "v").await;
        expect_error(&mut agent, "RELAY_UNAUTHORIZED").await;
    }
    let mut agent = TestAgent::connect(nodes[2].public).await;
    agent.ask("v", "req_1").await;
    owner.expect_request("req_1").await;
}

#[tokio::test]
async fn binding_a_name_to_a_key_ends_sessions_without_one_on_all_nodes() {
    let nodes = TestNode::cluster(3, &[]).await;
    let (mut vault, mut agent, session) = paired(nodes[0].public, nodes[1].public, "v").await;
    let mut owner = TestVault::registered(nodes[2].public, "v", 7).await;
    expect_closed(&mut vault, &session, "vault_id belongs to a key").await;
    expect_error(&mut vault, "RELAY_UNAUTHORIZED").await;
    expect_closed(&mut agent, &session, "the vault has disconnected").await;
    pair(&mut agent, "v").await;
    expect_error(&mut agent, "RELAY_UNAUTHORIZED").await;
    owner.expect_nothing().await;
}

#[tokio::test]
async fn a_vault_may_register_its_name_again_on_its_socket() {
    let node = TestNode::start(&[]).await;
    let (mut vault, mut agent, session) = paired(node.public, node.public, "v").await;
    vault.send(&json!({"type": "register", "vault_id": "v"})).await;
    assert_eq!(vault.next().await["type"], "registered");
    exchange_messages(&mut vault, &mut agent, &session).await;
}

/// A client that has asked for the name `v`. All clients have the same address, as behind a proxy.
async fn rival_at(address: SocketAddr) -> Socket {
    let mut rival = Socket::open(address, "/ws", None).await.unwrap();
    rival.send(&json!({"type": "register", "vault_id": "v"})).await;
    rival
}

#[tokio::test]
async fn a_vault_that_answers_pings_keeps_its_name() {
    let nodes = TestNode::cluster(2, &[]).await;
    let mut vault = vault_at(nodes[0].public, "/ws", "v").await;
    let others = async {
        for mut rival in [rival_at(nodes[0].public).await, rival_at(nodes[1].public).await] {
            expect_error(&mut rival, "RELAY_UNAUTHORIZED").await;
        }
        agent_at(nodes[1].public, "/ws-client", "v").await
    };
    // The vault answers pings while it waits for the pair.
    let (_, mut agent) = tokio::join!(accept(&mut vault, "v"), others);
    assert_eq!(agent.next().await["type"], "paired");
}

#[tokio::test]
async fn a_vault_whose_old_socket_is_dead_gets_its_name_back() {
    let nodes = TestNode::cluster(2, &[]).await;
    // This client does not read, so it answers no ping.
    let _dead = vault_at(nodes[0].public, "/ws", "v").await;
    let mut vault = rival_at(nodes[1].public).await;
    assert_eq!(vault.next().await["type"], "registered");
    let _agent = agent_at(nodes[0].public, "/ws-client", "v").await;
    accept(&mut vault, "v").await;
}

#[tokio::test]
async fn a_node_that_dies_ends_its_sessions_on_the_others() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    let (mut vault, _agent, session) = paired(nodes[0].public, nodes[1].public, "v").await;
    let (_vault, mut agent, other) = paired(nodes[1].public, nodes[0].public, "w").await;
    nodes.pop().unwrap().kill();
    expect_closed(&mut vault, &session, "the other side's relay node is gone").await;
    expect_closed(&mut agent, &other, "the other side's relay node is gone").await;
}

#[tokio::test]
async fn a_draining_node_closes_its_sockets_and_notifies_the_other_sides() {
    let mut nodes = TestNode::cluster(2, &[]).await;
    let (mut vault, mut agent, session) = paired(nodes[0].public, nodes[1].public, "v").await;
    let (mut other_vault, mut other_agent, other) = paired(nodes[1].public, nodes[0].public, "w").await;
    let draining = tokio::spawn(nodes.pop().unwrap().drain());
    expect_closed(&mut vault, &session, "the agent has disconnected").await;
    expect_closed(&mut other_agent, &other, "the vault has disconnected").await;
    assert_eq!(agent.closed().await, (1012, "service restart".to_owned()));
    assert_eq!(other_vault.closed().await, (1012, "service restart".to_owned()));
    drop((agent, other_vault));
    draining.await.unwrap();
}

#[tokio::test]
async fn session_mode_can_be_disabled() {
    let node = TestNode::start(&[("RELAY_VAULT_SESSION_MODE", "false")]).await;
    let mut vault = Socket::open(node.public, "/ws", None).await.unwrap();
    vault.send(&json!({"type": "register", "vault_id": "v"})).await;
    expect_error(&mut vault, "RELAY_UNAUTHORIZED").await;
    let mut agent = agent_at(node.public, "/ws-client", "v").await;
    expect_error(&mut agent, "RELAY_UNAUTHORIZED").await;
    agent.send(&json!({"type": "message", "payload": 1})).await;
    agent.expect_error("RELAY_INVALID_ENVELOPE", "Unknown message type: message").await;
}

#[tokio::test]
async fn an_idle_agent_is_disconnected_although_it_is_paired_and_its_vault_stays() {
    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_IDLE_TIMEOUT_MS", "2000")]).await;
    let (mut vault, mut agent, session) = paired(node.public, node.public, "v").await;
    assert_eq!(clock.run_until(agent.closed()).await, (1000, "Idle timeout".to_owned()));
    drop(agent);
    expect_closed(&mut vault, &session, "the agent has disconnected").await;
    let mut agent = agent_at(node.public, "/", "v").await;
    accept(&mut vault, "v").await;
    assert_eq!(agent.next().await["type"], "paired");
}

#[tokio::test]
async fn an_agent_that_only_listens_to_its_vault_is_not_idle() {
    let (node, clock) = TestNode::with_stopped_clock(&[("RELAY_IDLE_TIMEOUT_MS", "2000")]).await;
    let (mut vault, mut agent, session) = paired(node.public, node.public, "v").await;
    let message = json!({"type": "message", "session_id": session, "payload": 1});
    let mut idle = Socket::open(node.public, "/", None).await.unwrap();
    for _ in 0..10 {
        vault.send(&message).await;
        assert_eq!(agent.next().await, message);
        clock.pass(Duration::from_millis(500)).await;
    }
    assert_eq!(idle.closed().await, (1000, "Idle timeout".to_owned()));
    agent.send(&json!({"type": "message", "payload": 2})).await;
    assert_eq!(vault.next().await["payload"], 2);
}

/// The counters and gauges that DCP's relay documents for `/metrics` as JSON.
async fn json_metrics(node: &TestNode) -> [u64; 5] {
    let reply = http(node.public, "GET", "/metrics").header("accept", "application/json").send().await;
    let body = reply.expect(200);
    ["total_messages", "errors", "rate_limits_hit", "active_connections", "total_connections"]
        .map(|name| body[name].as_u64().unwrap())
}

#[tokio::test]
async fn the_agents_of_a_vault_share_its_rate_on_all_nodes_and_its_node_counts_the_messages() {
    let nodes = TestNode::cluster(2, &[("RELAY_VAULT_RATE_LIMIT", "1")]).await;
    let (mut vault, mut far, session) = paired(nodes[0].public, nodes[1].public, "v").await;
    let mut near = agent_at(nodes[0].public, "/", "v").await;
    let near_session = accept(&mut vault, "v").await;
    assert_eq!(near.next().await["type"], "paired");
    let message = json!({"type": "message", "payload": 1});
    far.send(&message).await;
    assert_eq!(vault.next().await["payload"], 1);
    for (agent, session) in [(&mut far, &session), (&mut near, &near_session)] {
        agent.send(&message).await;
        let error = expect_error(agent, "RELAY_RATE_LIMITED").await;
        assert!(error["message"].as_str().unwrap().starts_with("Rate limit exceeded for vault v. Try again in "));
        assert_eq!(error["session_id"], *session);
        // The session is still open, and the vault's own messages have no limit.
        vault.send(&json!({"type": "message", "session_id": session, "payload": 2})).await;
        assert_eq!(agent.next().await["payload"], 2);
    }
    let [messages, errors, rate_limits, active, total] = json_metrics(&nodes[0]).await;
    assert_eq!([messages, errors, rate_limits, active], [3, 2, 2, 2]);
    assert!(total >= 2 && get(nodes[0].public, "/metrics").await.text.contains("\ndcp_total_messages 3\n"));
    assert_eq!(json_metrics(&nodes[1]).await[..4], [0, 0, 0, 1]);
    assert_eq!(count(&nodes[0].node().metrics.vault.rate_limited, "vault"), 2);

    let (mut other_vault, mut other_agent, _) = paired(nodes[0].public, nodes[1].public, "w").await;
    other_agent.send(&message).await;
    assert_eq!(other_vault.next().await["payload"], 1);
}

#[tokio::test]
async fn messages_count_against_the_rate_of_the_agents_user() {
    let node = TestNode::start(&[SECRET, ("RELAY_SUBJECT_MESSAGE_RATE_LIMIT", "1")]).await;
    let path = |user| format!("/?access_token={}", token(user));
    let mut vault = vault_at(node.public, &path("vault"), "v").await;
    let mut agent = agent_at(node.public, &path("agent"), "v").await;
    accept(&mut vault, "v").await;
    assert_eq!(agent.next().await["type"], "paired");
    for number in [1, 2] {
        agent.send(&json!({"type": "message", "payload": number})).await;
    }
    assert_eq!(vault.next().await["payload"], 1);
    let error = expect_error(&mut agent, "RELAY_RATE_LIMITED").await;
    assert!(error["message"].as_str().unwrap().contains("your token"), "{error}");
}

#[tokio::test]
async fn a_message_above_the_size_limit_reaches_neither_side() {
    let node = TestNode::start(&[("RELAY_MAX_MESSAGE_SIZE", "4096")]).await;
    for path in ["/", "/ws-client"] {
        let mut vault = vault_at(node.public, "/", path).await;
        let mut agent = agent_at(node.public, path, path).await;
        let session = accept(&mut vault, path).await;
        assert_eq!(agent.next().await["type"], "paired");
        let large = json!({"type": "message", "session_id": session, "payload": "x".repeat(4096)});
        agent.send(&large).await;
        assert_eq!(agent.closed().await.0, 1009);
        drop(agent);
        expect_closed(&mut vault, &session, "the agent has disconnected").await;
        vault.send(&large).await;
        assert_eq!(vault.closed().await.0, 1009);
    }
}

/// Number of [`flood`]'s messages that fit into a queue of 64 MiB, even if its reader's task does not run.
const BELOW_64_MIB: usize = 120;

/// Sends messages of half a mebibyte, which the vault does not read, until `enough` holds, `most` at most. Returns
/// their number.
async fn flood(agent: &mut Socket, most: usize, enough: impl Fn(&EdgeMetrics) -> bool, node: &TestNode) -> usize {
    let block = json!({"type": "message", "payload": "x".repeat(512 << 10)}).to_string();
    let mut sent = 0;
    within(LONG_TIMEOUT, "enough has been sent", async {
        while sent < most && !enough(&node.node().metrics.edge) {
            agent.send_raw(block.clone()).await;
            sent += 1;
        }
    })
    .await;
    until("the queue is long enough", || enough(&node.node().metrics.edge)).await;
    sent
}

#[tokio::test]
async fn a_side_that_does_not_read_is_disconnected_and_the_other_is_notified() {
    let node = TestNode::start(&[]).await;
    let (_deaf, mut agent, session) = paired(node.public, node.public, "v").await;
    flood(&mut agent, usize::MAX, |edge| edge.websockets.get() < 2, &node).await;
    expect_closed(&mut agent, &session, "the vault has disconnected").await;
}

#[tokio::test]
async fn the_queue_of_a_slow_reader_has_the_configured_size() {
    let settings = [("RELAY_SEND_QUEUE_BYTES", "67108864"), ("RELAY_WRITE_TIMEOUT_SECS", "3600")];
    let node = TestNode::start(&settings).await;
    let (mut slow, mut agent, _) = paired(node.public, node.public, "v").await;
    let sent = flood(&mut agent, BELOW_64_MIB, |edge| edge.queued_bytes.get() > 5 << 20, &node).await;
    for _ in 0..sent {
        assert_eq!(slow.next().await["type"], "message");
    }
}

#[tokio::test]
async fn a_reader_that_accepts_no_bytes_is_disconnected_in_time() {
    let settings = [("RELAY_WRITE_TIMEOUT_SECS", "1"), ("RELAY_SEND_QUEUE_BYTES", "67108864")];
    let node = TestNode::start(&settings).await;
    let (_deaf, mut agent, session) = paired(node.public, node.public, "v").await;
    flood(&mut agent, BELOW_64_MIB, |edge| edge.queued_bytes.get() > 1 << 20 || edge.websockets.get() < 2, &node).await;
    expect_closed(&mut agent, &session, "the vault has disconnected").await;
    let overflown = count(&node.node().metrics.edge.closed, "slow_reader");
    assert_eq!(overflown, 0, "there was room for more");
}

#[tokio::test]
async fn heartbeats_are_answered_flat() {
    let node = TestNode::start(&[]).await;
    let (mut vault, mut agent, _) = paired(node.public, node.public, "v").await;
    let mut new = Socket::open(node.public, "/", None).await.unwrap();
    for socket in [&mut vault, &mut agent, &mut new] {
        for kind in ["heartbeat", "ping"] {
            socket.send(&json!({"type": kind})).await;
            let answer = socket.next().await;
            assert_eq!((&answer["type"], answer["payload"].is_null()), (&json!("heartbeat"), true));
            assert!(answer["timestamp"].is_string());
        }
    }
}

#[tokio::test]
async fn invalid_messages_get_an_error_and_have_no_other_effect() {
    let node = TestNode::start(&[]).await;
    let (mut vault, mut agent, session) = paired(node.public, node.public, "v").await;
    for (frame, code) in [
        (json!({"type": "register", "vault_id": ""}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "register", "vault_id": 7}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "register", "vault_id": "x".repeat(257)}), "RELAY_UNAUTHORIZED"),
        (json!({"type": "pair_accept"}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "pair_accept", "session_id": session}), "RELAY_SESSION_NOT_FOUND"),
        (json!({"type": "message", "session_id": "ab", "payload": 1}), "RELAY_INVALID_ENVELOPE"),
    ] {
        vault.send(&frame).await;
        expect_error(&mut vault, code).await;
    }
    for (frame, code) in [
        (json!({"type": "pair", "vault_id": "v"}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "pair", "vault_id": "v", "token": "x".repeat(4097)}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "pair", "vault_id": "v", "token": "again"}), "RELAY_INVALID_ENVELOPE"),
        (json!({"type": "message", "session_id": "ab", "payload": 1}), "RELAY_SESSION_NOT_FOUND"),
    ] {
        agent.send(&frame).await;
        expect_error(&mut agent, code).await;
    }
    exchange_messages(&mut vault, &mut agent, &session).await;
    let mut other = Socket::open(node.public, "/", None).await.unwrap();
    other.send(&json!({"type": "message", "payload": 1})).await;
    expect_error(&mut other, "RELAY_INVALID_ENVELOPE").await;
}

#[tokio::test]
async fn pairs_count_against_the_rate_of_their_address() {
    let node = TestNode::start(&[("RELAY_ADDRESS_RATE_LIMIT", "3")]).await;
    assert_eq!(get(node.public, "/").await.status, 404);
    let mut agent = agent_at(node.public, "/ws-client", "v").await;
    for _ in 0..3 {
        expect_error(&mut agent, "RELAY_VAULT_NOT_CONNECTED").await;
        pair(&mut agent, "v").await;
    }
    expect_error(&mut agent, "RELAY_RATE_LIMITED").await;
}
