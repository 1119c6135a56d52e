//! Push services that refuse, fail or hang, and URLs that lead into the relay's own network.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::{Setup, connect, pushes_are, store, subscribe_at, subscription};
use crate::support::https_server::HttpsServer;
use crate::support::mailbox::proof;
use crate::support::metrics::count;
use crate::support::{TestNode, http_proxy, until_async};

#[tokio::test]
async fn a_private_address_gets_no_connection_by_a_url_a_name_or_a_redirect() {
    let mut setup = Setup::new().await;
    let private = HttpsServer::start(&setup.authority, "127.0.0.1").await;
    let at = |host: &str| format!("https://{host}:{}/", private.address.port());
    let node = TestNode::start(&setup.with(&[])).await;
    let (mut device, _) = connect(&node, proof(1)).await;
    for url in
        [at("127.0.0.1"), at("[::ffff:127.0.0.1]"), at("0x7f000001"), setup.service.url("/").replace("https", "http")]
    {
        device.is_refused(&subscription(&url), b"", "endpoint_refused").await;
    }
    // The system resolves this without a name server.
    subscribe_at(&node, 1, &at("localhost")).await;
    store(&node, 1).await;
    pushes_are(&node, "private_address", 1).await;
    setup.subscribe(&node, 1).await;
    for (number, status) in (1..).zip([302, 307]) {
        store(&node, 1).await;
        setup.service.next().await.answer(status, &[("location", &private.url("/"))], "");
        pushes_are(&node, "rejected", number).await;
    }
    setup.expect_no_push(&node).await;
    assert_eq!(private.connections(), 0);
}

#[tokio::test]
async fn a_subscription_that_its_service_has_ended_is_deleted_but_not_its_successor() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    for status in [404, 410] {
        setup.subscribe(&node, 1).await;
        store(&node, 1).await;
        setup.service.next().await.answer(status, &[], "");
        store(&node, 1).await;
        setup.expect_no_push(&node).await;
    }
    subscribe_at(&node, 1, &setup.service.url("/former")).await;
    store(&node, 1).await;
    let late = setup.service.next().await;
    setup.subscribe(&node, 1).await;
    late.answer(410, &[], "");
    setup.wake(&node, 1).await;
}

#[tokio::test]
async fn a_push_is_repeated_after_a_failure_and_not_before_retry_after() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    store(&node, 1).await;
    let (call, throttled) = (setup.service.next().await, Instant::now());
    call.answer(429, &[("retry-after", "2")], "");
    store(&node, 1).await;
    drop(setup.service.next().await);
    assert!(throttled.elapsed() > Duration::from_millis(1990));
    setup.expect_push(1).await;
    for outcome in ["throttled", "failed", "sent"] {
        pushes_are(&node, outcome, 1).await;
    }
}

#[tokio::test]
async fn a_service_that_hangs_holds_up_no_blob_and_no_other_service() {
    let mut setup = Setup::new().await;
    let mut hanging = HttpsServer::start(&setup.authority, "127.0.0.4").await;
    // On a slow machine, 80 handshakes at once are an overload, and these clients do not retry.
    let node = TestNode::start(&setup.with(&[("RELAY_OVERLOAD_CONTROL", "false")])).await;
    setup.subscribe(&node, 0).await;
    let url = hanging.url("/");
    join_all((1..=80).map(|seed| subscribe_at(&node, seed, &url))).await;
    for _ in 0..3 {
        join_all((1..=80).map(|seed| store(&node, seed))).await;
    }
    let mut unanswered = Vec::new();
    for _ in 0..64 {
        unanswered.push(hanging.next().await);
    }
    let metrics = &node.node().metrics.mailbox;
    assert_eq!(metrics.pushes_waiting.get(), 80);
    store(&node, 0).await;
    setup.expect_push(0).await;
    assert!(hanging.connections() as u64 <= 64 + count(&metrics.pushes, "failed"));
}

#[tokio::test]
async fn a_proxy_is_asked_only_for_checked_addresses_and_trusted_names() {
    let mut setup = Setup::new().await;
    let (proxy, mut heads) = http_proxy::start(setup.service.address).await;
    let proxied = [("HTTPS_PROXY", proxy.as_str()), ("RELAY_WEB_PUSH_PROXY_HOSTS", "push.test")];
    let node = TestNode::start(&setup.with(&proxied)).await;
    let port = setup.service.address.port();
    subscribe_at(&node, 1, &format!("https://localhost:{port}/")).await;
    store(&node, 1).await;
    pushes_are(&node, "private_address", 1).await;
    assert!(heads.is_empty());

    setup.subscribe(&node, 1).await;
    setup.wake(&node, 1).await;
    heads.try_recv().unwrap();

    let allowed = [("RELAY_WEB_PUSH_ALLOWED_NETWORKS", "127.0.0.1")];
    let node = TestNode::start(&setup.with(&[&proxied[..], &allowed].concat())).await;
    for (seed, host, asked) in [(2, "localhost", "127.0.0.1"), (3, "web.push.test", "web.push.test")] {
        subscribe_at(&node, seed, &format!("https://{host}:{port}/")).await;
        store(&node, seed).await;
        let expected = format!("CONNECT {asked}:{port} ");
        until_async(&expected, async || heads.try_recv().is_ok_and(|head| head.starts_with(&expected))).await;
    }
}

#[test]
fn a_proxy_is_asked_by_name_for_both_services_of_chrome() {
    let hosts = waystation::config::Config::from_pairs([]).unwrap().web_push.proxy_hosts;
    assert!(["fcm.googleapis.com", "jmt17.google.com"].iter().all(|host| hosts.iter().any(|own| own == host)));
}
