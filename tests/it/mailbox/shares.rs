//! Heavy senders leave room in a mailbox for light ones, and a sender is charged only for what it has waiting.

use std::net::IpAddr;

use crate::support::application::{Application, handshake, update};
use crate::support::backends::{apply, on_both_backends};
use crate::support::mailbox::{proof, with};
use crate::support::{Socket, TestNode, id, until};

const ANY_RATE: (&str, &str) = ("RELAY_RATE_LIMIT", "100000");

/// Connects with the key of this seed, from the address `127.0.0.HOME`.
async fn sender(node: &TestNode, seed: u8, home: u8) -> Application {
    let socket = Socket::open(node.public, "/", Some(IpAddr::from([127, 0, 0, home]))).await.unwrap();
    let handshake = with(proof(seed), serde_json::json!({"send_only": true}));
    let mut sender = Application::attempt_on(socket, handshake).await;
    sender.expect("HandshakeAck").await;
    sender.expect("CaughtUp").await;
    sender
}

/// Sends so many blobs at once. Returns the number of stored ones, which must come before all refusals.
async fn flood(sender: &mut Application, count: usize, bytes: usize) -> usize {
    for _ in 0..count {
        sender.send(&rand::random::<u64>().to_string(), &update(&id('b')), &vec![0; bytes]).await;
    }
    let mut answers = Vec::new();
    for _ in 0..count {
        let answer = sender.next().await.payload;
        answers.push(answer.get("reason").unwrap_or(&answer["status"]).as_str().unwrap().to_owned());
    }
    let stored = answers.iter().take_while(|answer| *answer == "Stored").count();
    assert!(answers[stored..].iter().all(|answer| answer == "sender_share"), "{answers:?}");
    stored
}

#[apply(on_both_backends)]
#[tokio::test]
async fn each_heavy_sender_leaves_room_for_the_next_in_blobs_and_in_bytes() {
    for limit in [("RELAY_MAX_BLOBS_PER_USER", "100"), ("RELAY_MAX_STORAGE_PER_USER", "100000")] {
        let node = TestNode::start(&[limit, ANY_RATE]).await;
        let mut stored = Vec::new();
        for (stranger, count) in [(2, 52), (3, 42), (4, 7), (5, 5)] {
            stored.push(flood(&mut sender(&node, stranger, stranger).await, count, 1000 - 512).await);
        }
        assert_eq!(stored, [50, 40, 5, 3], "{limit:?}");
        assert_eq!(flood(&mut sender(&node, 9, 4).await, 1, 1000 - 512).await, 0, "a new key gains nothing");
        sender(&node, 6, 6).await.store("m", &id('b'), b"A friend").await;
    }
}

#[tokio::test]
async fn without_fair_sharing_two_senders_get_the_whole_mailbox() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "20"), ("RELAY_FAIR_SHARING", "false")]).await;
    for stranger in [2, 3] {
        assert_eq!(flood(&mut sender(&node, stranger, stranger).await, 10, 1).await, 10);
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn an_address_is_not_charged_for_the_blobs_of_another_whether_it_keeps_its_key_or_not() {
    let node = TestNode::start(&[("RELAY_MAX_BLOBS_PER_USER", "10"), ANY_RATE]).await;
    for (night, key) in [3, 3, 3, 4, 5, 6].into_iter().enumerate() {
        assert_eq!(flood(&mut sender(&node, 2, 2).await, 4, 1).await, 4, "night {night}");
        assert_eq!(flood(&mut sender(&node, key, 3).await, 4, 1).await, 4, "night {night}");
        let mut recipient = Application::open(node.public, handshake(&id('b'))).await;
        for _ in 0..8 {
            let blob = recipient.expect_blob(&[0]).await.id;
            let ack = serde_json::json!({"type": "Acknowledgment", "message_id": blob, "status": "Delivered"});
            recipient.send("ack", &ack, b"").await;
        }
        until("the mailbox is empty", || node.node().metrics.mailbox.acknowledged.get() == 8 * (night as u64 + 1))
            .await;
    }
}
