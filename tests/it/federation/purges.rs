//! Purges of mailboxes whose blobs are offloaded to another cluster, or were before.

use futures::future::join_all;
use serde_json::json;
use waystation::cluster::proto::frame::Body;
use waystation::mailbox::Goal;

use crate::support::backends::{apply, on_both_backends};
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{NO_PEERS, two_clusters};
use crate::support::offload::{HUGE_STORAGE, STORAGE, ZERO_THRESHOLD, blobs, fill, read};
use crate::support::{TestMailbox, id, until};

#[apply(on_both_backends)]
#[tokio::test]
async fn moved_messages_are_acknowledged_at_a_cluster_that_a_purge_does_not_reach() {
    let (us, eu) = two_clusters(&[STORAGE], [&[ZERO_THRESHOLD], &[HUGE_STORAGE]]).await;
    fill(&us, 0, 3).await;
    until("they have moved", || blobs(&us) == 0 && blobs(&eu) == 3).await;
    let federation = FakeFederation::transparent(&us);
    federation.ask_only(|body| !matches!(body, Body::MailPurge(_)));
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    read(&mut recipient, 3).await;
    assert_eq!(recipient.purge().await, 0);
    until("the other cluster is notified", || blobs(&eu) == 0).await;
}

#[apply(on_both_backends)]
#[ignore = "slow"]
#[tokio::test]
async fn a_blob_that_arrives_from_another_cluster_during_a_purge_is_deleted() {
    const MAILBOXES: usize = 100;
    const ROUNDS: usize = 8;
    let settings = [("RELAY_FEDERATION_OFFLOAD_THRESHOLD", "0.9")];
    let (us, eu) = two_clusters(&settings, [&[], &[NO_PEERS]]).await;
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    for round in 0..ROUNDS {
        let names: Vec<_> = (0..MAILBOXES).map(|number| format!("{round:032}{number:032}")).collect();
        let mut purging = Vec::new();
        for name in &names {
            sender.store(name, name, b"x").await;
            purging.push(TestMailbox::quiet(eu.public, name).await);
        }
        let everything = us.node().mailbox.offload(Goal::Fast(0.0), |_| {});
        // The purges are spread over time, so that some fall between the steps of an arriving blob.
        let purges = join_all(purging.iter_mut().enumerate().map(async |(number, client)| {
            for _ in 0..number * 5 {
                tokio::task::yield_now().await;
            }
            client.send_message("p", &json!({"type": "PurgeRequest"})).await;
            // A blob that arrived before the purge may be delivered first.
            while client.next_message().await["payload"]["type"] != "PurgeResponse" {}
        }));
        let (offloaded, ()) = tokio::join!(everything, async { drop(purges.await) });
        offloaded.unwrap();
        // Blobs that were refused have stayed at the other cluster.
        until("nothing stays", || blobs(&eu) == 0).await;
    }
}
