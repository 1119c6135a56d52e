//! Tombstones and forwarding entries that come with a node that moves in, and the counts of the store.

use std::time::Duration;

use super::{AT, Admin, Node, mailbox, message};
use crate::{ForwardingEntry, Mailboxes, MessageState, Moment, Record, Records, Sweep};
use waystation_domain::clock::Millis;
use waystation_domain::mailbox::{BlobId, Stamp};
use waystation_testing::postgres::shared;

const EXPIRES: Millis = Millis(5_000);

fn entry(id: usize, ack_pending: bool, destination: &'static str) -> ForwardingEntry {
    let id = BlobId::new(Stamp::new(900 << 12).unwrap(), message(id));
    ForwardingEntry { expires: EXPIRES, id, ack_pending, destination: destination.into() }
}

/// A store in which message 0 is absent, 1 is stored, 2 is acknowledged, and 3 is forwarded.
async fn node_with_each_state() -> Node {
    let node = Node::start(shared()).await;
    node.assert_stores(1).await;
    node.assert_stores(2).await;
    node.store.ack(mailbox(), vec![message(2)], AT, Duration::from_secs(1)).await.unwrap();
    node.store.import_forwarding_entries(vec![(mailbox(), entry(3, false, "old"))], AT).await.unwrap();
    node
}

/// Checks the states of the four messages, the forwarding entries among them, and all counts.
async fn assert_holds(node: &Node, states: [&str; 4], entries: &[ForwardingEntry]) {
    let found = node.store.message_states(mailbox(), (0..4).map(message).collect(), AT).await.unwrap();
    let name =
        |state: &MessageState| if let MessageState::Live(_) = state { "Live".into() } else { format!("{state:?}") };
    assert_eq!(found.iter().map(name).collect::<Vec<_>>(), states);
    let found = node.store.forwarding_entries(None, None, 10, AT).await.unwrap();
    assert!(found.len() == entries.len() && found.iter().all(|(_, entry)| entries.contains(entry)), "{found:?}");
    let blobs = states.iter().filter(|state| **state == "Live").count() as u64;
    assert_eq!(node.store.usage().await.unwrap().blobs, blobs);
    let counts = format!(
        "SELECT ARRAY[(SELECT sum(tombstones) FROM {0}.writers), (SELECT count(*) FROM {0}.mailboxes), \
         (SELECT count(*) FROM {0}.senders)]",
        node.schema
    );
    assert_eq!(Admin::of(shared()).await.sql(&counts).await, format!("{{{},{blobs},{blobs}}}", 4 - blobs));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_imported_tombstone_wins() {
    let node = node_with_each_state().await;
    for _ in 0..2 {
        let tombstones = (0..4).chain(0..4).map(|id| (mailbox(), message(id), EXPIRES));
        let expired = (mailbox(), message(4), AT.now);
        node.store.import_tombstones(tombstones.chain([expired]).collect(), AT).await.unwrap();
        assert_holds(&node, ["Tombstone"; 4], &[entry(3, true, "old")]).await;
    }
    let sweep = async |now| Mailboxes::sweep(&*node.store, Moment { now, ..AT }, 10).await.unwrap();
    assert_eq!(sweep(Millis(EXPIRES.0 - 1)).await, Sweep::default(), "the later expiry counts");
    assert_eq!(sweep(EXPIRES).await, Sweep { blobs: 0, tombstones: 4 });
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_imported_forwarding_entry_yields_unless_its_message_is_acknowledged() {
    let node = node_with_each_state().await;
    let import = async |ack_pending| {
        let entries = (0..4).map(|id| (mailbox(), entry(id, ack_pending, "new"))).collect();
        node.store.import_forwarding_entries(entries, AT).await.unwrap();
    };
    for _ in 0..2 {
        import(false).await;
        let entries = [entry(0, false, "new"), entry(3, false, "old")];
        assert_holds(&node, ["Forwarded", "Live", "Tombstone", "Forwarded"], &entries).await;
    }
    for ack_pending in [true, true, false] {
        import(ack_pending).await;
        assert_holds(&node, ["Tombstone"; 4], &[entry(0, true, "new"), entry(3, true, "old")]).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn tombstones_above_the_maximum_are_deleted_before_they_expire() {
    let (node, admin) = (Node::start(shared()).await, Admin::of(shared()).await);
    let tombstones = (1..=5).map(|id| (mailbox(), message(id), Millis(2_000 + id as u64))).collect();
    node.store.import_tombstones(tombstones, AT).await.unwrap();
    let (schema, id) = (&node.schema, node.store.id());
    assert_eq!(
        admin.sql(&format!("SELECT deleted FROM {schema}.sweep_tombstones_v1('{id}', 7, 1, 0, 9, 0, 3)")).await,
        "2"
    );
    assert_eq!(admin.sql(&format!("SELECT min(expires) FROM {schema}.tombstones")).await, "2003");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_counts_of_writers_that_are_gone_are_taken_over() {
    let (node, admin) = (node_with_each_state().await, Admin::of(shared()).await);
    let before = (node.store.usage().await, node.store.last_time().await);
    admin.sql(&format!("UPDATE {}.writers SET written = now() - interval '1 hour'", node.schema)).await;
    let next = Node::open(&shared().url(), &node.schema).await;
    assert!(next.store.put_new("key".into(), Record::lasting("x"), AT.now).await.unwrap());
    assert_eq!(admin.sql(&format!("SELECT tombstones FROM {}.writers", node.schema)).await, "2");
    assert_eq!((next.store.usage().await, next.store.last_time().await), before);
    // A writer that was only idle begins again at zero.
    node.assert_stores(4).await;
    assert_eq!(next.store.usage().await.unwrap().blobs, 2);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_node_has_its_own_doubts_about_its_clock() {
    let doubting = Node::start(shared()).await;
    let other = Node::open(&shared().url(), &doubting.schema).await;
    assert!(other.store.put_new("key".into(), Record::until("x", EXPIRES), AT.now).await.unwrap());
    doubting.store.set_clock_check(None);
    assert_eq!(Records::sweep(&*doubting.store, EXPIRES, 9).await, Ok(0));
    assert_eq!(Records::sweep(&*other.store, EXPIRES, 9).await, Ok(1));
}
