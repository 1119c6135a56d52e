//! Tests which stores count as keepers, and when a store drops its copies.

use super::*;
use crate::Cluster;
use crate::testing::nodes::{Node, memory, until};
use waystation_observe::metrics::Metrics;
use waystation_runtime::supervisor::Supervisor;

const KIND: SharedKind = SharedKind::Subscription;

#[tokio::test(start_paused = true)]
async fn one_absent_node_stays_a_keeper_for_the_grace_period_and_two_do_not() {
    let cluster = Cluster::alone(Arc::new(memory()), &Metrics::new(), &Supervisor::new());
    let records = ReplicatedRecords { repairs: Arc::default(), ..cluster.records.clone() };
    let view = |others: &[&str]| {
        Arc::new(View::assemble(Member::test("a", 1), others.iter().map(|name| Member::test(name, 1))).0)
    };
    let (views, watched) = watch::channel(view(&["b", "c"]));
    let keepers_after = async |others: &[&str], time: Duration| {
        views.send_replace(view(others));
        sleep(time).await;
        records.repairs.keepers.load().len()
    };
    let steps = async {
        assert_eq!(keepers_after(&["b", "c"], GRACE).await, 3);
        assert_eq!(keepers_after(&["b"], GRACE / 2).await, 3);
        assert_eq!(keepers_after(&["b", "c"], GRACE).await, 3);
        assert_eq!(keepers_after(&["b"], 2 * GRACE).await, 2);
        assert_eq!(keepers_after(&["b", "c"], 2 * GRACE).await, 3);
        assert_eq!(keepers_after(&[], DELAY).await, 1);
    };
    tokio::select! {
        () = records.follow_keepers(watched) => panic!("the view has not closed"),
        () = steps => {}
    }
}

#[tokio::test]
async fn a_former_owner_drops_its_copies_only_once_both_owners_have_them() {
    let (b, c) = (Node::start("b", Arc::new(memory()), &[]).await, Node::start("c", Arc::new(memory()), &[]).await);
    let a = Node::start("a", Arc::new(memory()), &[]).await;
    for id in (0..60).map(|number| number.to_string()) {
        let record = SharedRecord { kind: KIND.into(), id, expires_ms: u64::MAX, ..SharedRecord::default() };
        a.cluster.records.merge(&record).await.unwrap();
    }
    a.partition.block(c.member.gossip);
    a.views.send_replace(a.view(&[&b, &c]));
    b.views.send_replace(b.view(&[&a, &c]));
    c.views.send_replace(c.view(&[&a, &b]));
    until("one owner is silent", || a.cluster.links.is_silent(&c.member.run)).await;
    let (records, keepers) = (&a.cluster.records, keepers_in(&a.view(&[&b, &c])));
    assert!(records.drop_page(KIND, &KIND.prefix(), &keepers).await.is_err());
    assert_eq!(records.count_here(KIND, 100).await, Ok(60));

    a.partition.unblock(c.member.gossip);
    records.drop_copies(&keepers).await;
    for id in (0..60).map(|number| number.to_string()) {
        let stores: Vec<_> = owners(&keepers, KIND.name(), &id).collect();
        // The records that this store still owns reach their other owner by a comparison.
        let nodes = if stores.contains(&&a.member.store) { vec![&a] } else { vec![&a, &b, &c] };
        for node in nodes {
            assert_eq!(node.cluster.records.is_here(KIND, &id).await, Ok(stores.contains(&&node.member.store)), "{id}");
        }
    }
}

#[tokio::test]
async fn one_comparison_gives_both_nodes_the_records_that_they_own_and_no_others() {
    let (a, b) = (Node::start("a", Arc::new(memory()), &[]).await, Node::start("b", Arc::new(memory()), &[]).await);
    let c = Node::start("c", Arc::new(memory()), &[]).await;
    a.views.send_replace(a.view(&[&b, &c]));
    b.views.send_replace(b.view(&[&a, &c]));
    let (first, second) = if repairs_both(&a.member, &b.member) { (&a, &b) } else { (&b, &a) };
    let has_keepers = |node: &Node| node.cluster.records.repairs.keepers.load().len() == 3;
    until("both know the keepers", || has_keepers(&a) && has_keepers(&b) && a.has_link_to(&b)).await;
    let writer = |number: usize| if number.is_multiple_of(2) { [first, second] } else { [second, first] };
    for number in 0..60 {
        let record = SharedRecord { kind: KIND.into(), id: number.to_string(), ..SharedRecord::default() };
        writer(number)[0].cluster.records.merge(&SharedRecord { expires_ms: u64::MAX, ..record }).await.unwrap();
    }
    assert!(first.cluster.records.repair(second.member.store.clone()).await);
    let keepers = keepers_in(&a.view(&[&b, &c]));
    for (id, other) in (0..60).map(|number| (number.to_string(), writer(number)[1])) {
        let is_owner = owners(&keepers, KIND.name(), &id).any(|store| *store == other.member.store);
        assert_eq!(other.cluster.records.is_here(KIND, &id).await, Ok(is_owner), "{id}");
    }
}
