//! The pings of a peer that serves none itself.

use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::swarm::SwarmEvent;
use libp2p::{Stream, SwarmBuilder, ping};

use crate::support::p2p::{P2P, relay_by, relay_id};
use crate::support::{TestNode, in_time};

async fn is_answered(stream: &mut Stream) -> bool {
    let (ping, mut pong) = (rand::random::<[u8; 32]>(), [0; 32]);
    stream.write_all(&ping).await.is_ok()
        && in_time("a pong", stream.read_exact(&mut pong)).await.is_ok()
        && ping == pong
}

#[tokio::test(flavor = "multi_thread")]
async fn every_ping_is_answered_and_only_the_newest_streams_are_kept() {
    let node = TestNode::start(P2P).await;
    let builder = SwarmBuilder::with_new_identity().with_tokio().with_quic();
    let mut swarm = builder.with_behaviour(|_| libp2p_stream::Behaviour::new()).unwrap().build();
    let mut control = swarm.behaviour().new_control();
    swarm.dial(relay_by(&node, |part| part.tag() == "quic-v1")).unwrap();
    while !matches!(in_time("a connection", swarm.next()).await, Some(SwarmEvent::ConnectionEstablished { .. })) {}
    tokio::spawn(swarm.count());
    let mut streams = Vec::new();
    for number in 0..20 {
        streams.push(control.open_stream(relay_id(&node), ping::PROTOCOL_NAME).await.unwrap());
        assert!(is_answered(&mut streams[number]).await);
    }
    for (number, stream) in streams.iter_mut().enumerate() {
        assert_eq!(is_answered(stream).await, number >= 12, "stream {number}");
    }
}
