//! The claims that a token needs, its expiry and renewal on an open connection, and its absence from logs, traces and
//! metrics.

use serde_json::json;
use waystation::platform::time::now;

use super::{SECRET, expect_close, mailbox, signed_with, socket, token, verdict};
use crate::node::traces::collector;
use crate::support::mailbox::with;
use crate::support::metrics::count;
use crate::support::process::waystation;
use crate::support::{Process, TestNode, get, id, in_time};

const STRICT: [(&str, &str); 3] =
    [SECRET, ("RELAY_AUTH_AUDIENCE", "chat"), ("RELAY_AUTH_ISSUER", "https://id.example/")];

#[tokio::test]
async fn each_fault_of_a_token_has_its_reason() {
    let node = TestNode::start(&STRICT).await;
    let seconds = now().0 / 1000;
    let changed = |changes| signed_with(SECRET.1, with(json!({"aud": "chat", "iss": STRICT[2].1}), changes));
    let cases = [
        (changed(json!({"aud": ["other", "chat"], "sub": "s".repeat(256), "nbf": seconds + 30})), "Stored"),
        (changed(json!({"exp": 1e18, "groups": "g".repeat(12_000)})), "Stored"),
        (changed(json!({"groups": "g".repeat(12_300)})), "token_too_large"),
        (changed(json!({"exp": 253_402_300_799_u64})), "Stored"),
        (changed(json!({"exp": 9_999_999_999_999_u64})), "Stored"),
        (changed(json!({"exp": (seconds - 3600) * 1000})), "token_expiry_in_milliseconds"),
        (changed(json!({"exp": (seconds + 3600) * 1000, "nbf": seconds * 1000})), "token_expiry_in_milliseconds"),
        (changed(json!({"exp": seconds})), "token_expired"),
        (changed(json!({"nbf": seconds + 600})), "token_not_yet_valid"),
        (changed(json!({"aud": "other"})), "token_audience"),
        (changed(json!({"aud": null})), "token_audience"),
        (changed(json!({"iss": "https://id.example"})), "token_issuer"),
        (changed(json!({"iss": null})), "token_issuer"),
        (changed(json!({"exp": null})), "token_malformed"),
        (changed(json!({"sub": ""})), "token_malformed"),
        (changed(json!({"sub": "s".repeat(257)})), "token_malformed"),
        (signed_with("another secret", json!({})), "token_signature"),
        ("undefined".to_owned(), "token_malformed"),
    ];
    for (token, reason) in cases {
        assert_eq!(verdict(node.public, &token).await, reason, "{token}");
        if reason != "Stored" {
            expect_close(&mut socket(node.public, "/", &token).await, 4401, reason).await;
        }
    }
    assert_eq!(count(&node.node().metrics.edge.not_admitted, "token_audience"), 4);
}

#[tokio::test]
async fn any_listed_audience_admits_and_a_named_claim_stands_in_only_for_a_missing_one() {
    let issuer = ("RELAY_AUTH_ISSUER", "CN=id,O=Example");
    let lists = [SECRET, issuer, ("RELAY_AUTH_AUDIENCE", "web, phone"), ("RELAY_AUTH_AUDIENCE_CLAIM", "client_id")];
    let node = TestNode::start(&lists).await;
    let admitted =
        [json!({"aud": "web"}), json!({"aud": ["phone"]}), json!({"aud": "web, phone"}), json!({"client_id": "web"})];
    let refused =
        [json!({"aud": "other", "client_id": "web"}), json!({"client_id": "other"}), json!({"azp": "web"}), json!({})];
    for (all, expected) in [(admitted, "Stored"), (refused, "token_audience")] {
        for claims in all {
            let token = signed_with(SECRET.1, with(json!({"iss": issuer.1}), claims.clone()));
            assert_eq!(verdict(node.public, &token).await, expected, "{claims}");
        }
    }
}

/// The edge crate tests that a new token outlasts the expiry of the one before it.
#[tokio::test]
async fn a_connection_ends_with_its_token_unless_it_sends_a_new_one_of_its_subject() {
    let node = TestNode::start(&[SECRET]).await;
    let mut renewed = mailbox(node.public, &token("first"), 1).await;
    renewed.socket.send_raw(format!("bearer {}", token("first"))).await;
    let mut expiring = socket(node.public, "/ws-client", &token("first")).await;
    expiring.send_raw(format!("Bearer {}", signed_with(SECRET.1, json!({"exp": now().0 / 1000 + 2})))).await;
    expect_close(&mut expiring, 4401, "token_expired").await;
    renewed.ping().await;
    renewed.socket.send_raw(format!("Bearer {}", token("second"))).await;
    expect_close(&mut renewed.socket, 4401, "token_subject").await;
}

#[tokio::test]
async fn the_command_makes_a_token_that_nodes_with_its_settings_admit() {
    let run = async |settings: &[(&str, &str)], ttl: &str| {
        waystation(&["token", "--subject", "first", "--ttl", ttl])
            .envs(settings.iter().copied())
            .output()
            .await
            .unwrap()
    };
    let node = TestNode::start(&STRICT).await;
    let printed = String::from_utf8(run(&STRICT, "1h30m").await.stdout).unwrap();
    assert_eq!(verdict(node.public, printed.trim()).await, "Stored");
    let claims: serde_json::Value = jsonwebtoken::dangerous::insecure_decode(printed.trim()).unwrap().claims;
    assert_eq!(claims["exp"], claims["iat"].as_u64().unwrap() + 5400);
    for (refused, cause) in [(run(&[], "1h").await, SECRET.0), (run(&STRICT, "36501d").await, "36500d")] {
        assert_eq!(refused.status.code(), Some(64));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(cause), "{refused:?}");
    }
}

#[tokio::test]
#[ignore = "needs a quiet machine"]
async fn neither_a_token_nor_its_subject_appears_in_logs_traces_or_metrics() {
    let (url, mut batches) = collector().await;
    let traced = [("OTEL_EXPORTER_OTLP_ENDPOINT", url.as_str()), ("OTEL_TRACES_SAMPLER", "always_on")];
    let mut node = Process::start_with_log(&[SECRET, traced[0], traced[1], ("RELAY_LOG_LEVEL", "trace")]).await;
    let address = node.public;
    let (valid, forged) = (token("a-telling-name"), signed_with("another secret", json!({})));
    let mut client = mailbox(address, &valid, 1).await;
    client.store("m", &id('b'), b"x").await;
    for token in [&valid, &forged] {
        verdict(address, token).await;
        get(address, &format!("/nowhere?access_token={token}")).await;
        client.socket.send_raw(format!("Bearer {token}")).await;
    }
    client.socket.ended().await;
    socket(address, "/", &forged).await.ended().await;

    let mut seen = get(address, "/metrics").await.text;
    seen += &format!("{:?}", in_time("spans arrive", batches.recv()).await.unwrap());
    node.sigterm();
    while let Some(line) = node.log_line().await {
        seen += &line;
    }
    seen.extend(std::iter::from_fn(|| batches.try_recv().ok()).map(|batch| format!("{batch:?}")));
    assert!(seen.contains("TRACE") && seen.contains("token_signature"));
    for secret in valid.split('.').chain(forged.split('.')).chain(["a-telling-name", SECRET.1]) {
        assert!(!seen.contains(secret) && !seen.contains(&hex::encode(secret)), "{secret}");
    }
}
