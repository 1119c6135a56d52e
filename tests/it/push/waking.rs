//! A blob that stays unacknowledged wakes the device that has subscribed, and no other blob does.

use serde_json::json;
use waystation::cluster::proto::SharedRecord;
use waystation::cluster::replicated_records::SharedKind;
use waystation::domain::mailbox::MailboxKey;

use super::{Setup, connect, has_filter, request, store, subscription};
use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, proven_id, with};
use crate::support::{TestNode, http, id, until, until_async};

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_at_any_node_wakes_the_device_until_it_unsubscribes() {
    let mut setup = Setup::new().await;
    let mut nodes = TestNode::cluster(4, &setup.with(&[])).await;
    futures::future::join_all(nodes.iter().map(has_filter)).await;
    let key = setup.subscribe(&nodes[0], 1).await;
    for node in &nodes {
        assert_eq!(setup.wake(node, 1).await, key);
    }
    nodes.push(nodes[0].join(&setup.with(&[])).await);
    has_filter(&nodes[4]).await;
    setup.wake(&nodes[4], 1).await;

    let (mut device, offered) = connect(&nodes[4], proof(1)).await;
    assert_eq!(offered, key);
    request(&mut device, &json!({"type": "PushUnsubscribe"})).await;
    for node in &nodes {
        store(node, 1).await;
        setup.expect_no_push(node).await;
    }
}

#[tokio::test]
async fn a_push_is_the_same_whatever_was_sent_and_reaches_a_device_that_looks_connected() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    let _asleep = connect(&node, proof(1)).await;
    let mut pushes = Vec::new();
    for (sender, bytes) in [('a', 1), ('c', 9000)] {
        Application::idle(node.public, handshake(&id(sender))).await.store("m", &proven_id(1), &vec![0; bytes]).await;
        let call = setup.service.next().await;
        pushes.push((call.head.headers.clone(), call.body.len()));
        call.answer(201, &[], "");
    }
    assert_eq!(pushes[1].0.remove("topic").unwrap(), "mail");
    assert_eq!(pushes[0], pushes[1]);
    let headers = ["ttl", "urgency", "content-encoding"].map(|name| &pushes[0].0[name]);
    assert_eq!(headers, ["2419200", "high", "aes128gcm"]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn only_a_mailbox_with_an_unacknowledged_blob_gets_the_push_of_a_node_that_leaves() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[("RELAY_WEB_PUSH_DELAY_MS", "10m")])).await;
    has_filter(&node).await;
    for seed in [1, 2] {
        setup.subscribe(&node, seed).await;
        let (mut device, _) = connect(&node, proof(seed)).await;
        store(&node, seed).await;
        let blob = device.expect_blob(b"x").await.id;
        device.send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"}), b"").await;
        device.ping().await;
    }
    store(&node, 2).await;
    store(&node, 3).await;
    assert_eq!(node.node().metrics.mailbox.pushes_waiting.get(), 2, "a mailbox without a subscription never waits");
    tokio::join!(node.drain(), setup.expect_push(2));
    assert!(setup.service.is_idle());
}

#[tokio::test]
async fn a_node_that_does_not_push_tells_a_new_one_of_more_subscriptions_than_fit_into_a_frame() {
    let setup = Setup::new().await;
    let holder = TestNode::start(&[]).await;
    let mailboxes: Vec<_> = (0..9000).map(|number| MailboxKey::blobs(&number.to_string())).collect();
    let records = &holder.node().cluster.records;
    mailboxes[1..].iter().for_each(|mailbox| records.confirm_subscriber(*mailbox));
    let (kind, id) = (SharedKind::Subscription.into(), hex::encode(mailboxes[0].0));
    let record = SharedRecord { kind, id, value: "x".into(), expires_ms: u64::MAX / 2, ..SharedRecord::default() };
    records.merge(&record).await.unwrap();
    let node = holder.join(&setup.with(&[])).await;
    let knows = |mailbox: &MailboxKey| node.node().cluster.records.may_be_subscribed(*mailbox);
    until("the node has the list", || !knows(&MailboxKey([255; 32])) && mailboxes.iter().all(knows)).await;
}

#[tokio::test]
async fn only_the_owner_of_a_mailbox_has_a_subscription() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    let wanted = subscription(&setup.service.url("/1"));
    let (mut squatter, _) = connect(&node, with(proof(2), json!({"routing_token": proven_id(1)}))).await;
    squatter.is_refused(&with(wanted.clone(), json!({"auth": "AAAA"})), b"", "malformed").await;
    request(&mut squatter, &wanted).await;
    setup.wake(&node, 1).await;
    connect(&node, proof(1)).await;
    store(&node, 1).await;
    setup.expect_no_push(&node).await;

    let (mut unproven, _) = connect(&node, handshake(&id('a'))).await;
    unproven.is_refused(&wanted, b"", "not_owner").await;
    let without_push = TestNode::start(&[]).await;
    Application::idle(without_push.public, proof(1)).await.is_refused(&wanted, b"", "unsupported").await;
}

#[tokio::test]
async fn a_subscription_expires_and_a_prompt_repeat_writes_nothing() {
    let setup = Setup::new().await;
    let name = hex::encode(MailboxKey::blobs(&proven_id(1)).0);
    let record =
        async |node: &TestNode| node.node().cluster.records.fetch_here(SharedKind::Subscription, &name).await.unwrap();
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    let first = record(&node).await.unwrap();
    setup.subscribe(&node, 1).await;
    assert_eq!(record(&node).await, Some(first));

    let node = TestNode::start(&setup.with(&[("RELAY_WEB_PUSH_SUBSCRIPTION_TTL_SECS", "1")])).await;
    setup.subscribe(&node, 1).await;
    until_async("the subscription expires", async || record(&node).await.is_none()).await;
    store(&node, 1).await;
    setup.expect_no_push(&node).await;
}

async fn post_with(node: &TestNode, query: &str) {
    http(node.public, "POST", &format!("/v1/mailboxes/{}?{query}", proven_id(1))).body("x").send().await.expect(201);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_quiet_blob_causes_no_push_and_a_short_lived_one_a_push_that_ends_with_it() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
    request(&mut sender, &with(update(&proven_id(1)), json!({"wake": false}))).await;
    for query in ["wake=false", "wake=False&ttl_secs=10", "wake=0"] {
        post_with(&node, query).await;
    }
    setup.expect_no_push(&node).await;

    for (seconds, expected, has_topic) in [(600, 500..=600, false), (u64::MAX, 2_419_200..=2_419_200, true)] {
        post_with(&node, &format!("ttl_secs={seconds}")).await;
        let call = setup.service.next().await;
        assert!(expected.contains(&call.head.headers["ttl"].to_str().unwrap().parse::<u64>().unwrap()));
        assert_eq!(call.head.headers.contains_key("topic"), has_topic);
        call.answer(201, &[], "");
    }
}

#[tokio::test]
async fn a_quiet_blob_between_two_acknowledged_ones_causes_no_push() {
    let setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[("RELAY_WEB_PUSH_DELAY_MS", "10m")])).await;
    setup.subscribe(&node, 1).await;
    let (mut device, _) = connect(&node, proof(1)).await;
    for wakes in [true, false, true] {
        post_with(&node, &format!("wake={wakes}")).await;
        let blob = device.expect_blob(b"x").await.id;
        if wakes {
            device.send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"}), b"").await;
        }
    }
    device.ping().await;
    node.drain().await;
    assert!(setup.service.is_idle());
}

#[tokio::test]
async fn a_muted_key_is_stored_without_a_push_and_a_refused_one_causes_neither() {
    let mut setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[])).await;
    setup.subscribe(&node, 1).await;
    let (mut device, _) = connect(&node, with(proof(1), json!({"suppress_presence": true}))).await;
    let mut pest = Application::idle(node.public, proof(2)).await;
    request(&mut device, &json!({"type": "MuteSender", "sender_id": proven_id(2)})).await;
    pest.store("muted", &proven_id(1), b"x").await;
    let blob = device.expect_blob(b"x").await.id;
    pest.ping().await;
    setup.expect_no_push(&node).await;

    request(&mut device, &json!({"type": "RefuseSender", "blob_id": blob})).await;
    pest.store("refused", &proven_id(1), b"x").await;
    pest.ping().await;
    setup.expect_no_push(&node).await;
    assert_eq!(node.count_blobs(), 0);
    setup.wake(&node, 1).await;
}

#[tokio::test]
async fn a_retry_at_another_node_is_deleted_and_wakes_nobody() {
    // The first retry is found by its push, and the second, which has none, by the sweep.
    for (wakes, interval) in [(true, "3600"), (false, "1")] {
        let mut setup = Setup::new().await;
        let nodes = TestNode::cluster(2, &setup.with(&[("RELAY_CLEANUP_INTERVAL", interval)])).await;
        futures::future::join_all(nodes.iter().map(has_filter)).await;
        setup.subscribe(&nodes[0], 1).await;
        let send = async |node: &TestNode, wakes: bool| {
            let mut sender = Application::idle(node.public, handshake(&id('a'))).await;
            sender.send("m", &with(update(&proven_id(1)), json!({"wake": wakes})), b"x").await;
            sender.expect_stored("m").await;
        };
        send(&nodes[0], true).await;
        setup.expect_push(1).await;
        let mut device = Application::open(nodes[0].public, proof(1)).await;
        let blob = device.expect_blob(b"x").await.id;
        device.backlog().await;
        device.send("a", &json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"}), b"").await;
        device.ping().await;
        drop(device);
        nodes[0].websockets_are(0).await;
        send(&nodes[1], wakes).await;
        until("the retry is deleted", || nodes[1].count_blobs() == 0).await;
        setup.expect_no_push(&nodes[1]).await;
    }
}
