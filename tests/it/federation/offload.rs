//! Offload of blobs to a federated cluster: when it happens, which blobs move, and that each is delivered once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use waystation::cluster::proto::frame::Body;
use waystation::domain::mailbox::MailboxKey;
use waystation::mailbox::Goal;

use crate::support::backends::{apply, on_both_backends};
use crate::support::cluster::all_settle;
use crate::support::fake_federation::FakeFederation;
use crate::support::federation::{
    FEDERATION_SECRET, NO_PEERS, federated_clusters, federated_clusters_with, two_clusters,
};
use crate::support::gate::Gate;
use crate::support::metrics::{count, counter_is};
use crate::support::offload::{
    BLOBS_KEPT, BODY, HUGE_STORAGE, NO_REBALANCING, STORAGE, THRESHOLD, ZERO_THRESHOLD, acknowledge, blobs, fill,
    knows_of, numbers, read,
};
use crate::support::{TestMailbox, TestNode, id, on_disk, until, until_async};

#[apply(on_both_backends)]
#[tokio::test]
async fn the_oldest_blobs_above_the_threshold_move_and_clients_still_get_all() {
    let regions =
        federated_clusters_with(&[1, 1], &[FEDERATION_SECRET, STORAGE, THRESHOLD], &[vec![], vec![HUGE_STORAGE]]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 20).await;
    until("the rest has moved", || blobs(us) == BLOBS_KEPT).await;
    until("it is there", || blobs(eu) == 20 - BLOBS_KEPT).await;
    counter_is(|| us.node().metrics.offload.blobs_sent.get(), 11).await;
    counter_is(|| eu.node().metrics.offload.bytes_received.get(), 11 * (BODY as u64 + 512)).await;
    // A repeated message that has moved is not stored again.
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    sender.store("0", &id('b'), &[0; BODY]).await;
    assert_eq!(blobs(us), BLOBS_KEPT);
    for node in [us, eu] {
        let mut recipient = TestMailbox::plain(node.public, &id('b')).await;
        let seen = read(&mut recipient, 20).await;
        assert_eq!(numbers(&seen), (0..20).collect::<Vec<_>>());
        assert!(seen.is_sorted_by_key(|(number, _)| *number), "{seen:?}");
        recipient.settle().await;
    }
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 20).await;
    acknowledge(&mut recipient, &seen).await;
    until("nothing is left", || blobs(us) + blobs(eu) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn only_a_mailbox_with_offloaded_blobs_waits_for_their_region_and_not_if_that_is_down() {
    let mut regions = federated_clusters_with(&[2, 1], &[STORAGE], &[vec![], vec![HUGE_STORAGE]]).await;
    let (us, eu) = (&regions[0], &regions[1][0]);
    all_settle(us).await;
    fill(&us[0], 0, 3).await;
    until_async("the blobs have moved", async || {
        us[0].node().mailbox.offload(Goal::Fast(0.0), |_| {}).await.unwrap();
        us[0].node().mailbox.blobs().await == Ok(0)
    })
    .await;
    fill(&us[1], 3, 3).await;
    TestMailbox::plain(us[1].public, &id('a')).await.store("m", &id('c'), b"local").await;

    let federation = FakeFederation::transparent(&us[1]);
    federation.be_patient();
    // The searches of the senders' sessions may still be on their way.
    let searches = Gate::install(eu, |body| {
        let is_recipient =
            |mailboxes: &[u8]| ['b', 'c'].iter().any(|name| mailboxes == MailboxKey::blobs(&id(*name)).0);
        matches!(body, Body::MailHolds(search) if is_recipient(&search.mailboxes))
    });
    let mut recipient = TestMailbox::plain(us[1].public, &id('b')).await;
    TestMailbox::plain(us[1].public, &id('c')).await.expect_blob(b"local").await;
    until("both searches have arrived", || searches.count() >= 2).await;
    searches.open();
    let order = async |recipient: &mut TestMailbox, count| {
        Vec::from_iter(read(recipient, count).await.into_iter().map(|(number, _)| number))
    };
    assert_eq!(order(&mut recipient, 6).await, [0, 1, 2, 3, 4, 5]);

    drop(recipient);
    regions.remove(1).remove(0).kill();
    assert_eq!(order(&mut TestMailbox::plain(regions[0][1].public, &id('b')).await, 3).await, [3, 4, 5]);
}

/// Three regions, of which the first has offloaded the blobs 3 to 5 to the second. The third has the blobs 0 to 2, and
/// answers a search for them only when the gate opens.
async fn offloaded_beside_a_slow_region() -> (Vec<Vec<TestNode>>, Arc<Gate>) {
    let regions = federated_clusters_with(&[1, 1, 1], &[STORAGE], &[vec![], vec![HUGE_STORAGE], vec![]]).await;
    let (us, eu, ap) = (&regions[0][0], &regions[1][0], &regions[2][0]);
    fill(ap, 0, 3).await;
    fill(us, 3, 3).await;
    knows_of(us, eu).await;
    until_async("the blobs have moved", async || {
        us.node().mailbox.offload(Goal::Fast(0.0), |_| {}).await.unwrap();
        us.node().mailbox.blobs().await == Ok(0)
    })
    .await;
    let searches = Gate::install(
        ap,
        |body| matches!(body, Body::MailHolds(search) if search.mailboxes[..] == MailboxKey::blobs(&id('b')).0),
    );
    (regions, searches)
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_that_were_offloaded_to_the_recipients_region_wait_for_earlier_ones_in_a_third() {
    let (regions, searches) = offloaded_beside_a_slow_region().await;
    let eu = &regions[1][0];
    let federation = FakeFederation::transparent(eu);
    federation.be_patient();
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    until("the search has arrived", || searches.count() >= 1).await;
    searches.open();
    assert_eq!(Vec::from_iter(read(&mut recipient, 6).await.into_iter().map(|(number, _)| number)), [0, 1, 2, 3, 4, 5]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_in_the_region_to_which_the_recipients_own_has_offloaded_wait_for_earlier_ones_in_a_third() {
    let (regions, searches) = offloaded_beside_a_slow_region().await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    let federation = FakeFederation::transparent(us);
    federation.be_patient();
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    until("the search has arrived", || searches.count() >= 1).await;
    // This takes a later search of the other region, which has therefore answered the recipient's.
    TestMailbox::plain(eu.public, &id('a')).await.store("m", &id('c'), b"later").await;
    TestMailbox::plain(us.public, &id('c')).await.expect_blob(b"later").await;
    searches.open();
    assert_eq!(Vec::from_iter(read(&mut recipient, 6).await.into_iter().map(|(number, _)| number)), [0, 1, 2, 3, 4, 5]);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_connected_recipient_gets_offloaded_blobs_that_are_older_than_its_cursor_once() {
    // The second cluster does not report its sessions to the first.
    let each = [vec![ZERO_THRESHOLD], vec![NO_PEERS, HUGE_STORAGE]];
    let regions = federated_clusters_with(&[1, 1], &[STORAGE], &each).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    let federation = FakeFederation::losing_offers(us);
    fill(us, 0, 3).await;
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    fill(eu, 10, 1).await;
    assert_eq!(numbers(&read(&mut recipient, 1).await), [10]);
    federation.repair();
    let seen = read(&mut recipient, 3).await;
    assert_eq!(numbers(&seen), [0, 1, 2]);
    until("they are deleted where they were", || blobs(us) == 0).await;
    recipient.settle().await;
    acknowledge(&mut recipient, &seen).await;
    assert_eq!(blobs(eu), 1);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_delivered_blob_that_moves_is_not_delivered_again_and_its_acknowledgment_is_forwarded() {
    let regions = federated_clusters_with(&[2, 1], &[STORAGE], &[vec![ZERO_THRESHOLD], vec![HUGE_STORAGE]]).await;
    let (us, other, eu) = (&regions[0][0], &regions[0][1], &regions[1][0]);
    let federation = FakeFederation::losing_offers(us);
    // The other node would move the blobs of a shared store.
    let others_federation = FakeFederation::losing_offers(other);
    let mut here = TestMailbox::plain(us.public, &id('b')).await;
    let mut other_node = TestMailbox::plain(other.public, &id('b')).await;
    fill(us, 0, 3).await;
    let (seen, also) = (read(&mut here, 3).await, read(&mut other_node, 3).await);
    assert_eq!(seen, also);
    federation.repair();
    others_federation.repair();
    until("they have moved", || blobs(us) == 0 && blobs(eu) == 3).await;
    here.settle().await;
    other_node.settle().await;
    // A new connection gets them from there, under the same ids.
    let mut anew = TestMailbox::plain(us.public, &id('b')).await;
    assert_eq!(read(&mut anew, 3).await, seen);
    acknowledge(&mut here, &seen[..2]).await;
    until("the other cluster is notified", || blobs(eu) == 1).await;
    acknowledge(&mut other_node, &seen[2..]).await;
    until("the other cluster is notified", || blobs(eu) == 0).await;
    for node in [us, other, eu] {
        TestMailbox::plain(node.public, &id('b')).await.settle().await;
    }
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_blob_moves_only_once_between_clusters_that_call_each_other() {
    let regions = federated_clusters(&[1, 1], &[STORAGE]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    know_of_each_other(us, eu).await;
    fill(us, 0, 20).await;
    assert_eq!(moved(us, Goal::Fast(0.0)).await, 20);
    fill(eu, 100, 2).await;
    assert_eq!(moved(eu, Goal::Fast(0.0)).await, 2, "its own");
    assert_eq!(moved(us, Goal::Fast(0.0)).await, 0);
    assert_eq!((blobs(us), blobs(eu)), (2, 20));
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 22).await;
    assert_eq!(numbers(&seen), (0..20).chain([100, 101]).collect::<Vec<_>>());
    recipient.settle().await;
}

/// Waits until each knows how much the other stores.
async fn know_of_each_other(us: &TestNode, eu: &TestNode) {
    knows_of(us, eu).await;
    knows_of(eu, us).await;
}

/// How many blobs a node moves to reach a goal.
async fn moved(node: &TestNode, goal: Goal) -> u64 {
    node.node().mailbox.offload(goal, |_| {}).await.unwrap().blobs
}

#[apply(on_both_backends)]
#[tokio::test]
async fn two_equally_full_clusters_move_no_blobs() {
    let regions = federated_clusters(&[1, 1], &[STORAGE]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 30).await;
    fill(eu, 100, 30).await;
    know_of_each_other(us, eu).await;
    for node in [us, eu, us] {
        assert_eq!(moved(node, Goal::Below(0.1)).await, 0);
    }
    assert_eq!((blobs(us), blobs(eu)), (30, 30));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn blobs_move_only_to_a_clearly_emptier_cluster_and_do_not_return() {
    let regions = federated_clusters(&[1, 1], &[STORAGE]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 40).await;
    know_of_each_other(us, eu).await;
    let begun = std::time::Instant::now();
    let reported = moved(us, Goal::Below(0.3)).await;
    // After three seconds, a run returns without the answer to its offer, and the blobs move later.
    assert!(reported == 11 || begun.elapsed().as_secs() >= 3, "{reported} blobs have moved");
    until("the 29 blobs are left for which 0.3 is room", || (blobs(us), blobs(eu)) == (29, 11)).await;
    fill(eu, 100, 5).await;
    know_of_each_other(us, eu).await;
    assert_eq!(moved(eu, Goal::Below(0.0)).await, 0);
    moved(us, Goal::Below(0.0)).await;
    until("each blob is in one cluster", || blobs(us) + blobs(eu) == 45).await;
    assert!(blobs(us) > blobs(eu), "{} and {}", blobs(us), blobs(eu));
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_nearly_full_cluster_refuses_offers_and_no_blob_is_lost() {
    let full =
        vec![NO_PEERS, ("RELAY_FEDERATION_OFFLOAD_REFUSE", "0.2"), ("RELAY_FEDERATION_OFFLOAD_THRESHOLD", "0.15")];
    let regions = federated_clusters_with(&[1, 1], &[STORAGE], &[vec![THRESHOLD], full]).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(eu, 100, 15).await;
    fill(us, 0, 40).await;
    // 0.2 is room for 19 blobs: four more.
    counter_is(|| eu.node().metrics.offload.blobs_received.get(), 4).await;
    counter_is(|| count(&us.node().metrics.offload.refused_there, "full") > 0, true).await;
    until("what it took is deleted", || (blobs(us), blobs(eu)) == (36, 19)).await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    let seen = read(&mut recipient, 55).await;
    assert_eq!(numbers(&seen), (0..40).chain(100..115).collect::<Vec<_>>());
    acknowledge(&mut recipient, &seen).await;
    until("nothing is left", || blobs(us) + blobs(eu) == 0).await;
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_mailbox_that_is_full_at_the_target_delays_no_other() {
    let each = [vec![ZERO_THRESHOLD], vec![("RELAY_MAX_BLOBS_PER_USER", "4"), HUGE_STORAGE]];
    let regions = federated_clusters_with(&[1, 1], &[STORAGE, ("RELAY_MAX_SENDER_SHARE", "1")], &each).await;
    let (us, eu) = (&regions[0][0], &regions[1][0]);
    fill(us, 0, 6).await;
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    sender.store("c", &id('c'), b"c").await;
    until("what fits has moved", || blobs(us) == 2 && blobs(eu) == 5).await;
    let mut recipient = TestMailbox::plain(eu.public, &id('b')).await;
    let seen = read(&mut recipient, 6).await;
    assert_eq!(numbers(&seen), (0..6).collect::<Vec<_>>());
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_purge_deletes_moved_blobs_also_after_their_cluster_was_down() {
    let (us, eu) = two_clusters(&[STORAGE], [&[ZERO_THRESHOLD], &[HUGE_STORAGE]]).await;
    fill(&us, 0, 3).await;
    until("they have moved", || blobs(&us) == 0 && blobs(&eu) == 3).await;
    let mut recipient = TestMailbox::plain(us.public, &id('b')).await;
    read(&mut recipient, 3).await;
    recipient.purge_everywhere(3, 0).await;
    until("the purge is obeyed", || blobs(&eu) == 0).await;
    // They have tombstones: a repeated message is not stored.
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    sender.store("0", &id('b'), &[0; BODY]).await;
    assert_eq!(blobs(&us), 0);
}

#[apply(on_both_backends)]
#[tokio::test]
async fn a_client_that_accepts_hints_gets_them_after_its_blobs_instead_of_moved_ones() {
    let there = vec![("RELAY_PUBLIC_URL", "wss://there.example"), HUGE_STORAGE];
    let regions = federated_clusters_with(&[2, 1], &[STORAGE], &[vec![THRESHOLD, NO_REBALANCING], there]).await;
    let (us, other, eu) = (&regions[0][0], &regions[0][1], &regions[1][0]);
    fill(us, 0, BLOBS_KEPT as u8 + 2).await;
    until("two have moved", || blobs(us) == BLOBS_KEPT && blobs(eu) == 2).await;
    let asks = json!({"type": "Handshake", "client_id": id('b'), "accept_hints": true});
    let mut there = TestMailbox::plain(eu.public, &id('b')).await;
    let seen = read(&mut there, 2 + BLOBS_KEPT as usize).await;
    let moved: BTreeSet<_> = seen.iter().filter(|(number, _)| *number < 2).map(|(_, blob)| blob.clone()).collect();
    for node in [us, other] {
        let mut recipient = TestMailbox::with(node.public, &asks).await;
        let own = read(&mut recipient, BLOBS_KEPT as usize).await;
        assert_eq!(numbers(&own), (2..2 + BLOBS_KEPT as u8).collect::<Vec<_>>());
        let hints = recipient.expect_type("ForwardingHints").await["payload"]["hints"].clone();
        let hints = hints.as_array().unwrap();
        assert_eq!(hints.len(), 2, "{hints:?}");
        for hint in hints {
            assert_eq!(hint["relay_url"], "wss://there.example");
            assert!(moved.contains(hint["blob_id"].as_str().unwrap()));
            let ends = waystation::platform::time::now().0 / 1000 + 7_776_000;
            assert!(hint["expires_at_secs"].as_u64().unwrap().abs_diff(ends) < 600);
        }
        recipient.settle().await;
        // Clients that do not ask for hints get all blobs.
        assert_eq!(read(&mut TestMailbox::plain(node.public, &id('b')).await, 2 + BLOBS_KEPT as usize).await.len(), 11);
    }
    // Once they are acknowledged there, no client gets hints.
    let hinted = &us.node().metrics.offload.hints;
    until("both are known to lie there", || hinted.get() == 2).await;
    acknowledge(&mut there, &seen).await;
    until("it is known that they were fetched", || hinted.get() == 0 && blobs(us) == 0).await;
    let mut recipient = TestMailbox::with(us.public, &asks).await;
    recipient.settle().await;
    recipient.settle().await;
}

#[tokio::test]
async fn a_cluster_is_asked_about_all_offloaded_blobs_at_once_and_answers_for_all_its_stores() {
    let there = vec![HUGE_STORAGE, ZERO_THRESHOLD, NO_REBALANCING];
    let regions = federated_clusters_with(&[1, 2], &[STORAGE], &[vec![ZERO_THRESHOLD], there]).await;
    let (us, eu) = (&regions[0][0], &regions[1]);
    let (federation, lone) = (FakeFederation::transparent(us), Arc::new(AtomicBool::new(false)));
    let has_asked = lone.clone();
    federation.fail(move |body| {
        has_asked.fetch_or(matches!(body, Body::MailKnown(known) if known.mailboxes.is_empty()), Ordering::Relaxed);
        false
    });
    let mut sender = TestMailbox::plain(us.public, &id('a')).await;
    for recipient in ['b', 'c', 'd', 'e'] {
        sender.store("m", &id(recipient), &[7; BODY]).await;
    }
    let hinted = &us.node().metrics.offload.hints;
    until("all have moved", || hinted.get() == 4).await;
    for recipient in ['b', 'c', 'd'] {
        let mut recipient = TestMailbox::quiet(eu[0].public, &id(recipient)).await;
        let seen = read(&mut recipient, 1).await;
        acknowledge(&mut recipient, &seen).await;
    }
    until("one is left", || hinted.get() == 1).await;
    assert!(!lone.load(Ordering::Relaxed), "it was asked about a single mailbox");
}

#[tokio::test]
async fn blobs_on_disk_are_not_offloaded_into_memory() {
    let disk = tempfile::tempdir().unwrap();
    let here = [&on_disk(disk.path())[..], &[ZERO_THRESHOLD]].concat();
    let (us, eu) = two_clusters(&[STORAGE], [&here, &[HUGE_STORAGE, ("RELAY_STORAGE_BACKEND", "memory")]]).await;
    fill(&us, 0, 1).await;
    until("the offer is refused", || count(&us.node().metrics.offload.refused_there, "closed") > 0).await;
    assert_eq!((blobs(&us), blobs(&eu)), (1, 0));
}
