//! While one database is down, readers get the blobs of the other database at once. They get the rest when the failed
//! database is back.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use futures::future::join_all;
use serde_json::json;
use tokio::task::block_in_place;
use waystation::observe::problems::Kind;

use super::{Layout, bodies, server};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake};
use crate::support::mailbox::proven_id;
use crate::support::postgres::Server;
use crate::support::problems::{becomes_ready, ends, listed};
use crate::support::{TcpProxy, TestMailbox, id, until, until_async};

/// With this many clients, most pairs of nodes are the owner nodes of some client's name.
const READERS: u8 = 6;

/// The machine may be busy, so only one of this many outages has to meet the time limit. Every attempt must deliver the
/// right blobs.
const ATTEMPTS: u8 = 4;

async fn outages(begin: fn(&Server), end: fn(&Server)) {
    let (kept, failing) = (server(), server());
    let layout = Layout::of(&[kept.url(), failing.url()]).await;
    let mut times = Vec::new();
    for attempt in 0..ATTEMPTS {
        let (usual, time) = outage(&layout, attempt * 20, || begin(&failing), || end(&failing)).await;
        println!("the last reader had its blob after {time:?}, and without an outage after {usual:?}");
        if time < usual + Duration::from_secs(1) {
            return;
        }
        times.push(time);
        until("all nodes use their database", || {
            layout.nodes.iter().all(|node| node.node().metrics.postgres.up.get() == 1)
        })
        .await;
    }
    panic!("readers waited for {times:?}");
}

/// Runs one outage, and returns how long the slowest reader waited before it and during it. The first time is a
/// baseline for this machine's speed.
async fn outage(layout: &Layout, first: u8, begin: impl Fn(), end: impl Fn()) -> (Duration, Duration) {
    let (seeds, unproven) = (first..first + READERS, format!("{first:064x}"));
    for seed in seeds.clone() {
        layout.reader("a1", seed).await;
        layout.store("b1", seed, "stuck").await;
        layout.store("a1", seed, "kept").await;
        layout.all_know(seed).await;
    }
    for (node, body) in [("b2", "stuck"), ("a2", "kept")] {
        TestMailbox::plain(layout.node(node).public, &id('a')).await.store(body, &unproven, body.as_bytes()).await;
    }
    let connected_seed = first + READERS;
    let mut connected = layout.reader("a2", connected_seed).await;
    connected.backlog().await;

    let begun = Instant::now();
    join_all(seeds.clone().map(async |seed| layout.reader("a1", seed).await.backlog().await)).await;
    let usual = begun.elapsed();

    block_in_place(begin);
    let begun = Instant::now();
    let catch_up = async |mut reader: Application| {
        assert_eq!(reader.backlog().await, (bodies(&["kept"]), "unavailable".to_owned()));
        reader
    };
    let proven = seeds.map(async |seed| catch_up(layout.reader(["a1", "a2"][usize::from(seed % 2)], seed).await).await);
    let (mut readers, last, ()) = tokio::join!(
        join_all(proven),
        async { catch_up(Application::open(layout.node("a1").public, handshake(&unproven)).await).await },
        async {
            layout.store("a1", connected_seed, "live").await;
            connected.expect_blob(b"live").await;
        }
    );
    let time = begun.elapsed();

    block_in_place(end);
    readers.push(last);
    for mut reader in readers {
        reader.expect_blob(b"stuck").await;
        reader.ping().await;
    }
    (usual, time)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn readers_do_not_wait_for_a_database_that_refuses_connections() {
    outages(Server::kill, Server::restart).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn readers_do_not_wait_for_a_frozen_database() {
    outages(Server::freeze, Server::thaw).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_reader_at_a_node_of_the_frozen_database_gets_new_blobs_of_the_other() {
    let (kept, failing) = (server(), server());
    let layout = Layout::of(&[kept.url(), failing.url()]).await;
    let mut reader = layout.reader("b1", 1).await;
    reader.backlog().await;
    block_in_place(|| failing.freeze());
    becomes_ready(layout.node("b1"), false).await;
    let status = printed(layout.node("a1").node().admin, &["status"]).await;
    assert!(status.contains(" blobs wait, nodes a1, a2\n"), "{status}");
    for body in ["one", "two"] {
        layout.store("a1", 1, body).await;
        let blob = reader.expect_blob(body.as_bytes()).await;
        let ack = json!({"type": "Acknowledgment", "message_id": blob.id, "status": "Delivered"});
        reader.send("ack", &ack, b"").await;
    }
    until("the blobs are deleted", || layout.node("a1").count_blobs() == 0).await;
    block_in_place(|| failing.thaw());
    becomes_ready(layout.node("b1"), true).await;
    layout.store("b1", 1, "three").await;
    reader.expect_blob(b"three").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_purge_in_an_outage_keeps_the_blobs_of_that_database_from_being_delivered() {
    let (kept, failing) = (server(), server());
    let layout = Layout::of(&[kept.url(), failing.url()]).await;
    layout.store("b1", 1, "purged").await;
    block_in_place(|| failing.kill());
    TestMailbox::proven(layout.node("a1").public, 1).await.purge().await;
    let mut reader = layout.reader("a2", 1).await;
    assert_eq!(reader.backlog().await, (bodies(&[]), "unavailable".to_owned()));
    block_in_place(|| failing.restart());
    until_async("the blob is deleted", async || layout.node("b1").node().mailbox.blobs().await == Ok(0)).await;
    layout.store("b1", 1, "later").await;
    reader.expect_blob(b"later").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_whose_answers_take_longer_than_a_stall_is_still_read() {
    let (fast, slow) = (server(), server());
    let proxy = TcpProxy::start(&[(Ipv4Addr::LOCALHOST, slow.port()).into()]).await;
    let url = slow.url().replace(&format!(":{}/", slow.port()), &format!(":{}/", proxy.address.port()));
    let layout = Layout::of(&[fast.url(), url]).await;
    let body = "x".repeat(4000);
    TestMailbox::plain(layout.node("b1").public, &id('a')).await.store("m", &proven_id(1), body.as_bytes()).await;
    layout.backlog_is("a1", 1, &[&body], "complete").await;
    // At this rate, transferring the page alone takes half a second.
    proxy.throttle(8000);
    layout.backlog_is("a1", 1, &[&body], "complete").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn a_database_without_nodes_is_a_gap_and_a_problem_until_it_is_back_or_dismissed() {
    let (kept, left) = (server(), server());
    let mut layout = Layout::of(&[kept.url(), left.url()]).await;
    let store = layout.node("b1").node().cluster.store.to_string();
    layout.store("b1", 1, "left").await;
    layout.stop("b1").await;
    layout.stop("b2").await;
    // A node that has never met the nodes of the second database must still know that the database is missing.
    layout.start("a3", &kept.url()).await;
    assert_eq!(listed(layout.node("a3"), Kind::NodeLost).await.subject, store);
    layout.backlog_is("a3", 1, &[], "unavailable").await;

    layout.start("b1", &left.url()).await;
    layout.backlog_is("a3", 1, &["left"], "complete").await;
    ends(layout.node("a1"), Kind::NodeLost).await;

    layout.stop("b1").await;
    listed(layout.node("a1"), Kind::NodeLost).await;
    printed(layout.node("a2").node().admin, &["dismiss", &store]).await;
    ends(layout.node("a1"), Kind::NodeLost).await;
    layout.backlog_is("a3", 1, &[], "complete").await;
}
