//! With admission, the idempotency keys and rate limits of HTTP posts are scoped to the token's subject.

use std::net::SocketAddr;

use super::{SECRET, mailbox, socket, token, verdict};
use crate::support::application::Application;
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, proven_id};
use crate::support::release::released;
use crate::support::{Process, TestNode, http, on_disk};

/// Posts a blob with the user's name as its body. All users use the same recipient, sender id and idempotency key.
async fn post(address: SocketAddr, user: &'static str) {
    let request = http(address, "POST", &format!("/v1/mailboxes/{}?sender_id={}", proven_id(1), proven_id(2)));
    let request =
        request.header("authorization", &format!("Bearer {}", token(user))).header("idempotency-key", "order");
    request.body(user).send().await.expect(201);
}

/// Posts twice as each of two users, and expects the recipient to get one blob from each user.
async fn expect_one_of_each(address: SocketAddr) {
    for user in ["shop", "carrier", "shop", "carrier"] {
        post(address, user).await;
    }
    let mut customer = Application::attempt_on(socket(address, "/", &token("customer")).await, proof(1)).await;
    customer.expect("HandshakeAck").await;
    assert_eq!(customer.backlog().await.0, [&b"shop"[..], b"carrier"]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn two_users_may_use_the_same_idempotency_key() {
    expect_one_of_each(TestNode::start(&[SECRET]).await.public).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_post_repeats_what_its_own_user_has_sent_by_websocket() {
    let node = TestNode::start(&[SECRET]).await;
    mailbox(node.public, &token("shop"), 2).await.store("order", &proven_id(1), b"shop").await;
    expect_one_of_each(node.public).await;
}

#[tokio::test]
#[ignore = "needs the last release"]
async fn a_retry_that_spans_the_upgrade_is_neither_lost_nor_doubled() {
    let data = tempfile::tempdir().unwrap();
    let settings = [&on_disk(data.path())[..], &[SECRET, ("RELAY_NODE_ID", "node")]].concat();
    let mut old = Process::start_binary(&released(), &settings).await;
    post(old.public, "shop").await;
    old.sigterm();
    old.ended().await;
    expect_one_of_each(Process::start(&settings).await.public).await;
}

#[tokio::test]
async fn users_at_one_address_have_a_rate_each() {
    for limit in ["RELAY_RATE_LIMIT", "RELAY_SUBJECT_MESSAGE_RATE_LIMIT"] {
        let node = TestNode::start(&[SECRET, (limit, "1"), ("RELAY_ADDRESS_RATE_LIMIT", "5")]).await;
        for user in 0..20 {
            assert_eq!(verdict(node.public, &token(&user.to_string())).await, "Stored");
        }
        assert_eq!(verdict(node.public, &token("19")).await, "rate_limited");
    }
}
