//! While one database is down, readers get the blobs of the other database at once. They get the rest when the failed
//! database is back.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use serde_json::json;
use tokio::task::block_in_place;
use waystation::cluster::links::AskError;
use waystation::cluster::proto::{MailHolds, PullRequest, frame::Body};
use waystation::cluster::stall::Stalled;
use waystation::domain::mailbox::MailboxKey;
use waystation::observe::problems::Kind;

use super::{Layout, bodies, server};
use crate::support::admin::printed;
use crate::support::application::{Application, handshake};
use crate::support::mailbox::proven_id;
use crate::support::postgres::Server;
use crate::support::problems::{becomes_ready, ends, listed};
use crate::support::{TIMEOUT, TcpProxy, TestMailbox, TestNode, id, intercept, until, until_async};

/// With this many clients, most pairs of nodes are the owner nodes of some client's name.
const READERS: u8 = 6;

/// Checks that `node` answers each request on a reader's path with a stall, and so leaves nobody to wait for a timeout.
/// The store crate tests on a paused clock how soon a stall is noticed.
async fn reports_stall(asker: &TestNode, node: &TestNode) {
    let (links, stalled) = (&asker.node().cluster.links, &node.node().cluster);
    // The first request reaches the database. From then on the stall is known, and the others need no content.
    let requests = [
        Body::MailHolds(MailHolds { mailboxes: MailboxKey::blobs(&id('b')).0.to_vec().into(), with_pages: false }),
        Body::MailKnown(Default::default()),
        Body::MailHints(Default::default()),
        Body::Claim(Default::default()),
        Body::Bound(Default::default()),
        Body::BindingQuery(Default::default()),
    ];
    for request in requests {
        let reply = links.ask(&stalled.me, request.clone(), TIMEOUT).await;
        assert!(reply.as_ref().is_err_and(Stalled::is_cause_of), "{request:?}: {reply:?}");
    }
    let page = stalled.links.mailbox_handler().unwrap().pull(None, PullRequest::default()).await;
    assert!(Stalled::is_cause_of(&AskError::Failed(page.unwrap_err())));
}

/// Counts how often these nodes are asked whether messages have been acknowledged.
fn count_lookups(nodes: [&TestNode; 2]) -> Arc<AtomicUsize> {
    let lookups = Arc::new(AtomicUsize::new(0));
    for node in nodes {
        let lookups = lookups.clone();
        intercept::watch(node, &node.node().cluster.services.mailbox, move |body, _| {
            lookups.fetch_add(matches!(body, Body::MailKnown(_)).into(), Ordering::Relaxed);
        });
    }
    lookups
}

/// Keeps the second database down until all readers have their blobs of the first.
async fn outage(begin: fn(&Server), end: fn(&Server)) {
    let (kept, failing) = (server(), server());
    let layout = Layout::of(&[kept.url(), failing.url()]).await;
    let [healthy, stalled] = [["a1", "a2"], ["b1", "b2"]].map(|names| names.map(|name| layout.node(name)));
    let (seeds, unproven) = (0..READERS, id('0'));
    for seed in seeds.clone() {
        layout.reader("a1", seed).await;
        layout.store("b1", seed, "stuck").await;
        layout.store("a1", seed, "kept").await;
        layout.all_know(seed).await;
    }
    for (node, body) in [("b2", "stuck"), ("a2", "kept")] {
        TestMailbox::plain(layout.node(node).public, &id('a')).await.store(body, &unproven, body.as_bytes()).await;
    }
    let connected_seed = READERS;
    let mut connected = layout.reader("a2", connected_seed).await;
    connected.backlog().await;

    let lookups = count_lookups(stalled);
    block_in_place(|| begin(&failing));
    let catch_up = async |mut reader: Application| {
        let (mut blobs, report) = reader.backlog().await;
        // On a busy machine the first database can stall too. Its blob then follows the report.
        if blobs.is_empty() && healthy.iter().any(|node| node.node().metrics.postgres.stalls.get() > 0) {
            blobs.push(reader.expect("EncryptedUpdate").await.contents);
        }
        assert_eq!((blobs, report.as_str()), (bodies(&["kept"]), "unavailable"));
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
    readers.push(last);
    // A reader that did not take a stall for an answer would ask up to a hundred times.
    assert!(lookups.load(Ordering::Relaxed) < 10 * readers.len(), "{lookups:?} look-ups");
    join_all(stalled.map(|node| reports_stall(healthy[0], node))).await;

    block_in_place(|| end(&failing));
    for mut reader in readers {
        reader.expect_blob(b"stuck").await;
        reader.ping().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn readers_do_not_wait_for_a_database_that_refuses_connections() {
    outage(Server::kill, Server::restart).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn readers_do_not_wait_for_a_frozen_database() {
    outage(Server::freeze, Server::thaw).await;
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
    assert!(status.replace("waits", "wait").contains(" wait, nodes a1, a2\n"), "{status}");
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
