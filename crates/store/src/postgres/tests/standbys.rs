//! Commits that wait for a standby, answers that are lost, and the durability in effect.

use futures::FutureExt;

use super::{AT, Admin, Log, Node, mailbox, message, until};
use crate::{Applied, Durability, Mailboxes, Put, Record, Records, Write};
use waystation_observe::metrics::DurabilityLevel;
use waystation_testing::postgres::{NAME, Server};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Has commits wait for a standby that never comes.
async fn lose_standby(admin: &Admin) {
    admin.set("synchronous_standby_names", "absent").await;
    // The setting holds once the checkpointer has read it. Until then, commits pass.
    admin.sql("CHECKPOINT").await;
}

/// Ends all waits as if the standby had confirmed.
async fn confirm(admin: &Admin) {
    admin.set("synchronous_standby_names", "").await;
}

/// Waits until one commit waits that is not this one, and returns its transaction.
async fn next_waiting(admin: &Admin, former: &str) -> String {
    let query = format!("SELECT backend_xid {WAITING}");
    until(async || ![former, ""].contains(&admin.sql(&query).await.as_str())).await;
    admin.sql(&query).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_put_whose_wait_for_the_standby_is_cancelled_is_repeated_and_waits_again() {
    // Under these settings a commit would not wait, and the server would not send its warning.
    let server = Server::start(&[("synchronous_commit", "off"), ("client_min_messages", "error")]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.assert_stores(0).await;
    lose_standby(&admin).await;
    let put = node.spawn_put(1);
    let first = next_waiting(&admin, "").await;
    admin.sql(&format!("SELECT pg_cancel_backend(pid) {WAITING}")).await;
    next_waiting(&admin, &first).await;
    assert_eq!(admin.sql(&format!("SELECT count(*) FROM {}.blobs", node.schema)).await, "2", "the primary has it");
    assert!(!put.is_finished());
    confirm(&admin).await;
    assert!(matches!(put.await.unwrap(), Ok(Put::Duplicate(_))));
    assert_eq!(node.metrics.retries.get(), 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn answers_that_change_nothing_wait_for_the_standby_too() {
    let server = Server::start(&[]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.assert_stores(1).await;
    node.store.ack(mailbox(), vec![message(1)], AT, super::TIMEOUT).await.unwrap();
    assert!(node.store.put_new("key".into(), Record::lasting("first"), AT.now).await.unwrap());
    lose_standby(&admin).await;
    let (put, store) = (node.spawn_put(1), node.store.clone());
    let claim = tokio::spawn(async move { store.put_new("key".into(), Record::lasting("second"), AT.now).await });
    admin.wait_for(&format!("SELECT count(*) {WAITING}"), "2").await;
    assert!(!put.is_finished() && !claim.is_finished());
    confirm(&admin).await;
    assert_eq!((put.await.unwrap(), claim.await.unwrap()), (Ok(Put::Tombstone), Ok(false)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_change_of_records_whose_answer_is_lost_is_applied_and_answered_once() {
    let server = Server::start(&[]);
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    assert!(node.store.put_new("taken".into(), Record::lasting("x"), AT.now).await.unwrap());
    lose_standby(&admin).await;
    let store = node.store.clone();
    let claims = tokio::spawn(async move {
        let claim = |key: &'static str| Write::PutIf { key: key.into(), expected: None, record: Record::lasting("x") };
        tokio::join!(store.apply(vec![claim("free")], AT.now), store.apply(vec![claim("taken")], AT.now))
    });
    let first = next_waiting(&admin, "").await;
    admin.sql(&format!("SELECT pg_terminate_backend(pid) {WAITING}")).await;
    next_waiting(&admin, &first).await;
    confirm(&admin).await;
    assert_eq!(claims.await.unwrap(), (Ok(Applied::Done), Ok(Applied::Refused { index: 0 })));
    until(async || node.store.status().borrow().recoveries > 0).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn without_its_standby_the_database_is_read_but_gets_no_more_writes() {
    let (server, log) = (Server::start(&[]), Log::capture());
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    node.assert_stores(1).await;
    lose_standby(&admin).await;
    assert!(node.put(2).await.is_err());
    node.wait_until_up(false).await;
    for id in 3..100 {
        let refused = node.put(id).now_or_never().expect("it waits").unwrap_err();
        assert!(refused.to_string().contains("synchronous_standby_names"), "{refused}");
    }
    assert_eq!(node.store.usage().await.unwrap().blobs, 1);
    let busy =
        format!("SELECT count(*) FROM pg_stat_activity WHERE usename = '{NAME}' AND wait_event_type <> 'Client'");
    admin.wait_for(&busy, "1").await;

    let recoveries = node.store.status().borrow().recoveries;
    confirm(&admin).await;
    node.wait_until_up(true).await;
    assert!(node.store.status().borrow().recoveries > recoveries, "nobody was told of the second blob");
    assert!(matches!(node.put(2).await, Ok(Put::Duplicate(_))));
    assert_eq!((log.lines_with("unavailable for writes"), log.lines_with("available again")), (1, 1));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_durability_in_effect_is_shown_and_each_risk_is_logged() {
    let (server, log) = (Server::start(&[]), Log::capture());
    let (node, admin) = (Node::start(&server).await, Admin::of(&server).await);
    let becomes = async |durability: Durability| {
        until(async || node.store.status().borrow().durability == durability).await;
        for level in ["none", "local", "asynchronous", "synchronous"] {
            let shown = node.metrics.durability.get_or_create(&DurabilityLevel { level }).get();
            assert_eq!(shown, i64::from(level == durability.as_str()), "{level}");
        }
    };
    becomes(Durability::Local).await;
    let _standby = server.standby();
    becomes(Durability::Asynchronous).await;
    admin.set("synchronous_standby_names", "*").await;
    becomes(Durability::Synchronous).await;
    admin.set("synchronous_commit", "local").await;
    becomes(Durability::Asynchronous).await;
    admin.set("fsync", "off").await;
    becomes(Durability::None).await;
    assert_eq!(["no standby", "a failover can lose", "fsync is off"].map(|risk| log.lines_with(risk)), [1, 2, 1]);
    // These are the settings of Neon.
    admin.set("synchronous_commit", "on").await;
    becomes(Durability::Synchronous).await;
}
