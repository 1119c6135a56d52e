//! Tests of clients over TCP, without a network.

use std::time::Duration;

use stun_types::message::{BINDING, MessageWrite as _};
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

use super::messages::{User, request};
use super::support::Node;
use crate::Transport;
use crate::stream::serve_stream;
use crate::worker::Workers;

#[tokio::test]
async fn a_client_that_has_sent_many_messages_lets_other_tasks_run() {
    const MESSAGES: usize = 10_000;
    let (shared, address) = (Node::new().shared, User::new("alice", 1).client.address);
    let workers = Workers::new(shared.clone(), [([None, None], None)]).unwrap();
    let requests = request(BINDING, &[]).finish().repeat(MESSAGES);
    let (mut client, server) = tokio::io::duplex(requests.len());
    client.write_all(&requests).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut serving = Box::pin(serve_stream(&workers, server, address, Transport::Tcp, deadline));
    assert!(futures::poll!(&mut serving).is_pending());
    let answered = shared.metrics.turn.bindings.get();
    assert!((1..1000).contains(&answered), "{answered}");
}

#[tokio::test(start_paused = true)]
async fn a_client_without_an_allocation_is_cut_at_the_deadline_or_a_minute_after_its_first_message() {
    let workers = Workers::new(Node::new().shared, [([None, None], None)]).unwrap();
    let address = User::new("alice", 1).client.address;
    for (messages, seconds) in [(0, 10), (1, 60)] {
        let ((mut client, server), begun) = (tokio::io::duplex(4096), Instant::now());
        client.write_all(&request(BINDING, &[]).finish().repeat(messages)).await.unwrap();
        serve_stream(&workers, server, address, Transport::Tcp, begun + Duration::from_secs(10)).await;
        assert_eq!(begun.elapsed(), Duration::from_secs(seconds));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_no_responses_is_not_read_either() {
    let (shared, address) = (Node::new().shared, User::new("alice", 1).client.address);
    let workers = Workers::new(shared.clone(), [([None, None], None)]).unwrap();
    let (requests, (_client, server)) = (request(BINDING, &[]).finish().repeat(1000), tokio::io::duplex(1));
    serve_stream(&workers, tokio::io::join(&requests[..], server), address, Transport::Tcp, Instant::now()).await;
    assert_eq!(shared.metrics.turn.bindings.get(), 65);
}
