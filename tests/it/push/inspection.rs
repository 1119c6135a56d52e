//! What `admin inspect` shows of a subscription.

use super::{Setup, request, subscription};
use crate::admission::{SECRET, token};
use crate::support::admin::{printed, run};
use crate::support::application::Application;
use crate::support::mailbox::{proof, proven_id};
use crate::support::{Socket, TestNode};

#[tokio::test]
async fn a_subscription_is_shown_without_its_path_and_leads_to_the_block_of_its_subject() {
    let setup = Setup::new().await;
    let node = TestNode::start(&setup.with(&[SECRET])).await;
    let socket = Socket::open(node.public, &format!("/?access_token={}", token("bob")), None).await.unwrap();
    let mut client = Application::attempt_on(socket, proof(1)).await;
    client.expect("HandshakeAck").await;
    client.backlog().await;
    request(&mut client, &subscription(&setup.service.url("/secret"))).await;
    printed(node.node().admin, &["block", "bob"]).await;
    drop(client);
    node.websockets_are(0).await;
    let shown = String::from_utf8(run(node.node().admin, &["inspect", &proven_id(1)]).await.stdout).unwrap();
    assert!(shown.contains("through 127.0.0.3,") && shown.contains("subject bob is blocked"), "{shown}");
    assert!(!shown.contains("secret"), "{shown}");
}
