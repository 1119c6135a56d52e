//! An inbox deletes only what the application has acknowledged, and says whether the backlog was complete.

use futures::FutureExt;
use waystation::client::{Error, Reason};

use super::{clients, ended, mail, text};
use crate::support::application::{Application, handshake};
use crate::support::{TestNode, id, until_async};

#[tokio::test]
async fn what_is_unacknowledged_or_unreadable_stays_at_the_relay() {
    let node = TestNode::start(&[]).await;
    let [alice, bob] = clients(node.public);
    let first = ended(alice.send(bob.id(), "left")).await.unwrap();
    Application::idle(node.public, handshake(&id('a'))).await.store("m", &bob.id().to_string(), b"later format").await;
    ended(alice.send(bob.id(), "taken")).await.unwrap();

    let mut inbox = bob.inbox();
    let (left, taken) = (ended(inbox.next()).await.unwrap(), ended(inbox.next()).await.unwrap());
    assert_eq!((left.from, left.id, text(&taken).as_str()), (alice.id(), first, "taken"));
    inbox.acknowledge(&taken);
    ended(inbox.close()).await.unwrap();
    assert_eq!(mail(&bob).await, ["left"]);
    assert_eq!(node.count_blobs(), 1);
}

#[tokio::test]
async fn each_end_of_the_backlog_says_whether_a_node_was_missing() {
    let nodes = TestNode::cluster(2, &[]).await;
    let ([alice], [bob]) = (clients(nodes[1].public), clients(nodes[0].public));
    let mut inbox = bob.inbox();
    assert!(ended(inbox.next_waiting()).await.unwrap().is_none());
    ended(alice.send(bob.id(), "new")).await.unwrap();
    let message = ended(inbox.next_waiting()).await.unwrap().unwrap();
    inbox.acknowledge(&message);
    assert!(ended(inbox.next_waiting()).await.unwrap().is_none());

    nodes[0].block(&nodes[1]);
    nodes[0].view_is(1).await;
    assert!(matches!(ended(bob.inbox().next_waiting()).await, Err(Error::PartialBacklog(Reason::Unavailable))));
}

#[tokio::test]
async fn a_caller_who_never_waits_for_long_still_gets_its_messages() {
    let node = TestNode::start(&[]).await;
    let [alice, bob] = clients(node.public);
    ended(alice.send(bob.id(), "hello")).await.unwrap();
    let mut inbox = bob.inbox();
    until_async("the message arrives", async || inbox.next().now_or_never().is_some_and(|next| next.is_ok())).await;
}
