//! Rate limits and quotas apply to a token's subject, whichever keys and addresses the subject uses.

use super::{SECRET, call, expect_close, mailbox, socket, token, verdict};
use crate::support::admin::printed;
use crate::support::application::update;
use crate::support::backends::{apply, on_both_backends};
use crate::support::{ELSEWHERE, TestNode, VAULT, envelope, http, id};

#[tokio::test]
async fn a_subject_has_a_limited_number_of_connections() {
    let node = TestNode::start(&[SECRET, ("RELAY_SUBJECT_MAX_CONNECTIONS", "1")]).await;
    let open = mailbox(node.public, &token("first"), 1).await;
    expect_close(&mut socket(node.public, "/ws", &token("first")).await, 4429, "subject_connections").await;
    mailbox(node.public, &token("second"), 2).await;
    drop(open);
    node.websockets_are(0).await;
    mailbox(node.public, &token("first"), 1).await;
}

#[tokio::test]
async fn the_requests_and_messages_of_a_subject_share_rates_across_services() {
    let node = TestNode::start(&[SECRET, ("RELAY_SUBJECT_RATE_LIMIT", "2")]).await;
    let mut client = mailbox(node.public, &token("first"), 1).await;
    let mut agent = socket(node.public, "/ws-client", &token("first")).await;
    assert_eq!(verdict(node.public, &token("first")).await, "subject_rate");
    client.store("1", &id('b'), b"x").await;
    client.store("2", &id('b'), b"x").await;
    client.is_refused(&update(&id('b')), b"x", "rate_limited").await;
    agent.send_frame("request", envelope(VAULT, "req_1")).await;
    assert_eq!(agent.expect("error").await["code"], "RELAY_RATE_LIMITED");
    assert_eq!(verdict(node.public, &token("second")).await, "Stored");
}

#[tokio::test]
async fn a_subject_has_one_share_of_a_mailbox() {
    let node = TestNode::start(&[SECRET, ("RELAY_MAX_BLOBS_PER_USER", "2")]).await;
    mailbox(node.public, &token("first"), 1).await.store("m", &id('b'), b"x").await;
    for (subject, status) in [("first", 409), ("second", 201)] {
        let path = format!("/v1/mailboxes/{}?access_token={}", id('b'), token(subject));
        http(node.public, "POST", &path).from(ELSEWHERE).send().await.expect(status);
    }
}

#[tokio::test]
async fn forged_tokens_use_up_the_rate_of_their_address() {
    let node = TestNode::start(&[SECRET, ("RELAY_ADDRESS_RATE_LIMIT", "2")]).await;
    for reason in ["token_malformed", "token_malformed", "rate_limited"] {
        assert_eq!(verdict(node.public, "forged").await, reason);
    }
}

#[tokio::test]
async fn the_rates_of_an_address_do_not_apply_to_the_holder_of_a_token() {
    let rate = ("RELAY_ADDRESS_RATE_LIMIT", "2");
    for settings in [&[rate][..], &[rate, SECRET]] {
        let node = TestNode::start(settings).await;
        // Both ways of limiting are covered: the first route charges the address's rate limit itself, and the second
        // route has a separate limit.
        for (method, path) in [("POST", "/relay/request"), ("GET", "/v1/mobile/pairings/invite/status")] {
            for is_limited in [false, false, !settings.contains(&SECRET)] {
                let status = call(node.public, method, path, &token("first")).await.status;
                assert_eq!(status == 429, is_limited, "{path} answers {status} with {settings:?}");
            }
        }
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_subject_stores_up_to_its_quota_and_again_once_blobs_have_gone() {
    let node = TestNode::start(&[SECRET, ("RELAY_SUBJECT_MAX_STORAGE_BYTES", "3024")]).await;
    let mut client = mailbox(node.public, &token("first"), 1).await;
    client.store("1", &id('a'), &[0; 1000]).await;
    client.store("2", &id('b'), &[0; 1000]).await;
    mailbox(node.public, &token("first"), 2).await.is_refused(&update(&id('c')), b"x", "subject_quota").await;
    // Repeating a stored message succeeds although the quota is full, because it takes no more space.
    client.store("2", &id('b'), &[0; 1000]).await;
    assert_eq!(verdict(node.public, &token("second")).await, "Stored");
    printed(node.node().admin, &["purge", "--routing-id", &id('a')]).await;
    client.store("3", &id('c'), &[0; 1000]).await;
}

#[tokio::test]
async fn admitted_users_do_not_count_for_their_address() {
    let limits = [
        ("RELAY_ADDRESS_MAX_CONNECTIONS", "2"),
        ("RELAY_ADDRESS_RATE_LIMIT", "2"),
        ("RELAY_RATE_LIMIT", "2"),
        ("RELAY_MAX_BLOBS_PER_USER", "6"),
        SECRET,
    ];
    let node = TestNode::start(&limits).await;
    let mut office = Vec::new();
    for seed in 1..=6 {
        let mut colleague = mailbox(node.public, &token(&format!("user-{seed}")), seed).await;
        colleague.store("m", &id('b'), b"x").await;
        office.push(colleague);
    }
}

#[tokio::test]
async fn a_subject_is_named_on_request_and_blocked_although_its_token_is_valid() {
    let node = TestNode::start(&[SECRET]).await;
    let admin = node.node().admin;
    let mut agent = socket(node.public, "/ws-client", &token("export")).await;
    assert_eq!(verdict(node.public, &token("export")).await, "Stored");
    assert!(!printed(admin, &["senders"]).await.contains("export"));
    assert!(printed(admin, &["senders", "--reveal-ids"]).await.contains("export"));
    printed(admin, &["block", "--subject", "export"]).await;
    expect_close(&mut agent, 4403, "blocked").await;
    assert_eq!(verdict(node.public, &token("export")).await, "blocked");
    assert_eq!(verdict(node.public, &token("other")).await, "Stored");
}

#[test]
fn only_admitted_users_get_the_higher_rates_and_only_where_the_operator_has_set_none() {
    let (requests, messages) = (("RELAY_SUBJECT_RATE_LIMIT", "600"), ("RELAY_SUBJECT_MESSAGE_RATE_LIMIT", "7"));
    for (settings, expected) in [
        (&[][..], (60, None)),
        (&[SECRET], (3000, Some(12_000))),
        (&[SECRET, ("RELAY_AUTH_SERVICES", "vault")], (60, Some(12_000))),
        (&[SECRET, ("RELAY_RATE_LIMIT", "60"), requests], (60, Some(600))),
        (&[SECRET, requests, messages], (3000, Some(7))),
    ] {
        let config = waystation::config::Config::from_pairs(settings.iter().copied()).unwrap();
        let rates = (config.mailbox.rate.get(), config.auth.map(|auth| auth.subject_message_rate.get()));
        assert_eq!(rates, expected, "{settings:?}");
    }
}

#[test]
fn only_bytes_limit_the_backlog_of_admitted_users_by_default() {
    let (vaults_only, set) = (("RELAY_AUTH_SERVICES", "vault"), ("RELAY_MAX_BLOBS_PER_USER", "1000"));
    for (settings, blobs) in [(&[SECRET][..], None), (&[SECRET, vaults_only], Some(1000)), (&[SECRET, set], Some(1000))]
    {
        let config = waystation::config::Config::from_pairs(settings.iter().copied()).unwrap();
        assert_eq!(config.mailbox.max_blobs, blobs, "{settings:?}");
    }
}
