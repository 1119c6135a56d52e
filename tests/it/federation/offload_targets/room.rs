//! Blobs that a cluster is offered go to its nodes that have free space, whichever node receives the offer.

use waystation::cluster::proto::{MailStandings, frame::Body, reply};
use waystation::mailbox::Goal;

use super::{name_of, refused};
use crate::support::application::{Application, handshake};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::federated_clusters;
use crate::support::intercept::{Verdict, mailbox_frames};
use crate::support::offload::{BLOBS_KEPT, BODY, NO_REBALANCING, STORAGE, THRESHOLD, blobs, fill, knows_of};
use crate::support::{TestNode, id, until, until_async};

/// The number of blobs by which a full node exceeds its offload threshold.
const EXCESS: i64 = 4;
const FULL: u8 = (BLOBS_KEPT + EXCESS) as u8;

/// Makes a node answer like one that accepts no blobs.
pub fn hide(node: &TestNode) {
    mailbox_frames(node, |_, body| match body {
        Body::MailCopies(asked) if asked.messages.is_empty() => {
            Verdict::Reply(reply::Body::MailStandings(MailStandings::default()))
        }
        _ => Verdict::Pass,
    });
}

/// Starts two regions whose first nodes, which receive the offers, become full at the same moment. Each region also has
/// an empty node, which is passed to `prepare`.
async fn full_regions(prepare: fn(&TestNode)) -> Vec<Vec<TestNode>> {
    let regions = federated_clusters(&[2, 2], &[STORAGE, THRESHOLD, NO_REBALANCING]).await;
    let mut federations = Vec::new();
    for (own, other, first) in [(&regions[0], &regions[1], 0), (&regions[1], &regions[0], FULL)] {
        prepare(&own[1]);
        let federation = FakeFederation::transparent(&own[0]);
        federation.seem_full(&[name_of(&other[0])]);
        fill(&own[0], first, FULL).await;
        knows_of(&other[1], &own[0]).await;
        federations.push(federation);
    }
    federations.iter().for_each(|federation| federation.seem_full(&[]));
    regions
}

#[tokio::test]
async fn two_full_nodes_move_only_their_excess_and_the_empty_nodes_get_it() {
    let regions = full_regions(|_| {}).await;
    let is_relieved = |nodes: &Vec<TestNode>| blobs(&nodes[0]) < FULL.into() && blobs(&nodes[1]) > 0;
    until("the empty nodes have blobs", || regions.iter().all(is_relieved)).await;
    for nodes in &regions {
        nodes[0].node().mailbox.offload(Goal::Fast(0.1), |_| {}).await.unwrap();
    }
    for nodes in &regions {
        assert_eq!((blobs(&nodes[0]), blobs(&nodes[1])), (BLOBS_KEPT, EXCESS));
        assert_eq!(nodes[0].node().metrics.offload.blobs_received.get(), 0);
    }
    until_async("a recipient gets each blob once", async || {
        let (mut all, _) = Application::open(regions[0][0].public, handshake(&id('b'))).await.backlog().await;
        all.sort();
        all.into_iter().eq((0..2 * FULL).map(|number| vec![number; BODY]))
    })
    .await;
}

#[tokio::test]
async fn two_full_nodes_swap_no_blobs_if_they_cannot_pass_them_on() {
    let regions = full_regions(hide).await;
    until("both have refused", || regions.iter().all(|nodes| refused(&nodes[0], "full") > 0)).await;
    assert!(regions.iter().flatten().all(|node| node.node().metrics.offload.blobs_received.get() == 0));
}
