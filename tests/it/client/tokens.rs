//! A client asks its application for tokens, and renews them on its open connections.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use waystation::client::{Error, Options, Reason};
use waystation::platform::time::now;

use super::{client, ended, mail, options};
use crate::admission::{SECRET, signed_with, token};
use crate::support::TestNode;

/// Adds a source that returns these tokens in turn, and then fails.
fn with_tokens(options: Options, tokens: Vec<String>) -> Options {
    let calls = AtomicUsize::new(0);
    options.token_source(move || {
        std::future::ready(tokens.get(calls.fetch_add(1, Ordering::Relaxed)).cloned().ok_or("it has no more"))
    })
}

#[tokio::test]
async fn a_refused_token_is_replaced_and_a_good_one_serves_all_connections() {
    let node = TestNode::start(&[SECRET]).await;
    let stranger = client(options(&[node.public]));
    let missing = ended(stranger.inbox().next()).await;
    assert!(matches!(missing, Err(Error::Denied { reason: Reason::TokenMissing, .. })), "{missing:?}");
    let failing = client(with_tokens(options(&[node.public]), Vec::new()));
    assert!(matches!(ended(failing.inbox().next()).await, Err(Error::Token(_))));

    let forged = signed_with("the secret of somebody else, long enough", json!({}));
    let alice = client(with_tokens(options(&[node.public]), vec![forged, token("alice")]));
    let refused = ended(alice.send(alice.id(), "forged")).await.unwrap_err();
    assert_eq!(refused.reason().map(Reason::name), Some("token_signature"));
    ended(alice.send(alice.id(), "genuine")).await.unwrap();
    assert_eq!(mail(&alice).await, ["genuine"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn connections_outlast_their_first_token() {
    const LIFETIME: Duration = Duration::from_secs(30);
    let node = TestNode::start(&[SECRET]).await;
    let short = signed_with(SECRET.1, json!({"sub": "alice", "exp": now().plus(LIFETIME).0 / 1000}));
    let alice = client(with_tokens(options(&[node.public]), vec![short, token("alice")]));
    ended(alice.send(alice.id(), "before")).await.unwrap();
    let mut inbox = alice.inbox();
    ended(inbox.next()).await.unwrap();
    // This is a busy handler, which does not poll the inbox.
    tokio::time::sleep(LIFETIME + Duration::from_secs(3)).await;
    ended(alice.send(alice.id(), "after")).await.unwrap();
    assert_eq!(ended(inbox.next()).await.unwrap().data, "after");
    assert_eq!(node.node().metrics.mailbox.sessions_opened.get(), 2);
}
