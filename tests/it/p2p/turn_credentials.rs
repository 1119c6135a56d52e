//! Credentials for a TURN server, as clients of Dusk request them.

use libp2p::PeerId;
use waystation::security::turn_password::turn_password;

use crate::support::TestNode;
use crate::support::dusk::TURN_CREDENTIALS;
use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{P2P, connected, relay_id, with};

const SECRET: &str = "a secret of two servers";

#[tokio::test(flavor = "multi_thread")]
async fn credentials_name_the_peer_and_are_valid_at_a_server_with_the_same_secret() {
    let turn = [
        ("DUSK_TURN_SECRET", SECRET),
        ("DUSK_TURN_PUBLIC_IP", "2001:db8::1"),
        ("DUSK_TURN_UDP_PORT", "3479"),
        ("DUSK_TURN_TCP_PORT", "3480"),
        ("RELAY_TURN_CREDENTIALS_TTL_SECS", "3600"),
    ];
    let node = TestNode::start(&with(&turn)).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    for named in [peer.id.to_string(), PeerId::random().to_string(), "somebody else".into()] {
        let given = peer.turn_credentials(at, &named).await.unwrap();
        let (expiry, whose) = given.username.split_once(':').unwrap();
        let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let left = expiry.parse::<u64>().unwrap() - now;
        assert!(given.ttl == 3600 && (3590..=3600).contains(&left), "{given:?}");
        assert_eq!(whose, peer.id.to_string());
        assert_eq!(given.password, turn_password(SECRET.as_bytes(), &given.username));
        assert_eq!(given.uris, ["turn:[2001:db8::1]:3479", "turn:[2001:db8::1]:3480?transport=tcp"]);
    }
    counter_is(|| node.node().metrics.p2p.turn_credentials.get(), 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_turn_server_no_credentials_are_returned() {
    let host = ("DUSK_TURN_PUBLIC_HOST", "turn.example");
    let empty = [("DUSK_TURN_SECRET", ""), host];
    let off = [("DUSK_TURN_SECRET", SECRET), host, ("DUSK_TURN_ENABLED", "false")];
    for settings in [P2P, &with(&empty), &with(&off)] {
        let node = TestNode::start(settings).await;
        let peer = connected(&node).await;
        assert!(!peer.supports(relay_id(&node), TURN_CREDENTIALS).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_and_excess_requests_get_no_answer() {
    let turn =
        [("RELAY_TURN_SECRET", SECRET), ("RELAY_TURN_PUBLIC_HOST", "turn.example"), ("RELAY_P2P_PEER_RATE_LIMIT", "3")];
    let node = TestNode::start(&with(&turn)).await;
    let (peer, at) = (connected(&node).await, relay_id(&node));
    let metrics = node.node().metrics.clone();
    for request in [&b"\xa0"[..], b"\xff"] {
        assert!(peer.request(at, TURN_CREDENTIALS, request).await.is_empty(), "{request:x?}");
    }
    counter_is(|| count(&metrics.p2p.streams_refused, "malformed"), 2).await;
    assert!(peer.turn_credentials(at, "x").await.is_some());
    assert!(peer.turn_credentials(at, "x").await.is_none());
    counter_is(|| count(&metrics.p2p.turn_credentials_refused, "peer_rate"), 1).await;
    assert!(connected(&node).await.turn_credentials(at, "x").await.is_some(), "another peer");
}
