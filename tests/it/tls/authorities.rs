//! What authorities say besides certificates: limits, times of renewal, and demands for an external account. And
//! the way to them.
//!
//! Debian's Pebble has neither of the first two. So a stand-in serves its directory, with some URLs of its own.

use std::time::Duration;

use axum::Router;
use axum::routing::{get, post};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use waystation::platform::time::now;
use waystation::wire::dcp::time::format;

use super::{NAME, listed, node_at_443};
use crate::support::admin::printed;
use crate::support::mailbox::with;
use crate::support::pebble::Pebble;
use crate::support::{TestNode, free_address, http_proxy};

const DAY: Duration = Duration::from_secs(86_400);

/// Serves Pebble's directory, in which `member` leads to `/own` of these routes. Returns its URL.
async fn stand_in(pebble: &Pebble, member: &str, routes: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let directory = with(pebble.urls().await, json!({member: format!("{base}/own")})).to_string();
    tokio::spawn(axum::serve(listener, routes.route("/dir", get(directory))).into_future());
    format!("{base}/dir")
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn the_next_order_waits_as_long_as_a_rate_limit_asks() {
    let pebble = Pebble::start(json!({})).await;
    let problem = json!({"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\u{1b}[2J certificates"});
    let limited = post((StatusCode::TOO_MANY_REQUESTS, [("retry-after", "86400")], problem.to_string()));
    let directory = stand_in(&pebble, "newOrder", Router::new().route("/own", limited)).await;
    let started = now();
    let node = TestNode::start(&pebble.settings(NAME, &[("RELAY_ACME_DIRECTORY", &directory)])).await;
    let failed = listed(&node, |listed| !listed.error.is_empty()).await;
    assert_eq!(failed.error, "the authority says rateLimited: too many [2J certificates");
    assert!(failed.next_order_ms >= started.plus(DAY).0);
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn a_renewal_is_planned_in_the_window_that_the_authority_suggests() {
    let pebble = Pebble::start(json!({})).await;
    let [start, end] = [2, 3].map(|days| now().plus(DAY * days));
    let window: Value = json!({"suggestedWindow": {"start": format(start), "end": format(end)}});
    let routes = Router::new().route("/own/{id}", get(([("retry-after", "3600")], window.to_string())));
    let directory = stand_in(&pebble, "renewalInfo", routes).await;
    let node = node_at_443(&pebble, &pebble.settings(NAME, &[("RELAY_ACME_DIRECTORY", &directory)])).await;
    let first = listed(&node, |listed| (start.0 - 1000..end.0).contains(&listed.next_order_ms)).await;
    // Pebble ignores which certificate an order replaces. The node must then order without naming it.
    printed(node.node().admin, &["certificates", "--renew"]).await;
    listed(&node, |listed| listed.serial != first.serial).await;
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn an_authority_that_asks_for_an_external_account_gets_it_or_is_quoted() {
    let key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let pebble =
        Pebble::start(json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid": key}})).await;
    let without = TestNode::start(&pebble.settings(NAME, &[])).await;
    listed(&without, |listed| listed.error.contains("externalAccountRequired")).await;
    let bound = [("RELAY_ACME_EAB_ID", "kid"), ("RELAY_ACME_EAB_KEY", key)];
    listed(&node_at_443(&pebble, &pebble.settings(NAME, &bound)).await, |listed| !listed.serial.is_empty()).await;
}

#[tokio::test]
async fn an_authority_that_cannot_be_reached_is_named_and_the_node_serves() {
    let directory = format!("https://{}/dir", free_address());
    let settings =
        [("RELAY_TLS_DOMAINS", NAME), ("RELAY_TLS_LISTEN_ADDR", "127.0.0.1:0"), ("RELAY_ACME_DIRECTORY", &directory)];
    let node = TestNode::start(&settings).await;
    listed(&node, |listed| listed.error.starts_with("cannot call 127.0.0.1")).await;
    let table = printed(node.node().admin, &["certificates"]).await;
    assert!(table.contains("none yet") && table.contains("relay.test: cannot call"), "{table}");
    assert_eq!(crate::support::get(node.public, "/ready").await.status, 200);
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn the_authority_is_called_through_https_proxy_unless_no_proxy_lists_it() {
    let pebble = Pebble::start(json!({})).await;
    let api = pebble.directory.split('/').nth(2).unwrap().to_owned();
    let expected = format!("CONNECT {api} HTTP/1.1\r\n");
    let (address, mut heads) = http_proxy::start(api.parse().unwrap()).await;
    let proxy = format!("http://user:p%40ss@{address}");
    for exceptions in ["localhost, 127.0.0.0/8", "other.test"] {
        assert!(heads.is_empty());
        let node =
            node_at_443(&pebble, &pebble.settings(NAME, &[("https_proxy", &proxy), ("NO_PROXY", exceptions)])).await;
        listed(&node, |listed| !listed.serial.is_empty()).await;
    }
    let head = heads.try_recv().unwrap();
    assert!(head.starts_with(&expected) && head.contains("Proxy-Authorization: Basic dXNlcjpwQHNz"), "{head}");

    let closed = free_address();
    let (proxy, directory) = (format!("user:secret@{closed}"), format!("https://127.0.0.1:{}/dir", closed.port()));
    let node =
        TestNode::start(&pebble.settings(NAME, &[("HTTPS_PROXY", &proxy), ("RELAY_ACME_DIRECTORY", &directory)])).await;
    let error = listed(&node, |listed| !listed.error.is_empty()).await.error;
    assert!(error.starts_with(&format!("cannot call 127.0.0.1 through http://{closed}/ of HTTPS_PROXY")), "{error}");
}
