//! An inbox deletes only what the application has acknowledged, and says whether the backlog was complete.

use futures::FutureExt;
use waystation::client::advanced::{Chunk, Kind, Wanted};
use waystation::client::{Client, Error, Identity, MessageId, Outgoing, Reason};
use waystation::wire::blob::{self, Sealer};

use super::{client, clients, ended, mail, options, text};
use crate::support::application::{Application, handshake};
use crate::support::mailbox::proof;
use crate::support::{TestNode, id, until_async};

#[tokio::test]
async fn what_is_unacknowledged_or_in_a_later_format_stays_and_what_is_unreadable_is_deleted() {
    let node = TestNode::start(&[]).await;
    let [alice, bob] = clients(node.public);
    let first = ended(alice.send(bob.id(), "left")).await.unwrap();
    let chunk = Chunk { kind: Kind::Message, id: MessageId::generate(), total: 0, offset: 0, data: "".into() };
    let mut later = Sealer::new(&Identity::generate().unwrap(), bob.id()).unwrap().seal(&chunk);
    later[0] = 3;
    let mut stranger = Application::idle(node.public, handshake(&id('a'))).await;
    stranger.store("later", &bob.id().to_string(), &later).await;
    stranger.store("junk", &bob.id().to_string(), b"junk").await;
    let mut choosy = bob.inbox_for(Wanted::Only(vec![bob.id()]));
    assert!(ended(choosy.next_waiting()).await.unwrap().is_none());
    ended(choosy.close()).await.unwrap();
    assert_eq!(node.count_blobs(), 3);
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

#[tokio::test]
async fn a_message_says_that_an_earlier_one_waits_at_a_node_that_is_cut_off() {
    let nodes = TestNode::cluster(2, &[]).await;
    let sender = Identity::generate().unwrap();
    let [bob] = clients(nodes[1].public);
    let first = MessageId::generate();
    for (node, id, command) in [(&nodes[0], first, "open"), (&nodes[1], first.successor(), "close")] {
        let alice = Client::new(sender.clone(), options(&[node.public]));
        ended(alice.send(bob.id(), Outgoing::new(command).id(id))).await.unwrap();
    }
    nodes[1].block(&nodes[0]);
    nodes[1].view_is(1).await;
    let message = ended(bob.inbox().next()).await.unwrap();
    assert_eq!((text(&message).as_str(), message.missing), ("close", 1));
}

#[tokio::test]
async fn a_receipt_is_sent_only_if_the_sender_asks_and_the_application_allows() {
    let node = TestNode::start(&[]).await;
    let sender = Identity::from_seed([7; 32]).unwrap();
    let alice = Client::new(sender.clone(), options(&[node.public]));
    let bob = client(options(&[node.public]).allow_receipts(|message| message.data != "secret"));
    let [carol] = clients(node.public);
    let asking = MessageId { stream: *b"rcpt\0\0\0\0abcd\0\0\0\0", sequence: 1000 };
    for recipient in [&bob, &carol] {
        for (id, data) in [(asking, "asks"), (asking.successor(), "secret"), (MessageId::generate(), "plain")] {
            ended(alice.send(recipient.id(), Outgoing::new(data).id(id))).await.unwrap();
        }
        assert_eq!(mail(recipient).await.len(), 3);
    }
    assert_eq!(node.count_blobs(), 1);
    let mut mailbox = Application::open(node.public, proof(7)).await;
    let (from, receipt) = blob::open(&sender, &mailbox.backlog().await.0[0]).unwrap();
    assert_eq!((from, receipt.kind, receipt.data), (bob.id(), Kind::Receipt, asking.to_string().into()));
}
