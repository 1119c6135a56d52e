//! A node whose process was paused.

use std::pin::pin;

use futures::poll;

use super::*;
use crate::claims::ClaimError;
use waystation_platform::time;

#[tokio::test]
async fn names_and_records_are_in_doubt_until_a_paused_node_sees_all_others_again() {
    let [a, b, _c] = three(Arc::new(memory()), Arc::new(memory())).await;
    // The process has not recorded that it runs at that time.
    assert!(a.cluster.pauses.count(time::monotonic().plus(TIMEOUT)) > 0);
    for seen in [a.view(&[&b]), a.view(&[])] {
        a.views.send_replace(seen);
        assert_eq!(a.cluster.claims.is_owned(&Principal::vault("v")).await, Err(ClaimError::Unavailable));
        assert_eq!(a.cluster.records.fetch_from_all(KIND, "id").await.unwrap(), (None, false));
    }
}

/// Two nodes with links to each other, and the store of the first, which was paused and does not see the second yet.
async fn paused() -> ([Node; 2], Arc<MemoryRecords>) {
    let (b, records) = (Node::start("b", Arc::new(memory()), &[]).await, Arc::new(memory()));
    let a = Node::start("a", records.clone(), &[&b]).await;
    b.views.send_replace(b.view(&[&a]));
    let has_link = |node: &&Node| node.cluster.metrics.cluster.links_up.get() == 1;
    until("a link in each direction", || [&a, &b].iter().all(has_link)).await;
    assert!(a.cluster.pauses.count(time::monotonic().plus(TIMEOUT)) > 0);
    a.views.send_replace(a.view(&[]));
    ([a, b], records)
}

#[tokio::test]
async fn a_record_is_looked_up_again_when_a_paused_node_sees_the_others_again() {
    let ([a, b], _) = paused().await;
    b.cluster.records.merge(&record("id")).await.unwrap();
    let mut fetched = pin!(a.cluster.records.fetch(KIND, "id"));
    assert!(poll!(&mut fetched).is_pending(), "it would be replaced as if it did not exist");
    a.views.send_replace(a.view(&[&b]));
    assert_eq!(fetched.await.unwrap(), Some(record("id")));
}

#[tokio::test]
async fn a_record_that_was_found_after_a_pause_is_not_forgotten_at_the_next_attempt() {
    let ([a, b], records) = paused().await;
    a.cluster.records.merge(&record("id")).await.unwrap();
    let mut fetched = pin!(a.cluster.records.fetch(KIND, "id"));
    assert!(poll!(&mut fetched).is_pending(), "the other node may have a newer version");
    // From here on nobody has it, as if the node that has answered were gone.
    records.delete(Bytes::from_static(b"shared/web-push/id"), time::now()).await.unwrap();
    a.views.send_replace(a.view(&[&b]));
    assert_eq!(fetched.await.unwrap(), Some(record("id")));
}
