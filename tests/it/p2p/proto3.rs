//! Requests without a type field. A proto3 encoder omits the field when its value is 0, so the relay must assume that
//! type.

use libp2p::StreamProtocol;

use crate::support::TestNode;
use crate::support::p2p::{P2P, connected, relay_id};

#[tokio::test(flavor = "multi_thread")]
async fn a_request_without_a_type_is_answered_as_one_of_the_first_type() {
    let node = TestNode::start(P2P).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    let ask = async |protocol, request: &[u8]| peer.request(at, StreamProtocol::new(protocol), request).await;

    // py-libp2p registers unsigned addresses. The expected answer is status 101, E_INVALID_SIGNED_PEER_RECORD.
    let answer = ask("/rendezvous/1.0.0", &[10, 0x12, 8, 0x0a, 1, b'x', 0x12, 3, 0x0a, 1, 7]).await;
    assert!(matches!(answer[..], [_, 0x08, 1, 0x1a, _, 0x08, 101, ..]), "{answer:x?}");

    // The request is understood, so the answer is not E_BAD_REQUEST. It is E_DIAL_REFUSED, because the peer has no
    // public address.
    assert_eq!(ask("/libp2p/autonat/1.0.0", &[4, 0x12, 2, 0x0a, 0]).await, [6, 0x08, 1, 0x1a, 2, 0x08, 101]);

    ask("/libp2p/circuit/relay/0.2.0/hop", &[0]).await;
    assert_eq!(node.node().metrics.p2p.reservations.get(), 1);
}
