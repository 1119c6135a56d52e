//! The list of the peers that may take a reservation.

use crate::support::metrics::{count, counter_is};
use crate::support::p2p::{relay, with};
use crate::support::peer::TestPeer;
use crate::support::{TestNode, until};

#[tokio::test(flavor = "multi_thread")]
async fn only_listed_and_trusted_peers_reserve_and_any_peer_dials_them() {
    let [listed, trusted, stranger] = [(); 3].map(|()| TestPeer::start());
    let ids = [listed.id, trusted.id].map(|id| id.to_string());
    let settings = [("RELAY_P2P_RESERVATION_PEERS", ids[0].as_str()), ("RELAY_P2P_TRUSTED_PEERS", ids[1].as_str())];
    let node = TestNode::start(&with(&settings)).await;
    listed.reserve(&relay(&node)).await.unwrap();
    trusted.reserve(&relay(&node)).await.unwrap();
    stranger.reserve(&relay(&node)).await.unwrap_err();
    counter_is(|| count(&node.node().metrics.p2p.reservations_refused, "not_listed"), 1).await;
    stranger.dial_through(&relay(&node), listed.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_file_admits_its_new_peers_and_ends_the_reservations_of_removed_ones() {
    let [removed, added] = [(); 2].map(|()| TestPeer::start());
    let folder = tempfile::tempdir().unwrap();
    let (file, new) = (folder.path().join("peers"), folder.path().join("new"));
    std::fs::write(&file, format!("\u{feff}{} # laptop\r\n", removed.id)).unwrap();
    let node = TestNode::start(&with(&[("RELAY_P2P_RESERVATION_PEERS_FILE", file.to_str().unwrap())])).await;
    removed.reserve(&relay(&node)).await.unwrap();
    std::fs::write(&new, added.id.to_string()).unwrap();
    std::fs::rename(&new, &file).unwrap();
    until("the reservation ends", || node.node().metrics.p2p.reservations.get() == 0).await;
    added.reserve(&relay(&node)).await.unwrap();
    added.dial_through(&relay(&node), removed.id).await.unwrap_err();
}
