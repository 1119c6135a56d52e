//! The routes `/metrics` and `/stats`, and the second port for metrics.

use std::net::SocketAddr;

use ::http::StatusCode;
use serde_json::{Value, json};
use waystation::observe::metrics::Reloads;
use waystation::wire::dcp::time;

use crate::support::metrics::{counter_is, metric_is};
use crate::support::process::waystation;
use crate::support::{
    Reply, SEED, TestAgent, TestMailbox, TestNode, TestVault, VAULT, envelope, exchange, get, http, id, in_time,
    on_disk, one_of_each,
};

/// The value of a metric without labels.
fn value(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// A node that has relayed one request and its response, and refused another request.
async fn used() -> TestNode {
    let (node, mut vault, mut agent) = one_of_each(&[("RELAY_VAULT_RATE_LIMIT", "1")]).await;
    exchange(&mut agent, &mut vault, "req_1").await;
    agent.send_frame("request", envelope(VAULT, "req_2")).await;
    agent.expect("error").await;
    node
}

#[tokio::test]
async fn metrics_are_returned_as_text_or_as_json_on_request() {
    let node = used().await;
    for path in ["/metrics", "/metrics?format=prometheus"] {
        let text = get(node.public, path).await;
        assert_eq!(text.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
        for (name, expected) in [
            ("dcp_relay_messages_total", 1.0),
            ("dcp_relay_messages_pending", 0.0),
            ("dcp_relay_messages_delivered", 1.0),
            ("dcp_relay_rate_limit_max", 1.0),
            ("dcp_relay_pairing_claims_total", 0.0),
            ("dcp_relay_pairing_claims_pending", 0.0),
            ("dcp_relay_mobile_pairings_total", 0.0),
            ("dcp_relay_push_tokens_registered", 0.0),
            ("dcp_total_messages", 2.0),
            ("dcp_errors", 1.0),
        ] {
            assert_eq!(value(&text.text, name), Some(expected), "{name}: {}", text.text);
            assert!(text.text.contains(&format!("# HELP {name} ")) && text.text.contains(&format!("# TYPE {name} ")));
        }
        for name in ["dcp_relay_vaults_connected", "dcp_relay_vaults_tracked", "dcp_relay_ws_clients"] {
            assert!(value(&text.text, name).is_some(), "{name}: {}", text.text);
        }
    }
    let asked_by_name = http(node.public, "GET", "/metrics?format=prometheus").header("accept", "application/json");
    assert!(asked_by_name.send().await.text.starts_with("# "));

    let reply = http(node.public, "GET", "/metrics").header("accept", "application/json").send().await;
    assert_eq!((reply.header("content-type"), reply.header("vary")), ("application/json; charset=utf-8", "accept"));
    let tree = reply.expect(200);
    assert_eq!(
        tree["messages"],
        json!({"totalMessages": 1, "pendingMessages": 0, "deliveredMessages": 1, "vaultCount": 1})
    );
    assert_eq!(tree["rateLimit"], json!({"trackedVaults": 1, "maxRequests": 1, "windowMs": 60_000}));
    assert_eq!(
        tree["config"],
        json!({
            "rateLimitPerMinute": 1, "rateLimitWindowMs": 60_000, "messageTtlMs": 300_000, "heartbeatIntervalMs": 30_000,
        })
    );
    assert_eq!((&tree["total_messages"], &tree["errors"], &tree["rate_limits_hit"]), (&json!(2), &json!(1), &json!(1)));
    for section in ["connections", "pairingClaims", "mobilePairings", "push", "websockets"] {
        assert!(tree[section].is_object(), "{section}: {tree}");
    }
    assert!(tree["uptime"].as_f64().unwrap() > 0.0 && tree["timestamp"].is_string() && tree["uptime_seconds"].is_u64());
}

#[tokio::test]
async fn metrics_of_limits_drains_and_the_process_are_exported() {
    let dir = tempfile::tempdir().unwrap();
    let settings =
        [("RELAY_REGION", "eu"), ("RELAY_DISK_RESERVE_BYTES", "4096"), ("RELAY_MAX_STORAGE_BYTES", "10000000")];
    let node = TestNode::start(&[&on_disk(dir.path())[..], &settings].concat()).await;
    let mut sender = TestMailbox::plain(node.public, &id('a')).await;
    sender.store("m", &id('b'), b"x").await;
    metric_is(node.public, "waystation_mailbox_bytes", |bytes| bytes > 512.0).await;
    metric_is(node.public, "waystation_store_free_bytes", |free| free > 0.0).await;
    let text = get(node.public, "/metrics").await.text;
    for (name, expected) in [
        ("waystation_mailbox_limit_bytes", 10_000_000.0),
        ("waystation_store_reserve_bytes", 4096.0),
        ("waystation_draining", 0.0),
        ("waystation_drain_start_timestamp_seconds", 0.0),
    ] {
        assert_eq!(value(&text, name), Some(expected), "{name}");
    }
    let version = env!("CARGO_PKG_VERSION");
    let build = text.lines().find(|line| line.starts_with("waystation_build_info{")).unwrap();
    assert!(build.contains(&format!(r#"version="{version}""#)) && build.contains(r#"region="eu""#), "{build}");
    for (name, kind) in [
        ("process_cpu_seconds_total", "counter"),
        ("process_start_time_seconds", "gauge"),
        ("process_resident_memory_bytes", "gauge"),
        ("process_virtual_memory_bytes", "gauge"),
        ("process_open_fds", "gauge"),
        ("process_max_fds", "gauge"),
    ] {
        assert!(value(&text, name).is_some_and(|value| value > 0.0), "{name}: {text}");
        assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "{name}: {text}");
    }
}

#[tokio::test]
async fn stats_has_the_json_metrics_at_its_top_level() {
    let node = used().await;
    let stats = get(node.public, "/stats").await.expect(200);
    assert_eq!((&stats["totalMessages"], &stats["deliveredMessages"]), (&json!(1), &json!(1)));
    for name in ["pendingMessages", "vaultCount", "connectedVaults"] {
        assert!(stats[name].is_u64(), "{name}: {stats}");
    }
    for name in ["rateLimit", "pairingClaims", "mobilePairings", "push"] {
        assert!(stats[name].is_object(), "{name}: {stats}");
    }
    assert!(time::parse(stats["timestamp"].as_str().unwrap()).is_some());
}

#[tokio::test]
async fn gauges_follow_open_connections_and_pending_requests() {
    let (node, mut vault, mut agent) = one_of_each(&[]).await;
    let _second = TestVault::registered(node.public, VAULT, SEED).await;
    agent.ask(VAULT, "req_1").await;
    let websockets = |tree: &Value| tree["websockets"].clone();
    let tree =
        || async { http(node.public, "GET", "/metrics").header("accept", "application/json").send().await.json() };
    let expected = json!({"vaultConnections": 2, "clientConnections": 1, "pendingClientRequests": 1});
    assert_eq!(websockets(&tree().await), expected);
    vault.respond("req_1", "EjRW").await;
    drop((vault, agent));
    node.websockets_are(1).await;
    let expected = json!({"vaultConnections": 1, "clientConnections": 0, "pendingClientRequests": 0});
    assert_eq!(websockets(&tree().await), expected);
}

const SECOND_PORT: (&str, &str) = ("RELAY_METRICS_ADDR", "127.0.0.1:0");

fn second_port(node: &TestNode) -> SocketAddr {
    node.node().figures.unwrap()
}

#[tokio::test]
async fn the_second_port_counts_the_tasks_of_the_node_and_not_its_own() {
    let node = TestNode::start(&[SECOND_PORT]).await;
    let metrics = get(second_port(&node), "/metrics").await.text;
    let tasks = metrics.lines().find_map(|line| line.strip_prefix("waystation_runtime_tasks ")).unwrap();
    assert!(tasks.parse::<u32>().unwrap() > 10, "{tasks}");
}

#[tokio::test]
async fn the_second_port_is_opened_only_if_it_is_configured() {
    let node = TestNode::start(&[]).await;
    assert_eq!(node.node().figures, None);

    let node = TestNode::start(&[SECOND_PORT]).await;
    let port = second_port(&node);
    let index = get(port, "/").await.expect(200);
    assert_eq!(index["endpoints"], json!(["/metrics", "/health", "/ready", "/pubkey"]));
    assert!(index["version"].is_string() && index["service"].is_string(), "{index}");
    let metrics = get(port, "/metrics").await;
    assert_eq!(metrics.header("content-type"), "text/plain; version=0.0.4; charset=utf-8");
    assert!(metrics.text.contains("\nwaystation_edge_accepted_total 0\n"), "scrapes are no clients: {}", metrics.text);
    assert_eq!(get(port, "/pubkey").await.text, get(node.public, "/pubkey").await.text);
    assert_eq!(get(port, "/health").await.expect(200)["status"], "ok");
    for other in ["/stats", "/ws", "/relay/request"] {
        assert_eq!(get(port, other).await.status, 404, "{other}");
    }
}

#[tokio::test]
async fn a_second_port_takes_metrics_off_the_port_for_clients() {
    let open = TestNode::start(&[SECOND_PORT, ("RELAY_PUBLIC_METRICS", "true")]).await;
    assert_eq!(get(open.public, "/metrics").await.status, 200);
    let closed = TestNode::start(&[SECOND_PORT, ("RELAY_PUBLIC_METRICS", "")]).await;
    assert_eq!(get(closed.public, "/metrics").await.status, 404);
    assert_eq!(get(second_port(&closed), "/metrics").await.status, 200);
}

#[tokio::test]
async fn metrics_need_the_token_on_either_port() {
    let node = TestNode::start(&[SECOND_PORT, ("RELAY_METRICS_TOKEN", "s3cret")]).await;
    for port in [node.public, second_port(&node)] {
        let ask = |shown: &str| http(port, "GET", "/metrics").header("authorization", shown).send();
        let refused = |reply: Reply| {
            assert_eq!((reply.status.as_u16(), reply.header("www-authenticate")), (401, "Bearer"), "{reply:?}");
            assert_eq!(reply.text, "Unauthorized");
        };
        refused(get(port, "/metrics").await);
        for wrong in ["Bearer s3cre", "Bearer s3cret2", "Bearer S3CRET", "Basic s3cret", "s3cret", "Bearer ", "Bearer"]
        {
            refused(ask(wrong).await);
        }
        for right in ["Bearer s3cret", "bearer s3cret", "Bearer \"s3cret\"", "Bearer 's3cret'"] {
            assert_eq!(ask(right).await.status, 200, "{right}");
        }
        assert_eq!(get(port, "/pubkey").await.status, 200);
    }
}

#[tokio::test]
async fn a_token_for_metrics_follows_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "before\n").unwrap();
    let settings = [("RELAY_METRICS_TOKEN_FILE", file.path().to_str().unwrap())];
    let node = TestNode::start(&settings).await;
    let ask = async |token: &str| {
        http(node.public, "GET", "/metrics").header("authorization", &format!("Bearer {token}")).send().await.status
    };
    assert_eq!((ask("before").await, ask("after").await), (StatusCode::OK, StatusCode::UNAUTHORIZED));
    std::fs::write(file.path(), "after\n").unwrap();
    let taken = Reloads { files: settings[0].0, outcome: "taken" };
    counter_is(|| node.node().metrics.reloads.get_or_create(&taken).get(), 1).await;
    assert_eq!((ask("before").await, ask("after").await), (StatusCode::UNAUTHORIZED, StatusCode::OK));
    std::fs::remove_file(file.path()).unwrap();
    let broken = Reloads { outcome: "broken", ..taken };
    counter_is(|| node.node().metrics.reloads.get_or_create(&broken).get(), 1).await;
    assert_eq!([ask("after").await, ask("\"\"").await], [StatusCode::UNAUTHORIZED; 2]);
}

/// An orchestrator kills a node whose probes are refused.
#[tokio::test]
async fn clients_cannot_crowd_out_probes_on_the_second_port() {
    let node = TestNode::start(&[SECOND_PORT, ("RELAY_MAX_CONNECTIONS", "1")]).await;
    let _only = TestAgent::connect(node.public).await;
    node.websockets_are(1).await;
    assert_eq!(get(node.public, "/health").await.expect(200)["connections"], 1);
    assert_eq!(get(node.public, "/ready").await.status, 503);
    let port = second_port(&node);
    assert_eq!(get(port, "/health").await.expect(200)["connections"], 1);
    assert_eq!(get(port, "/ready").await.expect(200)["ready"], true);
    let check = async |more: &[&str]| {
        let mut command = waystation(&["health"]);
        command.env("RELAY_METRICS_ADDR", port.to_string()).args(more);
        let output = in_time("the command ends", command.output()).await.unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(check(&[]).await, (Some(0), "ok\n".to_owned()));
    assert_eq!(check(&["--ready"]).await, (Some(0), "ready\n".to_owned()));
    assert_eq!(check(&["--ready", &format!("http://{}", node.public)]).await.0, Some(1));
}
