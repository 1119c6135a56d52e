//! Gossipsub: messages that peers publish at one node reach the subscribers of all nodes.

use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::Stream;
use libp2p::identity::Keypair;
use libp2p_stream::IncomingStreams;
use waystation::observe::metrics::{Dropped, P2pMetrics};

use crate::support::gossiper::{
    As, DIRECTORY, Gossiper, MESHSUB, PubsubMessage, SYNC, announcing, publishing, publishing_bytes, requesting,
    subscribing,
};
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, next_message, relay, relay_id, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, in_time, until};

/// Size of a message whose RPC is nearly as large as rust-libp2p accepts.
const LARGE: usize = 65_000;

pub(super) fn p2p(node: &TestNode) -> &P2pMetrics {
    &node.node().metrics.p2p
}

fn dropped(node: &TestNode, reason: &'static str) -> u64 {
    node.node().metrics.dropped.get_or_create(&Dropped { queue: "gossip", reason }).get()
}

/// Waits until the peers of a node have `count` subscriptions.
pub(super) async fn subscriptions(node: &TestNode, count: i64) {
    until("the relay knows the subscriptions", || p2p(node).gossip_subscriptions.get() == count).await;
}

/// A stock peer that has subscribed to one topic.
pub(super) async fn subscriber(node: &TestNode, topic: &'static str) -> Gossiper {
    let before = p2p(node).gossip_subscriptions.get();
    let peer = Gossiper::join(&relay(node), As::Explicit, &[topic]).await;
    subscriptions(node, before + 1).await;
    peer
}

/// Opens a stream on which a peer can send any RPC.
pub(super) async fn rpc_stream(node: &TestNode, peer: &TestPeer) -> Stream {
    peer.dial(&relay(node), relay_id(node)).await.unwrap();
    peer.open(relay_id(node), MESHSUB).await
}

pub(super) async fn send_rpc(stream: &mut Stream, rpc: &[u8]) {
    stream.write_all(rpc).await.unwrap();
    stream.flush().await.unwrap();
}

/// A peer that has subscribed to one topic, and the streams that the relay opens to it. Nothing reads them yet.
pub(super) async fn raw_subscriber(node: &TestNode, topic: &str) -> (Stream, TestPeer, IncomingStreams) {
    let (before, peer) = (p2p(node).gossip_subscriptions.get(), TestPeer::start());
    let incoming = peer.incoming(MESHSUB);
    let mut stream = rpc_stream(node, &peer).await;
    send_rpc(&mut stream, &subscribing(topic)).await;
    subscriptions(node, before + 1).await;
    (stream, peer, incoming)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_published_at_one_node_reaches_subscribers_at_all_nodes() {
    for how in [As::Explicit, As::Mesh, As::Old] {
        let nodes = TestNode::cluster(2, P2P).await;
        let topics = [DIRECTORY, SYNC];
        let first = Gossiper::join(&relay(&nodes[0]), how, &topics).await;
        let mut local = Gossiper::join(&relay(&nodes[0]), how, &topics).await;
        let mut remote = Gossiper::join(&relay(&nodes[1]), how, &topics).await;
        subscriptions(&nodes[0], 4).await;
        subscriptions(&nodes[1], 2).await;
        if how != As::Explicit {
            first.is_meshed(SYNC).await;
            remote.is_meshed(SYNC).await;
        }
        for (topic, data) in [(SYNC, vec![1; LARGE]), (DIRECTORY, b"a profile".to_vec()), (SYNC, b"after it".to_vec())]
        {
            first.publish(topic, &data).await.unwrap();
            for peer in [&mut local, &mut remote] {
                assert!(peer.receive().await == (topic.to_owned(), first.id, data.clone()), "{how:?} {topic}");
            }
        }
        remote.publish(SYNC, b"back").await.unwrap();
        assert_eq!(local.receive().await, (SYNC.to_owned(), remote.id, b"back".to_vec()), "{how:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_without_a_valid_signature_are_not_forwarded() {
    let node = TestNode::start(P2P).await;
    let (mut listener, peer) = (subscriber(&node, SYNC).await, TestPeer::start());
    let mut stream = rpc_stream(&node, &peer).await;
    let (key, other) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
    let good = PubsubMessage::by(&key, 1, SYNC, b"good");
    let bad = [
        ("signature", PubsubMessage { data: Some(b"changed".to_vec()), ..good.clone() }),
        ("signature", PubsubMessage::in_the_name_of(listener.id, &other, 1, SYNC, b"forged")),
        ("signature", PubsubMessage { from: Some(b"nobody".to_vec()), ..good.clone() }),
        ("unsigned", PubsubMessage { signature: None, ..good.clone() }),
        ("source", PubsubMessage { from: None, ..good.clone() }),
        ("number", PubsubMessage { seqno: Some(vec![1; 9]), ..good.clone() }),
        ("topic", PubsubMessage { topic: None, ..good.clone() }),
        ("topic", PubsubMessage::by(&key, 2, "dusk/relay/federation", b"not passed on")),
        ("topic", PubsubMessage::by(&key, 3, DIRECTORY, b"subscribed to by nobody")),
        ("too_large", PubsubMessage { data: Some(vec![0; 1 << 20]), ..good.clone() }),
    ];
    for (_, message) in &bad {
        send_rpc(&mut stream, &publishing(std::slice::from_ref(message))).await;
    }
    // A forged message does not use up the sequence number of the peer that it names.
    send_rpc(&mut stream, &publishing(&[PubsubMessage::by(&other, 1, SYNC, b"first"), good])).await;
    assert_eq!(listener.receive().await.2, b"first");
    assert_eq!(listener.receive().await.2, b"good");
    for reason in ["signature", "unsigned", "source", "number", "too_large"] {
        let sent = bad.iter().filter(|(why, _)| *why == reason).count();
        counter_is(|| count(&p2p(&node).gossip_refused, reason), sent as u64).await;
    }
    counter_is(|| count(&p2p(&node).gossip_refused, "topic"), 2).await;
    counter_is(|| p2p(&node).gossip_received.get(), 3).await;
}

/// go-libp2p-pubsub signs and verifies unknown fields. Peers of rust-libp2p accept no message that has any, so the
/// subscriber in this test reads the stream itself.
#[tokio::test(flavor = "multi_thread")]
async fn unknown_fields_of_a_message_are_forwarded() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (_stream, _listener, mut incoming) = raw_subscriber(&nodes[1], SYNC).await;
    let publisher = TestPeer::start();

    // Field 100, and a message of nine bytes in it.
    let unknown = [&[0xa2, 0x06, 9][..], b"a new one"].concat();
    let message = PubsubMessage::with(&Keypair::generate_ed25519(), 1, SYNC, b"hello", &unknown);
    send_rpc(&mut rpc_stream(&nodes[0], &publisher).await, &publishing_bytes(&message)).await;
    let (_, mut relayed) = in_time("the relay opens a stream", incoming.next()).await.unwrap();
    let received = async {
        let (mut bytes, mut buffer) = (Vec::<u8>::new(), [0; 1024]);
        while !bytes.windows(message.len()).any(|part| part == message) {
            let length = relayed.read(&mut buffer).await.unwrap();
            assert!(length > 0, "the stream has ended after {bytes:x?}");
            bytes.extend(&buffer[..length]);
        }
    };
    in_time("the message comes as it was", received).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_published_several_times_is_delivered_once() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (mut listener, here, there) = (subscriber(&nodes[1], SYNC).await, TestPeer::start(), TestPeer::start());
    let (mut at_first, mut at_second) = (rpc_stream(&nodes[0], &here).await, rpc_stream(&nodes[1], &there).await);
    let key = Keypair::generate_ed25519();
    let (once, next) = (PubsubMessage::by(&key, 1, SYNC, b"once"), PubsubMessage::by(&key, 2, SYNC, b"next"));
    send_rpc(&mut at_first, &publishing(&[once.clone(), once.clone()])).await;
    assert_eq!(listener.receive().await.2, b"once");
    send_rpc(&mut at_second, &publishing(&[once, next])).await;
    assert_eq!(listener.receive().await.2, b"next");
    for node in &nodes {
        counter_is(|| count(&p2p(node).gossip_refused, "duplicate"), 1).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_does_not_read_delays_no_other() {
    let node = TestNode::start(P2P).await;
    let (mut listener, publisher) = (subscriber(&node, SYNC).await, subscriber(&node, DIRECTORY).await);
    let deaf = raw_subscriber(&node, SYNC).await;
    // More than its queue and its stream hold. After 20 seconds, which a busy machine may need, its queue is emptied.
    let mut has_waited = false;
    for number in 0..56_u8 {
        publisher.publish(SYNC, &[number; LARGE]).await.unwrap();
        assert_eq!(listener.receive().await.2[0], number);
        has_waited |= p2p(&node).gossip_waiting_bytes.get() > 0;
    }
    let not_sent: u64 = ["full", "slow", "shut"].map(|reason| dropped(&node, reason)).iter().sum();
    assert!(has_waited && not_sent > 10, "{not_sent}");
    drop(deaf);
    until("nothing waits for who has gone", || p2p(&node).gossip_waiting_bytes.get() == 0).await;
    subscriptions(&node, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_rate_limit_is_enforced() {
    for (setting, value, size, refused) in [
        ("RELAY_P2P_GOSSIP_RATE_LIMIT", "2", 1, "peer_rate"),
        ("RELAY_P2P_GOSSIP_ADDRESS_RATE_LIMIT", "2", 1, "address_rate"),
        ("RELAY_P2P_GOSSIP_BYTES", "131072", 60_000, "peer_bytes"),
        ("RELAY_P2P_GOSSIP_ADDRESS_BYTES", "131072", 60_000, "address_bytes"),
    ] {
        let [bound, trusted] = [(); 2].map(|()| TestPeer::start());
        let trust = trusted.id.to_string();
        let node = TestNode::start(&with(&[(setting, value), ("RELAY_P2P_TRUSTED_PEERS", &trust)])).await;
        let (mut listener, key) = (subscriber(&node, SYNC).await, Keypair::generate_ed25519());
        let message = |number: u8| publishing(&[PubsubMessage::by(&key, number.into(), SYNC, &vec![number; size])]);
        let mut stream = rpc_stream(&node, &bound).await;
        for number in 1..=3 {
            send_rpc(&mut stream, &message(number)).await;
        }
        counter_is(|| count(&p2p(&node).gossip_refused, refused), 1).await;
        let mut stream = rpc_stream(&node, &trusted).await;
        send_rpc(&mut stream, &message(4)).await;
        for number in [1, 2, 4] {
            assert_eq!(listener.receive().await.2[0], number, "{setting}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bytes_sent_for_one_source_are_limited() {
    let node = TestNode::start(&with(&[("RELAY_P2P_GOSSIP_SEND_BYTES", "131072")])).await;
    let (mut listener, other) = (subscriber(&node, SYNC).await, TestPeer::start());
    // Each message is larger than the source's share.
    let message = |number| publishing(&[PubsubMessage::by(&Keypair::generate_ed25519(), number, SYNC, &[7; 60_000])]);
    let mut stream = rpc_stream(&node, &other).await;
    send_rpc(&mut stream, &message(1)).await;
    assert_eq!(listener.receive().await.2.len(), 60_000);
    assert_eq!(dropped(&node, "send_share"), 0);
    send_rpc(&mut stream, &message(2)).await;
    until("its share is used up", || dropped(&node, "send_share") == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine"]
async fn the_memory_of_queued_messages_is_limited_and_slow_subscribers_delay_no_other() {
    let (node, _clock) = TestNode::with_stopped_clock(&with(&[("RELAY_P2P_GOSSIP_QUEUE_BYTES", "131072")])).await;
    let (mut listener, publisher) = (subscriber(&node, SYNC).await, subscriber(&node, DIRECTORY).await);
    let _deaf = raw_subscriber(&node, SYNC).await;
    for number in 0..40_u8 {
        publisher.publish(SYNC, &[number; 60_000]).await.unwrap();
        assert_eq!(listener.receive().await.2[0], number);
        assert!(p2p(&node).gossip_waiting_bytes.get() <= 131_072);
    }
    counter_is(|| dropped(&node, "memory") > 10, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_several_connections_gets_each_message_once_until_the_last_closes() {
    for how in [As::Explicit, As::Mesh] {
        let node = TestNode::start(P2P).await;
        let mut peer = Gossiper::join(&relay(&node), how, &[SYNC]).await;
        subscriptions(&node, 1).await;
        let publisher = subscriber(&node, DIRECTORY).await;
        for number in 0..3_u8 {
            peer.connect_again();
            until("it has two connections", || p2p(&node).connections.get() == 3).await;
            publisher.publish(SYNC, &[number, 1]).await.unwrap();
            assert_eq!(peer.receive().await.2, [number, 1], "{how:?}");
            peer.close_oldest();
            until("it has one", || p2p(&node).connections.get() == 2).await;
            publisher.publish(SYNC, &[number, 2]).await.unwrap();
            assert_eq!(peer.receive().await.2, [number, 2], "{how:?}");
        }
        counter_is(|| p2p(&node).gossip_sent.get(), 6).await;
        assert_eq!((p2p(&node).gossip_peers.get(), p2p(&node).gossip_subscriptions.get()), (2, 2));
        drop(peer);
        subscriptions(&node, 1).await;
    }
}

/// Stock peers end gossip on a connection at its fifth stream.
#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_is_replaced_repeatedly_gets_four_streams_and_is_then_closed() {
    let node = TestNode::start(P2P).await;
    let (_stream, peer, mut streams) = raw_subscriber(&node, SYNC).await;
    for _ in 0..4 {
        in_time("the relay opens a stream", streams.next()).await.unwrap();
        let newer = peer.start_again();
        let mut incoming = newer.incoming(MESHSUB);
        let _stream = rpc_stream(&node, &newer).await;
        in_time("the relay opens a stream on the newer connection", incoming.next()).await.unwrap();
    }
    until("the relay closes the connection", || p2p(&node).connections.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_too_many_refused_messages_loses_its_stream_and_then_its_connection() {
    let (node, peer) = (TestNode::start(P2P).await, TestPeer::start());
    let mut stream = rpc_stream(&node, &peer).await;
    let empty = PubsubMessage { from: None, data: None, seqno: None, topic: None, signature: None };
    send_rpc(&mut stream, &publishing(&vec![empty.clone(); 1025])).await;
    counter_is(|| count(&p2p(&node).streams_refused, "too_many"), 1).await;
    assert!(count(&p2p(&node).gossip_refused, "source") == 0, "none of them is looked at");
    // The number that is refused first depends on the speed of the machine.
    for _ in 0..100 {
        if stream.write_all(&publishing(&vec![empty.clone(); 64])).await.is_err() || stream.flush().await.is_err() {
            break;
        }
    }
    counter_is(|| count(&p2p(&node).streams_refused, "refused_much"), 1).await;
    let refused = count(&p2p(&node).gossip_refused, "source") + count(&p2p(&node).gossip_refused, "peer_rate");
    assert!(refused >= 1200, "{refused}");
    // Like js-libp2p, the peer opens no other stream.
    until("the connection is closed", || p2p(&node).connections.get() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_messages_are_counted_and_leave_the_connection_open() {
    let node = TestNode::start(P2P).await;
    let (mut listener, peer, at) = (subscriber(&node, SYNC).await, TestPeer::start(), relay_id(&node));
    drop(rpc_stream(&node, &peer).await);
    for (nth, bad) in
        [&[0x02, 0x0a, 0x09][..], &[0xff, 0xff, 0xff, 0x7f], &[0x80, 0x00], &[0x01, 0x07]].iter().enumerate()
    {
        peer.request(at, MESHSUB, bad).await;
        let refused = || count(&p2p(&node).streams_refused, "malformed");
        counter_is(refused, nth as u64 + 1).await;
    }
    // Its connection stays open, and valid messages are forwarded.
    let mut stream = peer.open(at, MESHSUB).await;
    send_rpc(&mut stream, &publishing(&[PubsubMessage::by(&Keypair::generate_ed25519(), 1, SYNC, b"sense")])).await;
    assert_eq!(listener.receive().await.2, b"sense");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_goes_on_after_an_rpc_that_is_too_long_or_malformed() {
    let node = TestNode::start(P2P).await;
    let (mut listener, peer) = (subscriber(&node, SYNC).await, TestPeer::start());
    let mut stream = rpc_stream(&node, &peer).await;
    for rpc in [publishing_bytes(&vec![0; 2 << 20]), vec![0x01, 0x07]] {
        send_rpc(&mut stream, &rpc).await;
    }
    let batch: Vec<_> = (0..70_u8).map(|number| PubsubMessage::by(&peer.key, number.into(), SYNC, &[number])).collect();
    send_rpc(&mut stream, &publishing(&batch)).await;
    for number in 0..70 {
        assert_eq!(listener.receive().await.2, [number]);
    }
    counter_is(|| count(&p2p(&node).gossip_refused, "too_large"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a quiet machine"]
async fn a_message_of_a_megabyte_reaches_the_subscribers_that_can_read_it_and_harms_no_other() {
    let nodes = TestNode::cluster(2, P2P).await;
    let (mut of_rust, of_go) = (subscriber(&nodes[1], SYNC).await, TestPeer::start_as_of_go());
    let mut incoming = of_go.incoming(MESHSUB);
    let mut subscription = rpc_stream(&nodes[1], &of_go).await;
    send_rpc(&mut subscription, &subscribing(SYNC)).await;
    subscriptions(&nodes[1], 2).await;
    let (_, mut relayed) = in_time("the relay opens a stream", incoming.next()).await.unwrap();
    let _topics = next_message(&mut relayed).await;

    let publisher = TestPeer::start();
    let mut stream = rpc_stream(&nodes[0], &publisher).await;
    for (number, data) in [(1, &vec![1; 1_048_000][..]), (2, b"small")] {
        let rpc = publishing(&[PubsubMessage::by(&publisher.key, number, SYNC, data)]);
        send_rpc(&mut stream, &rpc).await;
        assert!(next_message(&mut relayed).await == rpc, "message {number}");
    }
    assert_eq!(of_rust.receive().await.2, b"small");
    counter_is(|| dropped(&nodes[1], "too_large"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_announced_message_is_requested_once_unless_it_has_arrived() {
    let node = TestNode::start(P2P).await;
    let (mut stream, peer, mut incoming) = raw_subscriber(&node, SYNC).await;
    let (_, mut relayed) = in_time("the relay opens a stream", incoming.next()).await.unwrap();
    let _topics = next_message(&mut relayed).await;
    let [arrived, missing] = [1_u64, 2].map(|number| [&peer.id.to_bytes()[..], &number.to_be_bytes()].concat());
    send_rpc(&mut stream, &publishing(&[PubsubMessage::by(&peer.key, 1, SYNC, b"first")])).await;
    send_rpc(&mut stream, &announcing("another topic", &[b"elsewhere"])).await;
    send_rpc(&mut stream, &announcing(SYNC, &[&arrived, &missing])).await;
    assert_eq!(next_message(&mut relayed).await, requesting(&missing));
    send_rpc(&mut stream, &announcing(SYNC, &[&missing, b"an id of the application"])).await;
    assert_eq!(next_message(&mut relayed).await, requesting(b"an id of the application"));
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_is_limited_to_the_configured_topics_and_can_be_disabled() {
    let node = TestNode::start(&with(&[("RELAY_P2P_GOSSIP_TOPICS", "a, b")])).await;
    let mut listener = subscriber(&node, "b").await;
    let publisher = subscriber(&node, "a").await;
    publisher.publish("b", b"heard").await.unwrap();
    assert_eq!(listener.receive().await.2, b"heard");
    let silent = TestNode::start(&with(&[("RELAY_P2P_GOSSIP_TOPICS", "none")])).await;
    let peer = TestPeer::start();
    peer.dial(&relay(&silent), relay_id(&silent)).await.unwrap();
    assert!(peer.try_open(relay_id(&silent), MESHSUB).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_keeps_a_connection_open_and_a_gossipsub_stream_does_not() {
    let (node, clock) = TestNode::with_stopped_clock(&with(&[("RELAY_P2P_IDLE_TIMEOUT_SECS", "5")])).await;
    // Peers that have the relay in their mesh do not disconnect by themselves.
    let mut listener = Gossiper::join(&relay(&node), As::Mesh, &[SYNC]).await;
    listener.is_meshed(SYNC).await;
    let (idle, publisher) = (TestPeer::start(), TestPeer::start());
    let mut unused = rpc_stream(&node, &idle).await;
    let read = clock.run_until(in_time("the relay closes the connection", unused.read(&mut [0]))).await;
    assert_eq!(read.unwrap_or_default(), 0);
    let message = PubsubMessage::by(&publisher.key, 1, SYNC, b"heard");
    send_rpc(&mut rpc_stream(&node, &publisher).await, &publishing(&[message])).await;
    assert_eq!(listener.receive().await.2, b"heard");
}
