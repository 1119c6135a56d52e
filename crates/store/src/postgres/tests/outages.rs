//! A database that goes away, freezes, stops accepting writes, is exchanged, or has another time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::join_all;

use super::{AT, Admin, Log, Node, blob, refusal, until};
use crate::postgres::database::{QUEUE_BYTES, QUEUE_CALLS};
use crate::{MAX_BODY_BYTES, Mailboxes, NewBlob, Put, Record, Records};
use waystation_domain::mailbox::Quota;
use waystation_testing::postgres::{NAME, PASSWORD, Server, shared};

/// Checks that reads and writes fail, in the end at once, and that all is well again afterwards.
async fn outage(begin: fn(&Server), end: fn(&Server)) {
    let (server, log) = (Server::start(&[]), Log::capture());
    let node = Node::start(&server).await;
    node.assert_stores(1).await;
    begin(&server);
    let (second, is_held) = (blob(2), Arc::new(AtomicBool::default()));
    let put = node.store.put_in_order(&second, Quota::UNLIMITED, AT, is_held.clone());
    let (put, read) = tokio::join!(put, node.store.usage());
    assert!(is_held.load(Ordering::Relaxed), "a later put could pass the one that has failed");
    for error in [put.unwrap_err().to_string(), read.unwrap_err().to_string()] {
        assert!(error.starts_with("cannot use PostgreSQL: ") && !error.contains(PASSWORD), "{error}");
    }
    until(async || node.store.usage().now_or_never().is_some_and(|usage| usage.is_err())).await;
    assert!(node.put(3).now_or_never().is_some_and(|put| put.is_err()));
    assert_eq!((node.metrics.up.get(), node.store.status().borrow().recoveries), (0, 0));

    end(&server);
    node.wait_until_up(true).await;
    assert!(matches!(node.put(1).await, Ok(Put::Duplicate(_))));
    node.assert_stores(3).await;
    assert!(node.store.status().borrow().recoveries > 0);
    assert_eq!(["is unavailable", "available again", PASSWORD].map(|part| log.lines_with(part)), [1, 1, 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_fail_while_the_server_is_dead() {
    outage(Server::kill, Server::restart).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_fail_while_the_server_is_frozen() {
    outage(Server::freeze, Server::thaw).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn calls_outlast_the_loss_of_all_connections_and_keep_their_order() {
    let server = Server::start(&[]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.assert_stores(0).await;
    admin.sql(&format!("BEGIN; LOCK {}.blobs", node.schema)).await;
    let puts: Vec<_> = (1..600).map(|id| node.spawn_put(id)).collect();
    admin.wait_for("SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
    admin
        .sql(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{NAME}'; COMMIT"))
        .await;
    let id = |put| if let Ok(Ok(Put::Stored(id))) = put { id } else { panic!("{put:?}") };
    assert!(join_all(puts).await.into_iter().map(id).is_sorted());
    assert!(node.metrics.retries.get() > 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_write_waits_for_a_server_that_accepts_writes_again() {
    let server = Server::start(&[]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.assert_stores(1).await;
    admin.set("default_transaction_read_only", "on").await;
    let put = node.spawn_put(2);
    node.wait_until_up(false).await;
    admin.set("default_transaction_read_only", "off").await;
    assert!(matches!(put.await.unwrap(), Ok(Put::Stored(_))));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn queues_are_bounded_in_calls_and_bytes_and_keep_writes_whose_callers_left() {
    let node = Node::start(shared()).await;
    // This thread runs the store's tasks too, so they take nothing from the queues before it waits.
    let waiting =
        (0..QUEUE_CALLS + 3).filter(|_| Records::get(&*node.store, b"key", AT.now).now_or_never().is_none()).count();
    assert_eq!((waiting, node.metrics.queued.get() as usize, node.failures("queue_full")), (QUEUE_CALLS, waiting, 3));
    let large = NewBlob { body: vec![0; MAX_BODY_BYTES].into(), ..blob(1) };
    let put = || Mailboxes::put(&*node.store, large.clone(), Quota::UNLIMITED, AT).now_or_never();
    assert_eq!((0..20).filter(|_| put().is_none()).count(), QUEUE_BYTES / MAX_BODY_BYTES);
    assert!(put().unwrap().unwrap_err().to_string().contains("too many calls wait"));
    until(async || node.metrics.queued.get() == 0 && node.store.usage().await.is_ok_and(|all| all.blobs == 1)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_dropped_store_sends_its_writes_and_closes_its_connections() {
    let server = Server::start(&[]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.store.usage().await.unwrap();
    assert!(node.put(1).now_or_never().is_none());
    drop(node.store);
    admin.wait_for(&format!("SELECT count(*) FROM {}.blobs", node.schema), "1").await;
    admin.wait_for(&format!("SELECT count(*) FROM pg_stat_activity WHERE usename = '{NAME}'"), "0").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn another_store_in_the_place_of_the_first_is_not_used() {
    let (node, admin) = (Node::start(shared()).await, Admin::of(shared()).await);
    node.assert_stores(1).await;
    admin.sql(&format!("ALTER SCHEMA {0} RENAME TO {0}_first", node.schema)).await;
    let other = Node::open(&shared().url(), &node.schema).await;
    assert!(node.put(2).await.is_err());
    until(async || node.store.usage().await.is_err_and(|error| error.to_string().contains(other.store.id()))).await;
    assert_eq!(other.store.usage().await.unwrap().blobs, 0);

    admin
        .sql(&format!("ALTER SCHEMA {0} RENAME TO {0}_other; ALTER SCHEMA {0}_first RENAME TO {0}", node.schema))
        .await;
    until(async || node.store.usage().await.is_ok_and(|usage| usage.blobs == 1)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn nothing_is_written_or_swept_while_the_clocks_differ() {
    let (node, admin) = (Node::start(shared()).await, Admin::of(shared()).await);
    let shift_clock = async |minutes: i64| {
        let time = format!("(extract(epoch FROM clock_timestamp()) * 1000)::bigint + {minutes} * 60000");
        let name = format!("{}.clock_v1()", node.schema);
        admin.sql(&format!("CREATE OR REPLACE FUNCTION {name} RETURNS bigint LANGUAGE sql AS 'SELECT {time}'")).await;
    };
    for (id, minutes) in [(1, 61), (2, -61)] {
        shift_clock(minutes).await;
        assert!(refusal(&shared().url(), &node.schema).await.contains("differ by more than an hour"));
        node.wait_until_up(false).await;
        assert!(node.put(id).await.unwrap_err().to_string().contains("time synchronization"));
        assert!(node.store.put_new("key".into(), Record::lasting("x"), AT.now).await.is_err());
        assert!(Mailboxes::sweep(&*node.store, AT, 1).await.is_err());
        assert!(Records::sweep(&*node.store, AT.now, 1).await.is_err());
        assert_eq!(node.store.usage().await.unwrap().blobs, id as u64 - 1);
        shift_clock(minutes / 2).await;
        node.wait_until_up(true).await;
        node.assert_stores(id).await;
    }
    assert_eq!(node.failures("clock"), 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_batch_that_arrives_after_a_later_one_of_its_writer_changes_nothing() {
    let (node, admin) = (Node::start(shared()).await, Admin::of(shared()).await);
    let close_time = |batch: u8| format!("SELECT {}.close_time_v1('{}', 7, {batch})", node.schema, node.store.id());
    admin.sql(&close_time(2)).await;
    let late = admin.0.client().simple_query(&close_time(1)).await.unwrap_err();
    assert!(late.as_db_error().unwrap().message().contains("after a later one"), "{late:?}");
}
