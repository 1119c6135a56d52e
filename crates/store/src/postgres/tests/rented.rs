//! Hosted databases: their traffic costs money, and a pooler stands in front of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{Admin, Node, refusal, until};
use crate::Records;
use waystation_testing::postgres::{PASSWORD, Server, new_schema, shared};

/// Starts a pooler that replaces `from` with `to` in the server's answers. Returns its URL and the bytes it has sent.
async fn pooler(server: &Server, from: &'static str, to: &'static str) -> (String, Arc<AtomicUsize>) {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), server.port());
    let url = server.url().replace(&format!(":{port}/"), &format!(":{}/", listener.local_addr().unwrap().port()));
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = sent.clone();
    tokio::spawn(async move {
        loop {
            let (mut questions, mut client) = listener.accept().await.unwrap().0.into_split();
            let (mut answers, mut server) = TcpStream::connect(("127.0.0.1", port)).await.unwrap().into_split();
            let (counted, mut buffer) = (counted.clone(), vec![0; 1 << 16]);
            tokio::spawn(async move { tokio::io::copy(&mut questions, &mut server).await });
            tokio::spawn(async move {
                while let Ok(length @ 1..) = answers.read(&mut buffer).await {
                    if let Some(at) = buffer[..length].windows(from.len()).position(|part| part == from.as_bytes()) {
                        buffer[at..][..to.len()].copy_from_slice(to.as_bytes());
                    }
                    counted.fetch_add(length, Relaxed);
                    client.write_all(&buffer[..length]).await.ok();
                }
            });
        }
    });
    (url, sent)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_idle_store_gets_short_answers_however_many_records_it_has_and_sees_the_blobs_of_others() {
    let (url, sent) = pooler(shared(), "none", "none").await;
    let (node, admin) = (Node::open(&url, &new_schema()).await, Admin::of(shared()).await);
    let records = "SELECT nullif(n, 7) + 9e15, int4send(n), 'v' FROM generate_series(0, 50000) n";
    admin
        .sql(&format!("INSERT INTO {0}.records {records}; INSERT INTO {0}.records VALUES (1, 'old', '')", node.schema))
        .await;
    node.assert_stores(0).await;
    let (before, begun) = (sent.load(Relaxed), tokio::time::Instant::now());
    let totals = node.store.totals(&["\0\0\0".into(), "".into()]).await.unwrap();
    assert_eq!(totals, [(256, 256 * 5), (49_745, 49_745 * 5)]);
    assert!(sent.load(Relaxed) - before < 20_000);

    node.assert_stores(1).await;
    until(async || node.store.unchanged_since() > Some(begun)).await;
    // Each check sets this gauge anew.
    until(async || {
        let before = sent.load(Relaxed);
        node.metrics.up.set(0);
        node.wait_until_up(true).await;
        (1..150).contains(&(sent.load(Relaxed) - before))
    })
    .await;
    let since = node.store.unchanged_since();
    Node::open(&shared().url(), &node.schema).await.assert_stores(2).await;
    until(async || node.store.unchanged_since() > since).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_fatal_error_is_retried_whatever_its_code_but_a_wrong_password_is_named() {
    let (url, _) = pooler(shared(), "C57P01", "CXX000").await;
    let (node, admin) = (Node::open(&url, &new_schema()).await, Admin::of(shared()).await);
    admin.sql(&format!("BEGIN; LOCK {}.blobs", node.schema)).await;
    let put = node.spawn_put(1);
    let waiting = format!("pg_locks WHERE NOT granted AND relation = '{}.blobs'::regclass", node.schema);
    admin.wait_for(&format!("SELECT pg_terminate_backend(pid) FROM {waiting}"), "t").await;
    admin.sql("COMMIT").await;
    assert!(put.await.unwrap().is_ok() && node.metrics.retries.get() > 0);

    for answer in ["C28P01", "CXX000", "CXX000\0MWrong password", "CXX000\0MTenant or user not found"] {
        let (url, _) = pooler(shared(), "C28P01", answer).await;
        let message = refusal(&url.replace(PASSWORD, "wrong"), "none").await;
        assert!(message.contains("check the URL's user and password"), "{message}");
    }
}
